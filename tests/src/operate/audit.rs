//! Compares a tenant's volumes, snapshots and backups with the model, while no fault is active.

use super::backups::{Point, intact_backups};
use super::clocks::real_ms;
use super::failure::{Checked, Failure, eventually, require};
use super::layout::{MIB, regions};
use super::model::{self, History, Image, now_ms, time};
use super::site::{NONE, items, text};
use super::tenant::Tenant;
use super::world::{CREDENTIAL, TARGET, URL, World};
use crate::{Error, daemon};
use holdfast_api::types::ProtectionStatus;
use serde_json::Value;
use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

impl Tenant<'_> {
    pub(super) async fn audit(&mut self) -> Checked {
        self.world.journal.trace(Some(&self.name), "# audit");
        self.audit_damage().await?;
        if self.is_damaged {
            self.audited_ms = 0;
            self.audit_offers(false).await?;
            // The next backup must upload what the bucket has lost.
            let name = self.start_backup(None, false).await?;
            self.wait_for_backup(&name).await?;
        } else {
            self.wait_for_standby().await?;
        }
        self.wait_for_backups().await?;
        self.audit_protection().await?;
        self.audit_offers(true).await?;
        self.audit_drill().await?;
        self.audit_volumes().await?;
        // Errors are tolerated on a damaged stored volume, so a tenant does not keep one for long.
        if self.is_damaged {
            self.promote().await?;
            self.start_again().await?;
        }
        Ok(())
    }

    /// Known damage must show in the volume's status, and there must be no false alarm.
    async fn audit_damage(&mut self) -> Checked {
        eventually(async || {
            let (stored, status) = (self.stored().await?, self.primary.show().await?);
            let (known, shown) = (items(&stored["damage"]), &status["backups"]["damage"][TARGET]);
            require!(
                self.is_damaged || (known.is_empty() && shown.is_null()),
                Truth,
                "the bucket has lost nothing, but damage is reported: {known:?} {shown}"
            );
            require!(
                known.is_empty() || !shown.is_null(),
                Progress,
                "the volume's status does not show {known:?}"
            );
            Ok(())
        })
        .await
    }

    /// A drill of an intact backup must succeed.
    async fn audit_drill(&self) -> Checked {
        let (site, sent_ms) = (&self.primary.site, now_ms());
        if self.random.one_in(2)
            || self.kept_backups.is_empty()
            || site.call_if_supported("start_drill", &[&self.name, TARGET], NONE).await?.is_none()
        {
            return Ok(());
        }
        eventually(async || {
            let drills =
                site.call("list_drills", &[&format!("volume={}", self.name)], NONE).await?;
            require!(
                real_ms(&drills[0]["last_success"]["ended_ms"]) >= sent_ms,
                Progress,
                "a drill does not succeed: {drills}"
            );
            Ok(())
        })
        .await
    }

    async fn wait_for_backups(&self) -> Checked {
        let running = async || self.primary.site.transfers(&self.name, "backup").await;
        let started = running().await?;
        eventually(async || {
            for job in running().await? {
                require!(
                    started.iter().all(|it| it["backup"] != job["backup"]),
                    Progress,
                    "a backup does not end: {job}"
                );
            }
            Ok(())
        })
        .await
    }

    async fn audit_volumes(&mut self) -> Checked {
        for volume in self.copy.iter().chain([&self.primary]) {
            volume.audit().await?;
        }
        if let Some(former) = self.former_primary() {
            former.check().await?;
            former.detach().await?;
        }
        for snapshot in &mut self.snapshots {
            snapshot.check().await?;
        }
        Ok(())
    }

    /// Protection must catch up, and the bucket must then have what its state promises.
    pub(super) async fn audit_protection(&mut self) -> Checked {
        if self.primary.show().await?["backups"]["protected_to"].is_null() {
            return Ok(());
        }
        let (state, promised) = eventually(async || {
            let asked_ms = now_ms();
            let status = self.primary.site.call("show_protection", &[&self.name], NONE).await?;
            match text(&status["state"]) {
                "idle" => Ok(("idle", History::of(self.primary.image()))),
                "current" => {
                    Ok(("current", self.primary.since(asked_ms - ProtectionStatus::CURRENT_LAG_MS)))
                }
                _ => Err(Failure::Progress(format!("protection does not catch up: {status}"))),
            }
        })
        .await?;
        let (stored, what) =
            (self.stored().await?, format!("the newest state of a protection that is {state}"));
        let found = self.download(&stored, &Point::Newest).await?;
        promised.check(
            &what,
            &found
                .map_err(|cause| Failure::Truth(format!("{what} cannot be restored: {cause}")))?,
        )
    }

    /// Compares every backup that the cluster offers, and every restorable second since the last
    /// audit. Between two writes, only the first second is compared. Until a new backup has
    /// repaired reported damage, the newest state may be refused.
    async fn audit_offers(&mut self, is_repaired: bool) -> Checked {
        let stored = self.stored().await?;
        self.audit_retention(&stored)?;
        let backups: BTreeSet<_> =
            intact_backups(&stored).iter().map(|it| text(&it["name"]).to_owned()).collect();
        let lost: Vec<_> = self.kept_backups.difference(&backups).collect();
        require!(
            lost.is_empty(),
            Truth,
            "the complete backups {lost:?} are no longer offered: {stored}"
        );
        if let Some(name) = self.kept_backups.last() {
            let report = self
                .primary
                .site
                .get("verify_backup", &[TARGET, &format!("{}@{name}", self.name)])
                .await?;
            require!(
                items(&report["problems"]).is_empty(),
                Truth,
                "backup {name} is offered, but is damaged: {report}"
            );
        }
        let mut points: Vec<_> = backups.into_iter().map(Point::Backup).collect();
        for span in self.comparable_spans(&stored) {
            let mut seconds: Vec<_> =
                (span.start.max(self.audited_ms)..span.end).step_by(1000).collect();
            seconds.dedup_by_key(|ms| self.primary.history.borrow().position(*ms));
            points.extend(seconds.into_iter().chain([span.end - 1]).map(Point::Time));
            self.audited_ms = self.audited_ms.max(span.end);
        }
        for point in points.into_iter().chain([Point::Newest]) {
            let Some(expected) = self.expected(&stored, &point) else { continue };
            match self.download(&stored, &point).await? {
                Ok(found) => {
                    expected.check(&point.to_string(), &found)?;
                    let is_backup = matches!(point, Point::Backup(_));
                    self.world.journal.count(if is_backup {
                        "backups compared"
                    } else {
                        "times compared"
                    });
                }
                Err(cause) => {
                    // List the backups again, because a schedule may have deleted this one.
                    let stored = self.stored().await?;
                    let is_reported = !is_repaired
                        && matches!(point, Point::Newest)
                        && !items(&stored["damage"]).is_empty();
                    require!(
                        is_reported || self.expected(&stored, &point).is_none(),
                        Truth,
                        "{point} is offered, but cannot be restored: {cause}"
                    );
                }
            }
        }
        Ok(())
    }

    /// Reads a point with [`World::download`].
    async fn download(&self, stored: &Value, point: &Point) -> Checked<Result<Image, String>> {
        let id = text(&stored["id"]);
        let source = match point {
            Point::Newest => id.to_owned(),
            Point::Backup(name) => format!("{id}@{name}"),
            Point::Time(ms) => format!("{id} --at {}", time(*ms)),
        };
        self.world.download(&self.name, &source).await
    }
}

