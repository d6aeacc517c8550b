//! One round: a client runs through a fault, while `status` and `explain` are polled.

use super::client;
use super::fault::{Fault, Verdict};
use super::rig::{EXTRA_VOLUME, Rig};
use holdfast_api::types::Condition;
use holdfast_tests::Result;
use holdfast_tests::cluster::{COME_UP_MAX, VOLUME};
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::thread::{ScopedJoinHandle, scope, sleep};
use std::time::{Duration, Instant};

/// The commands, each with the field that lists its conditions.
const VIEWS: [(&[&str], &str); 2] =
    [(&["status"], "conditions"), (&["explain", VOLUME], "findings")];
/// The pause between two polls of a command.
const POLL: Duration = Duration::from_millis(500);
/// For how long the client runs before the fault.
const LEAD: Duration = Duration::from_millis(500);
/// The shortest loss of a quorum. TCP retransmits after about 13 s and then after 26 s, so a volume
/// that waits for a retransmission misses its target.
const OUTAGE_MIN: Duration = Duration::from_secs(16);

pub(super) struct Round {
    pub(super) pause_ms: f64,
    /// The times until `status` and `explain` named the part, which are infinite if they did not.
    pub(super) named_s: [f64; 2],
    /// Blamed healthy parts, and lost connections.
    pub(super) complaints: Vec<String>,
}

/// Measures a fault that lasts for at least `length`, as the node `observer` reports it. `last`
/// receives the final answers from before the repair.
pub(super) fn run(
    rig: &Rig,
    observer: usize,
    length: Duration,
    last: &mut String,
) -> Result<Round> {
    let healthy_s = client::prepare(&rig.cluster)?;
    rig.cluster.wait(observer, &["status"], COME_UP_MAX, "a healthy cluster", |status| {
        status["conditions"]
            .as_array()
            .is_some_and(|all| all.iter().all(|it| it["severity"] == "info"))
    })?;
    let is_outage = matches!(rig.fault, Fault::NoQuorum(_));
    let length = if is_outage { length.max(OUTAGE_MIN) } else { length };
    let repaired = OnceLock::new();
    scope(|threads| {
        let client = threads.spawn(|| client::run(&rig.cluster, &repaired));
        sleep(LEAD);
        let watch =
            Watch { rig, observer, length, began: Instant::now(), named_s: Default::default() };
        let (injected, seen) = scope(|threads| {
            let watch = &watch;
            let polls = [0, 1].map(|view| threads.spawn(move || watch.follow(view)));
            (rig.inject(healthy_s), polls.map(join))
        });
        *last = format!("last status:\n{}\nlast explain:\n{}\n", seen[0].last, seen[1].last);
        let ended = *repaired.get_or_init(Instant::now);
        injected.and(rig.repair())?;
        let history = join(client)?;
        let pause = history.longest_pause(if is_outage { ended } else { watch.began });
        let mut complaints: Vec<String> =
            seen.into_iter().flat_map(|it| it.blamed.into_values()).collect();
        if history.reconnections > 0 {
            complaints.push(format!("The client lost {} connections.", history.reconnections));
        }
        let named_s = watch.named_s.map(|it| it.into_inner().unwrap_or(f64::INFINITY));
        Ok(Round { pause_ms: pause.as_secs_f64() * 1e3, named_s, complaints })
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

struct Watch<'a> {
    rig: &'a Rig,
    observer: usize,
    length: Duration,
    began: Instant,
    named_s: [OnceLock<f64>; 2],
}

/// What one command has reported.
#[derive(Default)]
struct Seen {
    /// A complaint for each healthy part that was blamed.
    blamed: BTreeMap<String, String>,
    last: String,
}

impl Watch<'_> {
    /// The fault lasts until both commands have named it, or twice their target has passed.
    fn is_over(&self) -> bool {
        let elapsed = self.began.elapsed();
        let is_named = self.named_s.iter().all(|it| it.get().is_some());
        let patience_s = 2.0 * self.rig.fault.naming_target_s().unwrap_or(0.0);
        elapsed >= self.length && (is_named || elapsed.as_secs_f64() >= patience_s)
    }

    fn follow(&self, view: usize) -> Seen {
        let mut seen = Seen::default();
        while !self.is_over() {
            sleep(POLL);
            match self.ask(view) {
                Ok(conditions) => self.examine(view, &conditions, &mut seen),
                Err(error) => seen.last = error,
            }
        }
        seen
    }

    fn ask(&self, view: usize) -> std::result::Result<Vec<Condition>, String> {
        let (command, field) = VIEWS[view];
        let answer = self.rig.cluster.wait(self.observer, command, Duration::ZERO, field, |_| true);
        let mut answer = answer.map_err(|error| error.to_string())?;
        serde_json::from_value(answer[field].take()).map_err(|error| error.to_string())
    }

    fn examine(&self, view: usize, conditions: &[Condition], seen: &mut Seen) {
        let (command, elapsed_s) = (VIEWS[view].0[0], self.began.elapsed().as_secs_f64());
        seen.last = format!("  {} conditions after {elapsed_s:.1} s", conditions.len());
        for condition in conditions.iter().filter(|it| it.subject.name != EXTRA_VOLUME) {
            let Condition { severity, cause, node, summary, .. } = condition;
            seen.last += &format!("\n  {severity} {cause}: {summary}");
            match self.rig.fault.judge(condition) {
                Verdict::NamesSickPart => {
                    self.named_s[view].get_or_init(|| elapsed_s);
                }
                Verdict::BlamesHealthyPart => {
                    seen.blamed.entry(format!("{cause} {node:?}")).or_insert_with(|| {
                        format!(
                            "`{command}` blamed a healthy part after {elapsed_s:.1} s: {summary}"
                        )
                    });
                }
                Verdict::Neither => {}
            }
        }
    }
}
