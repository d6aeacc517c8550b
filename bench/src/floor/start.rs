//! Starts the three processes.

use super::node::READY;
use clap::Args;
use holdfast_types::{BLOCK_BYTES, block_crc};
use std::{
    fs,
    io::{self, BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// Experimental settings of the floor.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Variant {
    /// Busy polls for this many µs before it sleeps.
    #[arg(long, default_value_t = 0)]
    pub spin_us: u64,
    /// Sends to the other nodes before it submits to its own disk.
    #[arg(long)]
    pub sockets_first: bool,
    /// Computes the checksum of each block that it logs or reads, and does nothing with it.
    #[arg(long)]
    pub checksums: bool,
}

impl Variant {
    /// Computes and discards the payload's checksums, if this variant enables them.
    pub(super) fn checksum(self, payload: &[u8]) {
        if self.checksums {
            for block in payload.as_chunks::<BLOCK_BYTES>().0 {
                std::hint::black_box(block_crc(block));
            }
        }
    }
}

/// The three running processes, which are killed when this is dropped.
#[derive(Debug)]
pub struct Floor {
    socket: PathBuf,
    children: Vec<Child>,
}

impl Floor {
    /// The NBD URI of export `number`, counted from 0.
    #[must_use]
    pub fn uri(&self, number: u32) -> String {
        format!("nbd+unix:///{number}?socket={}", self.socket.display())
    }

    /// The primary's and the followers' process ids.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }
}

impl Drop for Floor {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Both calls fail only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Starts the three processes in the existing directory `dir`, with `exports` exports of `bytes`
/// each. All exports share one prefilled file, and each process has a log of at most 512 MiB.
/// `program` is the benchmark binary, whose subcommand `floor-node` calls
/// [`run_node`](super::run_node).
///
/// # Errors
/// A process does not start.
pub fn start(
    program: &Path,
    dir: &Path,
    bytes: u64,
    exports: u32,
    variant: Variant,
) -> io::Result<Floor> {
    let socket = dir.join("floor.sock");
    let mut floor = Floor { socket: socket.clone(), children: Vec::new() };
    let mut primary = Vec::new();
    for number in 1..=2 {
        let dir = dir.join(format!("follower-{number}"));
        let address = floor.spawn(program, &dir, bytes, variant, &[])?;
        primary.extend(["--follower".to_owned(), address]);
    }
    primary.extend(["--socket".to_owned(), socket.display().to_string()]);
    primary.extend(["--exports".to_owned(), exports.to_string()]);
    let line = floor.spawn(program, &dir.join("primary"), bytes, variant, &primary)?;
    if line != READY {
        return Err(io::Error::other(format!("the floor's primary said {line:?}")));
    }
    floor.children.rotate_right(1);
    Ok(floor)
}

impl Floor {
    /// Starts one process and returns its first line.
    fn spawn(
        &mut self,
        program: &Path,
        dir: &Path,
        bytes: u64,
        variant: Variant,
        args: &[String],
    ) -> io::Result<String> {
        fs::create_dir(dir)?;
        let mut command = Command::new(program);
        command.arg("floor-node").arg("--dir").arg(dir).args(args);
        command.arg("--bytes").arg(bytes.to_string());
        command.arg("--spin-us").arg(variant.spin_us.to_string());
        if variant.sockets_first {
            command.arg("--sockets-first");
        }
        command.args(variant.checksums.then_some("--checksums"));
        // The child exits when its standard input closes, so it cannot outlive this process.
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdout = child.stdout.take();
        self.children.push(child);
        let mut line = String::new();
        if let Some(stdout) = stdout {
            BufReader::new(stdout).read_line(&mut line)?;
        }
        match line.trim_end() {
            "" => Err(io::Error::other("a process of the floor ended before it served")),
            line => Ok(line.to_owned()),
        }
    }
}
