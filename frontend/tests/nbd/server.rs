//! A server as the node builds it: handshakes on one runtime, transmission on
//! the thread of the device.

use crate::{device::MemoryDevice, tls::Guard};
use holdfast_block::{BlockDevice, Geometry};
use holdfast_frontend::{
    Export, Exports,
    nbd::{
        ConnectionEnd, Connections, HandshakeEnd, HandshakeLimits, Negotiated, StartTls,
        negotiate_tls, serve,
    },
};
use holdfast_io::{
    BufPool,
    net::{DetachedStream, Stream},
};
use holdfast_testkit::{
    Wait,
    nbd::{Client, Mode},
};
use std::{
    net::SocketAddr,
    path::PathBuf,
    rc::Rc,
    sync::{
        Arc, Mutex,
        mpsc::{RecvTimeoutError, sync_channel},
    },
    thread::JoinHandle,
    time::Duration,
};
use tokio::{
    net::{TcpListener, UnixListener},
    runtime,
    sync::mpsc,
    task::LocalSet,
};

/// The timeout for each step of a test.
pub const MAX_WAIT: Duration = Duration::from_secs(20);

pub const SIZE: u64 = 256 << 20;

pub fn geometry() -> Geometry {
    Geometry {
        size_bytes: SIZE,
        logical_block_bytes: 512,
        preferred_block_bytes: 4096,
        max_request_bytes: 32 << 20,
        read_only: false,
    }
}

struct One(Mutex<Export>);

impl Exports for One {
    fn list(&self) -> Vec<Export> {
        vec![self.0.lock().unwrap().clone()]
    }
}

type Job = Box<dyn FnOnce(&Rc<MemoryDevice>, &Connections) + Send>;

enum Event {
    Client(DetachedStream, Negotiated),
    Job(Job),
    Stop,
}

pub struct Server {
    pub path: PathBuf,
    pub tcp: SocketAddr,
    events: mpsc::UnboundedSender<Event>,
    ends: Arc<Mutex<Vec<ConnectionEnd>>>,
    refusals: Arc<Mutex<Vec<HandshakeEnd>>>,
    shard: Option<JoinHandle<()>>,
    _control: runtime::Runtime,
    _dir: tempfile::TempDir,
}

impl Server {
    pub fn start() -> Self {
        Self::with(geometry(), HandshakeLimits::default())
    }

    pub fn with(geometry: Geometry, limits: HandshakeLimits) -> Self {
        Self::guarded(geometry, limits, None)
    }

    pub fn guarded(geometry: Geometry, limits: HandshakeLimits, guard: Option<Guard>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("nbd.sock");
        let (events, queue) = mpsc::unbounded_channel();
        let ends = Arc::new(Mutex::new(Vec::new()));
        let refusals = Arc::new(Mutex::new(Vec::new()));
        let shard = {
            let (geometry, ends) = (geometry.clone(), ends.clone());
            std::thread::spawn(move || shard(geometry, queue, ends))
        };
        let control =
            runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let export =
            Export { name: "demo".into(), description: "a volume in memory".into(), geometry };
        let tcp = control.block_on(async {
            let unix = UnixListener::bind(&path).unwrap();
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = tcp.local_addr().unwrap();
            let (events, refusals) = (events.clone(), refusals.clone());
            tokio::spawn(async move {
                loop {
                    let mut stream = tokio::select! {
                        unix = unix.accept() => Stream::unix(unix.unwrap().0).unwrap(),
                        tcp = tcp.accept() => Stream::tcp(tcp.unwrap().0).unwrap(),
                    };
                    let (events, refusals) = (events.clone(), refusals.clone());
                    let (exports, guard) = (One(export.clone().into()), guard.clone());
                    tokio::spawn(async move {
                        let upgraded = |stream: &Stream| {
                            let reader = guard.as_ref().map(|guard| &guard.reader);
                            exports.0.lock().unwrap().geometry.read_only =
                                stream.peer_certificates().first() == reader;
                        };
                        let tls = guard.clone().map(|Guard { config, .. }| StartTls {
                            config,
                            required: true,
                            upgraded: &upgraded,
                        });
                        match negotiate_tls(&mut stream, &exports, &limits, tls).await {
                            Ok(negotiated) => {
                                let detached = stream.detach();
                                let _ = events.send(Event::Client(detached, negotiated));
                            }
                            Err(end) => refusals.lock().unwrap().push(end),
                        }
                    });
                }
            });
            address
        });
        Self { path, tcp, events, ends, refusals, shard: Some(shard), _control: control, _dir: dir }
    }

