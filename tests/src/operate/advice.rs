//! Collects the commands that the product advises, and runs some of them, at once or much later.
//! Each must help or be refused, and must harm no other volume or client (ADR 0117).

mod command;

pub(super) use command::Command;

use super::failure::{Checked, Failure, require};
use super::scenario::Random;
use super::site::{NONE, Site, items, text};
use super::volume::serial;
use super::world::World;
use crate::chaos::injector::blocking;
use crate::cluster::{VOLUME, api::ApiError};
use crate::tools::ToolOutput;
use serde_json::{Value, json};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;

/// The fields of responses that hold text for people.
const MESSAGES: [&str; 4] = ["message", "remedy", "notice", "what"];
/// The exit code of a command that the command line cannot parse.
const USAGE_ERROR: i32 = 2;
/// The commands that each cluster runs after a phase. Each starts a process.
const LATE_COMMANDS: usize = 3;

/// A command that has been advised, and not yet run.
pub(super) struct Advice {
    /// The cluster's directory.
    cluster: PathBuf,
    command: Command,
    /// The status of the command's volume just after the advice, once its node has answered.
    seen: Rc<OnceCell<Value>>,
}

/// A command that has succeeded.
pub(super) struct Followed {
    pub(super) verb: &'static str,
    /// Its volume as it was before, or null.
    pub(super) volume: Value,
}

impl Site {
    /// Collects the advice in a response of `node`.
    pub(super) fn note_advice(&self, node: usize, answer: &Result<Value, ApiError>) {
        let mut values = vec![answer.as_ref().unwrap_or_else(|it| &it.body)];
        while let Some(value) = values.pop() {
            MESSAGES.iter().filter_map(|it| value[it].as_str()).for_each(|it| self.hear(node, it));
            values.extend(items(value));
            values.extend(value.as_object().into_iter().flat_map(|it| it.values()));
        }
    }

    /// Collects the advice in a message of `node`.
    pub(super) fn hear(&self, node: usize, message: &str) {
        let (cluster, mut all) = (self.injector.cluster.root(), self.journal.advice.borrow_mut());
        for command in Command::all_in(message) {
            // Forget the advice whose node has failed to show its volume.
            all.retain(|it| it.seen.get().is_some() || Rc::strong_count(&it.seen) > 1);
            if all.iter().any(|it| it.cluster == cluster && it.command == command) {
                continue;
            }
            let volume = command.object();
            let (path, seen) = (format!("/v1/volumes/{volume}"), Rc::new(OnceCell::new()));
            if command.is_about_volume() {
                // A separate task asks, so that the request that got the advice takes no longer.
                let (injector, seen) = (self.injector.clone(), seen.clone());
                tokio::task::spawn_local(async move {
                    if let Ok(volume) = injector.cluster.request(node, "GET", &path, &NONE).await {
                        seen.get_or_init(|| volume);
                    }
                });
            } else {
                seen.get_or_init(|| NONE);
            }
            all.push(Advice { cluster: cluster.to_owned(), command, seen });
        }
    }

    /// Runs the command line, and collects the advice that it prints.
    pub(super) async fn run_command(&self, words: &[&str]) -> Checked<ToolOutput> {
        let (node, owned) = (self.node(), Vec::from_iter(words.iter().map(|it| (*it).to_owned())));
        let line = Vec::from_iter(words.iter().map(|it| holdfast_types::shell::word(it))).join(" ");
        self.record(&format!("holdfast {line} --data-dir {}", self.path(node)));
        let output = blocking(&self.injector, move |it| {
            it.cluster.try_cli(node, &Vec::from_iter(owned.iter().map(String::as_str)))
        })
        .await?;
        let ToolOutput { code, err, .. } = &output;
        self.record(&format!("# exit code {code}: {}", err.trim().replace('\n', " ")));
        require!(*code != USAGE_ERROR, Truth, "`holdfast {line}` is not valid: {err}");
        self.hear(node, err);
        Ok(output)
    }

