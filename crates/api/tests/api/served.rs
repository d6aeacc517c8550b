//! A fake daemon that records its calls, served on a real socket.

mod fake;

use fake::Call;
use holdfast_api::client::{ApiEndpoint, Client};
use holdfast_api::types::VolumeState;
use holdfast_api::{server, types::*};
use holdfast_io::net::{Address, Listener};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

/// Records each call and each audited request as one line.
#[derive(Default)]
pub(crate) struct Daemon {
    pub(crate) asked: Mutex<Vec<String>>,
    pub(crate) audited: Mutex<Vec<String>>,
    /// A move of the volume `slow` waits for this notification.
    pub(crate) gate: Notify,
}

impl Daemon {
    fn audit(&self, what: String) {
        self.audited.lock().unwrap().push(what);
    }

    async fn answer(&self, call: Call) -> Result<Value, ErrorBody> {
        let line = match call {
            // The client also asks for the version before it sends preconditions.
            Call::version() => return fake::default_answer(&call),
            Call::status(_) => "status".to_owned(),
            _ => format!("{call:?}").replace(&format!(", {:?}", Expect::default()), ""),
        };
        self.asked.lock().unwrap().push(line);
        let name = match call {
            Call::status(_) => return Ok(json!(status())),
            Call::volumes() => return Ok(json!(status().volumes)),
            Call::move_volume(name, ..) if name == "slow" => {
                self.gate.notified().await;
                self.asked.lock().unwrap().push("done".to_owned());
                name
            }
            Call::create_volume(CreateVolume { name, .. })
            | Call::resize_volume(name, ..)
            | Call::attach_volume(name, ..)
            | Call::detach_volume(name, _)
            | Call::set_replicas(name, ..)
            | Call::recover_volume(name, ..) => name,
            _ => return fake::default_answer(&call),
        };
        Ok(json!(Changed {
            volume: volume(&name),
            notice: Some("so".to_owned()),
            missing_settings: None
        }))
    }
}

pub(crate) fn status() -> Status {
    fake::status(vec![volume("demo")])
}

pub(crate) fn volume(name: &str) -> VolumeStatus {
    VolumeStatus {
        name: name.to_owned(),
        size_bytes: 4096,
        logical_block_bytes: 512,
        phase: VolumePhase::Active,
        state: VolumeState::Serving,
        attachment: 3,
        epoch: 1,
        generation: 1,
        replicas_wanted: 3,
        min_replicas: 1,
        commit_lsn: 1,
        applied_lsn: 1,
        ..VolumeStatus::default()
    }
}

/// A served [`Daemon`].
pub(crate) struct Served {
    pub(crate) fake: Arc<Daemon>,
    pub(crate) client: Client,
    pub(crate) address: Address,
    stop: oneshot::Sender<()>,
    served: JoinHandle<std::io::Result<()>>,
}

impl Served {
    pub(crate) async fn on(address: &Address) -> Self {
        let listener = Listener::bind(address).await.unwrap();
        let address = listener.local_addr().clone();
        let target = match &address {
            Address::Unix(path) => ApiEndpoint::Unix(path.clone()),
            Address::Tcp(address) => ApiEndpoint::Tcp(address.to_string()),
        };
        let fake = Arc::new(Daemon::default());
        let (stop, stopped) = oneshot::channel::<()>();
        let until = async move { stopped.await.unwrap_or(()) };
        let served = tokio::spawn(server::serve(listener, fake.clone(), until));
        Self { fake, client: Client::new(target), address, stop, served }
    }

    pub(crate) async fn stop(self) {
        drop(self.stop);
        let ended = tokio::time::timeout(std::time::Duration::from_secs(12), self.served).await;
        ended.expect("the server did not stop in time").unwrap().unwrap();
    }
}
