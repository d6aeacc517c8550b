//! One user's access to the API of one cluster.

use super::failure::{Checked, eventually, require};
use super::journal::Journal;
use super::world::TARGET;
use super::{SITES, coverage};
use crate::chaos::injector::FaultInjector;
use crate::cluster::api::ApiError;
use serde_json::{Value, json};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

/// The body of a request that has none.
pub(super) const NONE: Value = Value::Null;

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

#[derive(Clone)]
pub(super) struct Site {
    pub(super) index: usize,
    pub(super) injector: Arc<FaultInjector>,
    pub(super) journal: Rc<Journal>,
    /// The name under which the journal lists the requests.
    pub(super) user: String,
    /// Selects the node that gets the requests, which changes when it is unavailable.
    pub(super) turn: Rc<Cell<usize>>,
}

impl Site {
    pub(super) fn nodes(&self) -> usize {
        self.injector.cluster.len()
    }

    pub(super) fn replicas(&self) -> usize {
        self.nodes().min(3)
    }

    pub(super) fn node(&self) -> usize {
        self.turn.get() % self.nodes()
    }

    pub(super) fn use_next_node(&self) {
        self.turn.set(self.turn.get() + 1);
    }

    pub(super) fn node_name(&self, node: usize) -> &str {
        self.injector.cluster.name(node)
    }

    /// A node's data directory within that of the campaign.
    pub(super) fn path(&self, node: usize) -> String {
        format!("{}/{}", SITES[self.index], self.node_name(node))
    }

    pub(super) fn record(&self, line: &str) {
        self.journal.record(Some(&self.user), line);
    }

    /// Sends the operation `id` once. `args` are the parameters of its path, and then its query.
    pub(super) async fn call(
        &self,
        id: &'static str,
        args: &[&str],
        body: Value,
    ) -> Result<Value, ApiError> {
        self.call_at(self.node(), id, args, body).await
    }

    /// Like [`Self::call`], but to that node, which may be a guest.
    pub(super) async fn call_at(
        &self,
        node: usize,
        id: &'static str,
        args: &[&str],
        body: Value,
    ) -> Result<Value, ApiError> {
        let (operation, mut args) = (coverage::operation(id), args.iter().copied());
        let segments = operation.route.path.split('/');
        let segments =
            segments.map(|it| if it.starts_with('{') { args.next().unwrap_or(it) } else { it });
        let mut path = segments.collect::<Vec<_>>().join("/");
        path.extend(args.map(|query| format!("?{query}")));
        let method = operation.route.method.as_str();
        let answer = Box::pin(self.injector.cluster.request(node, method, &path, &body)).await;
        let body = if body.is_null() { String::new() } else { format!(" '{body}'") };
        let line = format!("api {} {method} {path}{body}", self.path(node));
        self.note_advice(node, &answer);
        self.check_words(&line, answer.as_ref().unwrap_or_else(|it| &it.body));
        match &answer {
            Ok(_) => {
                self.journal.count_operation(id);
                if !coverage::is_read(operation) {
                    self.record(&line);
                }
            }
            Err(error) => {
                self.journal.trace(Some(&self.user), &format!("# {line} failed: {error}"));
                if error.status == 409 {
                    Box::pin(self.check_names(node, &line, error.message())).await;
                }
                if !(400..500).contains(&error.status) {
                    self.use_next_node();
                }
            }
        }
        answer
    }

    /// Sends an operation without arguments once, to that node.
    pub(super) async fn ask(&self, node: usize, id: &'static str) -> Result<Value, ApiError> {
        self.turn.set(node);
        self.call(id, &[], NONE).await
    }

    /// Sends an operation whose outcome does not change the model.
    pub(super) async fn attempt(&self, id: &'static str, args: &[&str], body: Value) {
        let _ = self.call(id, args, body).await;
    }

    /// Repeats an idempotent operation until it succeeds, so that its outcome is never unknown.
    pub(super) async fn must(
        &self,
        id: &'static str,
        args: &[&str],
        body: Value,
    ) -> Checked<Value> {
        eventually(async || Ok(self.call(id, args, body.clone()).await?)).await
    }

    /// Like [`Self::must`], but returns `None` if the node's release lacks the operation.
    pub(super) async fn call_if_supported(
        &self,
        id: &'static str,
        args: &[&str],
        body: Value,
    ) -> Checked<Option<Value>> {
        eventually(async || match self.call(id, args, body.clone()).await {
            Err(error) if error.is("no-path") => Ok(None),
            answer => Ok(Some(answer?)),
        })
        .await
    }

    pub(super) async fn get(&self, id: &'static str, args: &[&str]) -> Checked<Value> {
        self.must(id, args, NONE).await
    }

    /// Like [`Self::must`], but it is also a success if the object does not exist.
    pub(super) async fn remove(&self, id: &'static str, args: &[&str]) -> Checked {
        eventually(async || match self.call(id, args, NONE).await {
            // A recovery or a delayed request can re-enable deletion protection, so disable it and
            // retry.
            Err(error) if error.is("deletion-protected") => {
                self.call("set_deletion_protection", args, json!({"enabled": false})).await?;
                Err(error.into())
            }
            Err(error) if error.status != 404 => Err(error.into()),
            _ => Ok(()),
        })
        .await
    }

    /// The volume's transfers of one kind.
    pub(super) async fn transfers(&self, volume: &str, kind: &str) -> Checked<Vec<Value>> {
        let all = self.get("list_transfers", &[]).await?;
        Ok(items(&all)
            .iter()
            .filter(|it| it["kind"] == kind && it["volume"] == volume)
            .cloned()
            .collect())
    }

    /// `backup` is `VOLUME@NAME`.
    pub(super) async fn wait_backed_up(&self, backup: &str) -> Checked {
        eventually(async || {
            let shown = self.call("show_backup", &[TARGET, backup], NONE).await?;
            require!(shown["complete"] == true, Progress, "a backup does not complete: {shown}");
            Ok(())
        })
        .await
    }

    /// Deletes a volume and its snapshots, if they exist.
    pub(super) async fn delete_volume(&self, name: &str) -> Checked {
        self.remove("detach_volume", &[name]).await?;
        // Cancel the backup jobs first. They would outlive the volume, and a former primary's job
        // can never complete.
        for job in self.transfers(name, "backup").await? {
            let backup = format!("{name}@{}", text(&job["backup"]));
            self.attempt("delete_backup", &[text(&job["target"]), &backup], NONE).await;
        }
        self.remove("delete_volume", &[name]).await?;
        eventually(async || {
            let all = self.call("list_snapshots", &[], NONE).await?;
            let own: Vec<_> =
                items(&all["snapshots"]).iter().filter(|it| it["volume"] == name).collect();
            for snapshot in &own {
                if !snapshot["attached"].is_null() {
                    self.attempt("detach_snapshot", &[text(&snapshot["id"])], NONE).await;
                }
                match snapshot["group"].as_str() {
                    Some(group) => self.call("delete_snapshot_group", &[group], NONE).await?,
                    None => self.call("delete_snapshot", &[text(&snapshot["id"])], NONE).await?,
                };
            }
            require!(own.is_empty(), Progress, "the snapshots of {name} stay: {}", own[0]);
            Ok(())
        })
        .await
    }
}
