//! A client that repeatedly overwrites a volume in 1 MiB writes, and tracks what each MiB may hold.

use holdfast_tests::Error;
use holdfast_tests::nbd::{Connection, Request, wire};
use holdfast_tests::verify::client::Target;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const MIB: usize = 1 << 20;
const BLOCK: usize = 4096;
/// The NBD error code for `ENOSPC`.
const NO_SPACE: u32 = 28;
/// A write that takes longer than this is assumed to be waiting for space.
const WRITE_TIMEOUT: Duration = Duration::from_secs(4);
/// The node must notice freed space within this time.
const FREE_SPACE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Client {
    target: Target,
    connection: Connection,
    /// For each MiB: the last acknowledged version, and the versions that were sent since.
    written: Vec<(u8, Vec<u8>)>,
    version: u8,
}

impl Client {
    pub(crate) async fn open(target: &Target, mib: usize) -> Client {
        let connection = Connection::open(&target.endpoints[0], &target.name).await.unwrap();
        Client {
            target: target.clone(),
            connection,
            written: vec![(0, Vec::new()); mib],
            version: 0,
        }
    }

    /// Reconnects after a restart.
    pub(crate) async fn reopen(&mut self, target: &Target) {
        self.target = target.clone();
        self.connection = Connection::open(&target.endpoints[0], &target.name).await.unwrap();
    }

    /// Writes one MiB, and returns whether there was space for it.
    async fn write(&mut self, at: usize) -> bool {
        let data = vec![self.version; MIB];
        let request = Request {
            command: wire::CMD_WRITE,
            flags: 0,
            offset: (at * MIB) as u64,
            len: MIB as u32,
            data: &data,
        };
        self.written[at].1.push(self.version);
        match timeout(WRITE_TIMEOUT, self.connection.call(request)).await {
            Ok(Ok(_)) => {
                self.written[at] = (self.version, Vec::new());
                true
            }
            Ok(Err(Error::Refused { errno: NO_SPACE, .. })) => false,
            Ok(Err(error)) => panic!("MiB {at}: {error}"),
            Err(_) => {
                // The abandoned write may still take effect, but only before those of the new
                // connection.
                let Target { endpoints, name } = &self.target;
                self.connection = Connection::open(&endpoints[0], name).await.unwrap();
                false
            }
        }
    }

    /// Overwrites the volume until it runs out of space, and returns the MiB written.
    pub(crate) async fn write_all(&mut self) -> usize {
        self.version += 1;
        for at in 0..self.written.len() {
            if !self.write(at).await {
                return at;
            }
        }
        self.written.len()
    }

    /// Retries until the whole volume can be written.
    pub(crate) async fn write_all_soon(&mut self) {
        let since = Instant::now();
        while self.write_all().await < self.written.len() {
            assert!(
                since.elapsed() < FREE_SPACE_TIMEOUT,
                "writes still fail although space is free"
            );
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Checks that each block holds its last acknowledged version or one that was sent later.
    pub(crate) async fn check(&self) {
        for (at, (last, since)) in self.written.iter().enumerate() {
            let found = self.connection.read((at * MIB) as u64, MIB as u32).await.unwrap();
            for block in found.chunks_exact(BLOCK) {
                let byte = block[0];
                assert!(
                    byte == *last || since.contains(&byte),
                    "{byte} in MiB {at}: {last}, {since:?}"
                );
                assert!(block[1..] == block[..BLOCK - 1], "a torn block in MiB {at}");
            }
        }
    }
}
