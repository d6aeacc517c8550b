//! The two clusters and the bucket, and the checks that concern all tenants.

use super::clocks::WrongPeriods;
use super::failure::{Checked, Failure, eventually, require};
use super::journal::Journal;
use super::model::now_ms;
use super::scenario::{Random, Scenario, Stream};
use super::site::{NONE, Site, items, text};
use super::tenant::Tenant;
use crate::chaos::injector::{FaultInjector, blocking};
use crate::chaos::quiescence;
use crate::cluster::{VOLUME, wrapping_key};
use crate::s3::S3Server;
use crate::{Error, Result};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use std::cell::Cell;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

pub(super) const TARGET: &str = "vault";
pub(super) const URL: &str = "s3://bucket/vault";
/// The test's bucket accepts any access key.
pub(super) const CREDENTIAL: &str = "operate";
/// A limit on uploads makes small backups last as long as large ones do, and write checkpoints.
const RATE_BYTES: u64 = 128 << 10;

pub(super) struct World<'a> {
    pub(super) dir: &'a Path,
    pub(super) scenario: &'a Scenario,
    pub(super) journal: &'a Journal,
    /// The administrator's access.
    pub(super) sites: [Site; 2],
    pub(super) bucket: S3Server,
    /// The bucket's socket in each node's network namespace.
    listeners: Vec<TcpListener>,
    key: String,
    /// The random stream for the choices that events make.
    pub(super) random: Random,
    /// Whether all nodes run the program under test.
    pub(super) is_upgraded: Cell<bool>,
    pub(super) wrong_periods: WrongPeriods,
}

impl<'a> World<'a> {
    pub(super) fn new(
        dir: &'a Path,
        scenario: &'a Scenario,
        injectors: [&Arc<FaultInjector>; 2],
        journal: &'a Rc<Journal>,
    ) -> Result<Self> {
        let (bucket, mut listeners) = (S3Server::start()?, Vec::new());
        for cluster in injectors.map(|it| &it.cluster) {
            for node in 0..cluster.guests().end {
                let listener = cluster
                    .network()
                    .listen(node, bucket.endpoint.trim_start_matches("http://"))?;
                bucket.accept(listener.try_clone().map_err(Error::io("share a socket"))?, None);
                listeners.push(listener);
            }
        }
        let sites = [0, 1].map(|index| Site {
            index,
            injector: injectors[index].clone(),
            journal: journal.clone(),
            user: "admin".to_owned(),
            turn: Rc::default(),
        });
        Ok(World {
            dir,
            scenario,
            journal,
            sites,
            bucket,
            listeners,
            key: wrapping_key(),
            random: scenario.random(Stream::Events),
            is_upgraded: scenario.previous.is_none().into(),
            wrong_periods: WrongPeriods::new(),
        })
    }

    pub(super) fn key_file(&self) -> PathBuf {
        self.dir.join("backup.key")
    }

    /// The request that adds a target in the bucket.
    pub(super) fn target(&self, name: &str) -> Value {
        json!({
            "name": name, "url": URL.replace(TARGET, name), "key": self.key, "endpoint": self.bucket.endpoint,
            "access_key_id": CREDENTIAL, "secret_access_key": CREDENTIAL, "rate_bytes": RATE_BYTES,
        })
    }

    /// Starts the second cluster, and adds the target to both.
    pub(super) async fn start(&self) -> Checked {
        std::fs::write(self.key_file(), &self.key).map_err(Error::io("write a key"))?;
        blocking(&self.sites[1].injector, |injector| {
            injector.cluster.bootstrap(|node| injector.start(node, None))
        })
        .await?;
        for site in &self.sites {
            site.must("add_backup_target", &[], self.target(TARGET)).await?;
        }
        Ok(())
    }