    /// Runs `job` on the shard and returns what it returns.
    pub fn on_shard<R: Send + 'static>(
        &self,
        job: impl FnOnce(&Rc<MemoryDevice>, &Connections) -> R + Send + 'static,
    ) -> R {
        let (tell, told) = sync_channel(1);
        let job: Job = Box::new(move |device, connections| {
            tell.send(job(device, connections)).unwrap();
        });
        assert!(self.events.send(Event::Job(job)).is_ok());
        match told.recv_timeout(MAX_WAIT) {
            Ok(result) => result,
            Err(RecvTimeoutError::Timeout) => panic!("the shard does not answer"),
            Err(RecvTimeoutError::Disconnected) => panic!("the shard died"),
        }
    }

    pub fn hold(&self, hold: bool) {
        self.on_shard(move |device, _| device.hold.set(hold));
    }

    /// Carries out one held request.
    pub fn release(&self, newest: bool) -> bool {
        self.on_shard(move |device, _| device.release(newest))
    }

    pub fn release_all(&self) {
        self.on_shard(|device, _| while device.release(false) {});
    }

    pub fn log(&self) -> Vec<(&'static str, u64)> {
        self.on_shard(|device, _| device.log.borrow().clone())
    }

    /// Waits until the device has been given `count` requests, and makes sure
    /// that it is given no more for a moment.
    pub fn settles_at(&self, count: usize) {
        eventually(&format!("{count} requests"), || self.log().len() >= count);
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(self.log().len(), count);
    }

    /// Waits until `count` connections have ended, and returns their reasons in order.
    pub fn ends(&self, count: usize) -> Vec<ConnectionEnd> {
        eventually("the ends", || self.ends.lock().unwrap().len() >= count);
        self.ends.lock().unwrap().clone()
    }

    /// Waits for a handshake that failed.
    pub fn refusal(&self) -> HandshakeEnd {
        eventually("a failed handshake", || !self.refusals.lock().unwrap().is_empty());
        self.refusals.lock().unwrap().remove(0)
    }

    /// Connects a client that has sent nothing yet.
    pub fn connect(&self, tcp: bool) -> Client {
        let mut client = if tcp { Client::tcp(self.tcp) } else { Client::unix(&self.path) };
        client.set_timeouts(Some(MAX_WAIT), Some(MAX_WAIT));
        client
    }

    pub fn open(&self, mode: Mode, tcp: bool) -> Client {
        self.connect(tcp).open(mode)
    }

    pub fn unix_uri(&self) -> String {
        format!("nbd+unix:///demo?socket={}", self.path.display())
    }

    pub fn tcp_uri(&self) -> String {
        format!("nbd://{}/demo", self.tcp)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.events.send(Event::Stop);
        let result = self.shard.take().unwrap().join();
        if !std::thread::panicking() {
            result.unwrap();
        }
    }
}

pub fn eventually(what: &str, is_so: impl FnMut() -> bool) {
    Wait::new(MAX_WAIT, 1).until(what, is_so);
}

fn shard(
    geometry: Geometry,
    mut queue: mpsc::UnboundedReceiver<Event>,
    ends: Arc<Mutex<Vec<ConnectionEnd>>>,
) {
    let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, async move {
        let pool = BufPool::new(8 << 20);
        let device = Rc::new(MemoryDevice::new(geometry, pool.clone()));
        let connections = Connections::new();
        while let Some(event) = queue.recv().await {
            match event {
                Event::Client(detached, negotiated) => {
                    let stream = detached.attach().unwrap();
                    let device: Rc<dyn BlockDevice> = device.clone();
                    let (connections, pool) = (connections.clone(), pool.clone());
                    let ends = ends.clone();
                    tokio::task::spawn_local(async move {
                        let end = serve(stream, negotiated, device, &connections, pool).await;
                        ends.lock().unwrap().push(end);
                    });
                }
                Event::Job(job) => job(&device, &connections),
                Event::Stop => break,
            }
        }
    });
}