    /// Runs one of the collected commands for which `may_run` holds. Nobody else may change a volume
    /// meanwhile, and a removal may run only while all nodes and disks work.
    pub(super) async fn follow_advice(
        &self,
        random: &Random,
        may_run: impl Fn(&Command) -> bool,
    ) -> Checked<Option<Followed>> {
        let Some((mut command, seen)) = self.draw_advice(random, may_run) else { return Ok(None) };
        for word in &mut command.arguments {
            *word = match word.as_str() {
                "NODE" => self.node_name(self.node()).to_owned(),
                "NAME" => format!("advised{}", serial()),
                "TIME" => "3h".to_owned(),
                "N" => "2".to_owned(),
                _ => continue,
            };
        }
        let arguments = command.arguments.iter().map(String::as_str);
        let words: Vec<_> = command.verb.split(' ').chain(arguments).collect();
        let (before, disks) = (self.inventory().await?, self.disk_count().await?);
        let output = self.run_command(&words).await?;
        // An attach that times out is not refused, and says that the attachment stands.
        let has_succeeded = output.code == 0 || output.err.contains("but not served yet");
        let (after, line) = (self.inventory().await?, words.join(" "));
        if let Some(wrong) = command.judge(&seen, (&before, &after), has_succeeded) {
            return Err(Failure::Truth(format!("the advised `holdfast {line}` {wrong}")));
        }
        let has_all_disks = self.disk_count().await? == disks;
        require!(has_all_disks, Truth, "the advised `holdfast {line}` has removed a working disk");
        let volume = before.get(text(&seen["id"])).clone();
        self.journal.count(match command.is_outdated(&seen, &volume) {
            true => "advised commands run late",
            false => "advised commands run in time",
        });
        Ok(has_succeeded.then_some(Followed { verb: command.verb, volume }))
    }

    async fn disk_count(&self) -> Checked<usize> {
        Ok(items(&self.get("list_disks", &[]).await?).len())
    }

    /// Draws the verb first, so that frequent advice does not crowd out the rest.
    fn draw_advice(
        &self,
        random: &Random,
        may_run: impl Fn(&Command) -> bool,
    ) -> Option<(Command, Value)> {
        let (cluster, mut all) = (self.injector.cluster.root(), self.journal.advice.borrow_mut());
        let is_ready =
            |it: &Advice| it.cluster == cluster && it.seen.get().is_some() && may_run(&it.command);
        let mut ready: Vec<_> = (0..all.len()).filter(|at| is_ready(&all[*at])).collect();
        let verbs: BTreeSet<_> = ready.iter().map(|at| all[*at].command.verb).collect();
        let verb = verbs.iter().nth(random.index(verbs.len()))?;
        ready.retain(|at| all[*at].command.verb == *verb);
        let at = if random.one_in(3) { ready.last() } else { random.pick(&ready) };
        let Advice { command, seen, .. } = all.remove(*at?);
        Some((command, seen.get()?.clone()))
    }
}

impl World<'_> {
    /// Runs advice whose faults have ended, while the tenants rest. The audit then checks their data.
    pub(super) async fn follow_late_advice(&self) -> Checked {
        // The stress client does not attach its volume again, and a tenant's model does not cover
        // backups that it has not asked for.
        let may_run = |it: &Command| {
            it.object() != VOLUME && it.verb != "volume protect" && !it.verb.contains("schedule")
        };
        for site in self.sites.iter().flat_map(|it| [it; LATE_COMMANDS]) {
            let followed = site.follow_advice(&self.random, may_run).await?;
            if let Some(Followed { verb: "volume replicas", volume }) = followed {
                // The model of later faults relies on the minimum.
                let (replicas, minimum) = (&volume["replicas_wanted"], &volume["min_replicas"]);
                let former = json!({"replicas": replicas, "min_replicas": minimum});
                site.must("set_replicas", &[text(&volume["name"])], former).await?;
            }
        }
        Ok(())
    }
}
