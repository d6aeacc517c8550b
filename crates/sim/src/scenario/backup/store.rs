//! The object store as a process sees it. Requests overtake each other, fail before or after their
//! effect, and arrive after their sender has given up or crashed.

use super::{
    audit,
    executor::{Process, WORLD},
    faults,
    world::{ProcessKind, Sim, World},
};
use bytes::Bytes;
use holdfast_backup::{PutMode, Store, StoreError, StoreFuture};
use std::ops::Range;
use tokio::sync::oneshot;

pub(super) struct Client {
    pub(super) sim: Sim,
    pub(super) process: Process,
}

/// How a request fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    RequestLost,
    ResponseLost,
    /// The response is lost, and the client library sends the request again.
    Repeated,
    /// The sender gives up, and the request arrives later.
    Late,
}

fn timeout<T>() -> Result<T, StoreError> {
    Err(StoreError::Failed("timeout".to_owned()))
}

impl Client {
    fn latency_ms(&self) -> u64 {
        let Self { sim, process } = self;
        let (quiescent, stalled) = sim.with(|it| (it.quiescent, it.stalled.get(process).copied()));
        let is_slow = !quiescent && sim.percent(sim.params.slow_store_percent);
        stalled.unwrap_or(0).saturating_sub(sim.now_ms())
            + sim.within(0..if is_slow { 4_000 } else { 20 })
    }

    async fn request<T: Send + 'static>(
        &self,
        what: String,
        effect: impl Fn(&Sim) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        use Failure::{Late, Repeated, RequestLost, ResponseLost};
        let (sim, process) = (self.sim.clone(), self.process);
        let fails = !sim.with(|it| it.quiescent) && sim.percent(sim.params.failure_percent);
        let failure = sim.pick([RequestLost, ResponseLost, Repeated, Late]).filter(|_| fails);
        let (mut there_ms, back_ms) = (self.latency_ms(), self.latency_ms());
        if failure == Some(Late) {
            there_ms += sim.within(0..10_000);
        }
        let (respond, response) = oneshot::channel();
        self.sim.spawn(WORLD, async move {
            sim.sleep(there_ms).await;
            let is_down = sim.with(|world| sim.now_ms() < world.outage_until_ms);
            let mut result =
                if is_down || failure == Some(RequestLost) { timeout() } else { effect(&sim) };
            let error = result.as_ref().err();
            sim.note(format!("{process}: {what}: error {error:?}, fault {failure:?}"));
            sim.sleep(back_ms).await;
            match failure {
                Some(Repeated) if !is_down => result = effect(&sim),
                Some(ResponseLost) => result = timeout(),
                _ => {}
            }
            if failure.is_some() {
                sim.count(|it| &mut it.store_failures);
            }
            respond.send(result).is_ok()
        });
        if failure == Some(Late) {
            self.sim.sleep(back_ms).await;
            return timeout();
        }
        response.await.unwrap_or_else(|_| timeout())
    }
}

/// The name without the repository's directory, for the trace.
fn short(name: &str) -> &str {
    name.splitn(3, '/').last().unwrap_or(name)
}

impl Store for Client {
    fn put(&self, name: String, parts: Vec<Bytes>, mode: PutMode) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let (process, data) = (self.process, Bytes::from(parts.concat()));
            let is_collector =
                |it: &mut World| it.processes.get(&process) == Some(&ProcessKind::Collector);
            let may_expire = self.sim.with(is_collector) && mode == PutMode::Create;
            faults::spring_ambush(&self.sim, process, &name);
            let what = format!("{mode:?} {}", short(&name));
            let put = move |sim: &Sim| {
                if sim.with(|world| sim.now_ms() < world.full_until_ms) {
                    return Err(StoreError::Full("no space".to_owned()));
                }
                let before = may_expire.then(|| audit::spans(sim));
                sim.with(|world| world.objects.put(&name, data.clone(), mode))?;
                if let Some(before) = before {
                    sim.check(audit::check_retention(sim, &before));
                }
                if !sim.with(|world| world.processes.contains_key(&process)) && process != WORLD {
                    sim.count(|it| &mut it.posthumous_writes);
                }
                if mode == PutMode::Create && sim.percent(15) {
                    sim.check(audit::check_repository(sim, 1));
                }
                Ok(())
            };
            self.request(what, put).await
        })
    }

    fn get(&self, name: String, range: Range<u64>) -> StoreFuture<'_, Bytes> {
        let what = format!("get {}", short(&name));
        Box::pin(self.request(what, move |sim| sim.with(|world| world.objects.get(&name, &range))))
    }

    /// Sometimes fetches the listing in two pages, between which the bucket can change.
    fn list(&self, directory: String, after: String) -> StoreFuture<'_, Vec<(String, u64)>> {
        let page = move |after: String| {
            let (what, directory) = (format!("list {}", short(&directory)), directory.clone());
            self.request(what, move |sim| Ok(sim.with(|it| it.objects.list(&directory, &after))))
        };
        Box::pin(async move {
            let mut listed = page(after).await?;
            if listed.len() > 1 && self.sim.percent(20) {
                listed.truncate(self.sim.within(1..listed.len() as u64) as usize);
                let rest = page(listed[listed.len() - 1].0.clone()).await?;
                listed.extend(rest);
            }
            listed.reverse();
            Ok(listed)
        })
    }

    fn directories(&self, _: String) -> StoreFuture<'_, Vec<String>> {
        unreachable!("the scenario never lists repositories")
    }

    /// Splits the deletion into up to two requests, so that a failure can leave it half done.
    fn delete(&self, mut names: Vec<String>) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let rest = names.split_off(self.sim.within(0..names.len() as u64) as usize);
            for names in [rest, names].into_iter().filter(|names| !names.is_empty()) {
                let what =
                    format!("delete {:?}", names.iter().map(|it| short(it)).collect::<Vec<_>>());
                let delete = move |sim: &Sim| {
                    for name in &names {
                        match sim.with(|world| world.objects.0.remove(name)) {
                            Some(_) if name.contains("/log/") => {
                                sim.count(|it| &mut it.log_objects_collected);
                            }
                            Some(_) => sim.count(|it| &mut it.packs_collected),
                            None => {}
                        }
                    }
                    sim.check(audit::check_repository(sim, 1));
                    Ok(())
                };
                self.request(what, delete).await?;
            }
            Ok(())
        })
    }
}
