//! The command line.

use crate::fs::{FileSystem, InodeId, Node};
use crate::host::{clock, cpu::Cpu};
use crate::kernel::Kernel;
use crate::units::SECOND;
use clap::Parser;
use rustix::time::{ClockId, clock_gettime};
use std::error::Error;
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// Run a program and its children on a simulated Linux, which a seed makes repeatable.
///
/// The programs get simulated time, threads, sockets and files. Of this machine, they can read only
/// the libraries and a few tools. The exit code is the program's, or 125 if the
/// simulation fails.
#[derive(Parser)]
struct Args {
    /// The seed of the threads' order, of all delays, and of the random bytes.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Offer a further file of this machine as /opt/NAME.
    #[arg(long, value_name = "NAME=FILE")]
    provide: Vec<String>,
    /// Set an environment variable. None is inherited.
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Copy what is left in the simulated /tmp to this directory at the end, apart from mounted drives.
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Fail after this many simulated seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 86_400)]
    limit: u32,
    /// Print each system call from this simulated second on.
    #[arg(long, value_name = "SECOND")]
    trace_from: Option<u32>,
    /// The path of a position-independent program, which runs as /opt/main, and its arguments.
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<String>,
}

/// Returns the exit code.
pub(crate) fn run() -> Result<u8, Box<dyn Error>> {
    let mut args = Args::parse();
    let (mut cpu, mut kernel) = (Cpu::take()?, Kernel::new(args.seed)?);
    // Huge pages would make a guest's resident memory depend on the state of this machine.
    rustix::thread::disable_transparent_huge_pages(true)?;
    let program = std::mem::replace(&mut args.command[0], "/opt/main".to_owned());
    // The files stay open, so that a build during the run does not replace them.
    let mut provided = Vec::new();
    for pair in args.provide.iter().chain([&format!("main={program}")]) {
        let (name, path) = pair.split_once('=').ok_or("--provide takes NAME=FILE")?;
        let file = File::open(path).map_err(|error| format!("cannot open {path}: {error}"))?;
        kernel.tree.install(
            &format!("/opt/{name}"),
            Node::Host(format!("/proc/self/fd/{}", file.as_raw_fd()).into()),
        )?;
        provided.push(file);
    }
    kernel.trace_from = args.trace_from.map_or(kernel.trace_from, |it| u64::from(it) * SECOND);
    args.env.push("PATH=/usr/bin".to_owned());
    kernel
        .start(args.command, args.env)
        .map_err(|error| format!("cannot start {program}: {error}"))?;
    let status = kernel.run(&mut cpu, u64::from(args.limit) * SECOND);

    let used = clock_gettime(ClockId::ProcessCPUTime);
    let (simulated_s, cpu_s) =
        (clock::now() as f64 / 1e9, used.tv_sec as f64 + used.tv_nsec as f64 / 1e9);
    eprintln!(
        "simulated_s={simulated_s:.3} cpu_s={cpu_s:.3} calls={} digest={:016x}",
        kernel.calls, kernel.digest
    );
    if let Some(dir) = &args.keep {
        copy_out(&kernel.tree, kernel.tree.find("/tmp")?, dir)
            .map_err(|error| format!("cannot fill {}: {error}", dir.display()))?;
    }
    // A shell reports a signal in the same way.
    let [signal, code, ..] = status?.to_le_bytes();
    Ok(if signal == 0 { code } else { 128 + signal })
}

fn copy_out(tree: &FileSystem, inode: InodeId, to: &Path) -> std::io::Result<()> {
    match &tree.inodes[inode].node {
        Node::Directory(entries) if !tree.mounts.contains(&inode) => {
            std::fs::create_dir_all(to)?;
            entries.iter().try_for_each(|(name, entry)| copy_out(tree, *entry, &to.join(name)))
        }
        Node::File(contents) => {
            let file = File::create(to)?;
            contents.written().try_for_each(|(offset, block)| file.write_all_at(block, offset))?;
            file.set_len(contents.len())
        }
        _ => Ok(()),
    }
}