    /// Runs `act` for all tenants concurrently, and reports a failure with that tenant's commands.
    pub(super) async fn each(
        &self,
        tenants: &mut [Tenant<'_>],
        act: impl AsyncFn(&mut Tenant<'_>) -> Checked,
    ) -> Checked {
        let act = &act;
        let all = tenants.iter_mut().map(|tenant| {
            Box::pin(async move {
                let Err(failure) = act(tenant).await else { return Ok(()) };
                self.journal.fail(Some((tenant.number, &tenant.name)), &failure);
                self.save_state(&tenant.name).await?;
                match self.scenario.keep_going {
                    true => tenant.start_again().await,
                    false => Err(Failure::Other(Error::Tool(
                        "the campaign stops at its first failure".to_owned(),
                    ))),
                }
            })
        });
        try_join_all(all).await.map(drop)
    }

    /// Saves the catalogues and the bucket, which can then be read as a `file://` target.
    async fn save_state(&self, volume: &str) -> Result<()> {
        let mut files = self.bucket.objects("");
        for (site, name) in self.sites.iter().zip(super::SITES) {
            let export = site.call("export_cluster", &[], NONE).await.unwrap_or_default();
            files.push((format!("{name}.json"), Arc::new(text(&export["text"]).into())));
        }
        for (name, data) in files {
            let path = self.dir.join(format!("failed-{volume}")).join(name);
            let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
            created
                .and_then(|()| std::fs::write(path, &*data))
                .map_err(Error::io("save the bucket"))?;
        }
        Ok(())
    }

    /// Lets the tenants take steps until `work` has ended, and each has taken `steps_min`.
    pub(super) async fn operate_during(
        &self,
        tenants: &mut [Tenant<'_>],
        steps_min: u64,
        work: impl Future<Output = Checked>,
    ) -> Checked {
        let has_ended = Cell::new(false);
        let steps = self.each(tenants, async |tenant| {
            for _ in (0..).take_while(|taken| *taken < steps_min || !has_ended.get()) {
                tenant.step().await?;
            }
            Ok(())
        });
        tokio::try_join!(steps, async { work.await.map(|()| has_ended.set(true)) }).map(drop)
    }

    pub(super) async fn wait_healthy(&self) -> Checked {
        self.sites[0].wait_healthy().await?;
        self.sites[1].wait_healthy().await
    }

    pub(super) async fn wait_restored(&self, tenants: &mut [Tenant<'_>]) -> Checked {
        self.each(tenants, async |tenant| match &tenant.copy {
            Some(copy) => copy.wait_restored(false).await.map(drop),
            None => Ok(()),
        })
        .await
    }

    pub(super) async fn audit(&self, tenants: &mut [Tenant<'_>]) -> Checked {
        self.wait_restored(tenants).await?;
        // A pack's name ends with its number within the upload.
        for _ in self.bucket.objects("/packs/").iter().filter(|(key, _)| key.ends_with("-00000001"))
        {
            self.journal.count("uploads of several packs");
        }
        let collected_ms = now_ms();
        self.run_daily_work().await?;
        self.each(tenants, async |tenant| {
            if !tenant.has_volume() {
                return Ok(());
            }
            tenant.audit_expiry(collected_ms).await?;
            tenant.audit().await
        })
        .await?;
        try_join_all(self.sites.iter().map(|it| it.audit_reports("no-space", false))).await?;
        Ok(blocking(&self.sites[1].injector, quiescence::check_processes).await?)
    }

    /// Requests what each cluster does by itself once in a real day.
    async fn run_daily_work(&self) -> Checked {
        for site in &self.sites {
            site.call_if_supported("verify_stored", &[TARGET], json!({"quick": true})).await?;
            site.must("collect_garbage", &[TARGET], json!({"grace_s": 0})).await?;
        }
        Ok(())
    }

    /// Deletes every volume, which must end all jobs and return the space of disks and bucket.
    pub(super) async fn delete_everything(&self, tenants: &mut [Tenant<'_>]) -> Checked {
        blocking(&self.sites[1].injector, quiescence::inspect).await?;
        for site in &self.sites {
            blocking(&site.injector, FaultInjector::heal).await?;
        }
        self.wait_healthy().await?;
        self.each(tenants, async |tenant| tenant.start_again().await).await?;
        self.sites[0].delete_volume(VOLUME).await?;
        for site in &self.sites {
            eventually(async || {
                for list in ["list_volumes", "list_transfers", "list_strays"] {
                    let left = site.call(list, &[], NONE).await?;
                    require!(
                        items(&left).is_empty(),
                        Progress,
                        "everything was deleted, but {list} returns {left}"
                    );
                }
                // This includes the deleted volumes that still have replicas. The inspection below
                // restarts the nodes, which would interrupt their deletion again and again.
                let left = site.call("status", &[], NONE).await?["volumes"].take();
                require!(items(&left).is_empty(), Progress, "a deleted volume stays: {left}");
                Ok(())
            })
            .await?;
        }
        eventually(async || {
            // Log shipping can append to a stored volume that has just lost all its roots. Accept
            // the loss for such ownerless volumes, so that their objects are collected.
            let site = &self.sites[0];
            let checked =
                site.call_if_supported("verify_stored", &[TARGET], json!({"quick": true})).await?;
            for it in items(&checked.unwrap_or_default()) {
                if it["volume"]["owner"] == "" {
                    let accept = json!({"volume": it["volume"]["id"], "accept_data_loss": true});
                    site.attempt("verify_stored", &[TARGET], accept).await;
                }
            }
            self.run_daily_work().await?;
            let left = [self.bucket.objects("/packs/"), self.bucket.objects("/log/")].concat();
            require!(
                left.is_empty(),
                Progress,
                "the bucket keeps {} objects, such as {}",
                left.len(),
                left[0].0
            );
            Ok(())
        })
        .await?;
        self.wait_quiet(&[]).await?;
        for site in &self.sites {
            eventually(async || {
                // Only the offline inspection separates data from the metadata that even an empty
                // disk has.
                let reports = blocking(&site.injector, |injector| {
                    injector.heal()?;
                    injector.cluster.wait_formed()?;
                    quiescence::inspect(injector)
                });
                for report in reports.await? {
                    require!(
                        report.contains(" 0 data,"),
                        Progress,
                        "a disk does not return its space: {report}"
                    );
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }
}

impl Drop for World<'_> {
    fn drop(&mut self) {
        for listener in &self.listeners {
            // This ends the thread that accepts, which would keep the namespace alive.
            let _ = rustix::net::shutdown(listener, rustix::net::Shutdown::Both);
        }
    }
}