impl World<'_> {
    /// Reads `source` from the bucket alone. The inner error is the message of `backup export`.
    pub(super) async fn download(
        &self,
        user: &str,
        source: &str,
    ) -> Checked<Result<Image, String>> {
        let line = format!(
            "backup export {source} --url {URL} --endpoint {} --region us-east-1",
            self.bucket.endpoint
        );
        self.journal.trace(Some(user), &format!("holdfast {line}"));
        let image = self.dir.join(user);
        let mut command = tokio::process::Command::new(daemon::binary()?);
        command.args(line.split(' ')).arg(&image).arg("--key-file").arg(self.key_file());
        command
            .env_clear()
            .env("AWS_ACCESS_KEY_ID", CREDENTIAL)
            .env("AWS_SECRET_ACCESS_KEY", CREDENTIAL);
        let output =
            command.kill_on_drop(true).output().await.map_err(Error::io("export a backup"))?;
        if !output.status.success() {
            return Ok(Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
        }
        let data = read_regions(&image).map_err(Error::io("read an export"))?;
        std::fs::remove_file(&image).map_err(Error::io("delete an export"))?;
        model::decode(source, &data).map(Ok)
    }
}

fn read_regions(image: &Path) -> std::io::Result<Vec<u8>> {
    let file = std::fs::File::open(image)?;
    let offsets: Vec<_> = regions(file.metadata()?.len() as usize).collect();
    let mut data = vec![0; offsets.len() * MIB];
    for (region, offset) in data.chunks_mut(MIB).zip(offsets) {
        file.read_exact_at(region, offset as u64)?;
    }
    Ok(data)
}
