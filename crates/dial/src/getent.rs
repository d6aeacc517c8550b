//! Queries the host's name service modules through its own `getent`, which can load them safely.

use std::{
    io::{self, Read as _},
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

/// The time after which `getent` is killed. A module may wait for several dead servers in turn.
const RUN_MAX: Duration = Duration::from_secs(25);
/// The limit on the output. Only a group's list of members gets long, and that comes last.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
/// The exit code for an unknown option.
const EX_USAGE: i32 = 64;

/// Returns the entries for `key` in `database`, and blocks meanwhile. The text is empty if there are
/// none, if a module has failed, or if the host has no `getent`.
///
/// # Errors
/// The program could not be started, or did not end in time.
pub fn query(database: &str, key: &str) -> io::Result<String> {
    // Without the option, which glibc 2.35 lacks, a host with one address family hides the other
    // family, even on loopback.
    match run(&["--no-addrconfig", "--", database, key])? {
        (Some(EX_USAGE), _) => Ok(run(&["--", database, key])?.1),
        (_, entries) => Ok(entries),
    }
}

/// Returns the exit code, if there is one, and the output.
fn run(arguments: &[&str]) -> io::Result<(Option<i32>, String)> {
    let spawn = |program: &str| {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped());
        command.stderr(Stdio::null()).spawn()
    };
    let mut child = match spawn("getent").or_else(|_| spawn("/usr/bin/getent")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((None, String::new())),
        spawned => spawned?,
    };
    let (pipe, (sender, output)) = (child.stdout.take(), mpsc::channel());
    let reader = thread::Builder::new().name("getent".to_owned()).spawn(move || {
        let mut bytes = Vec::new();
        let read = pipe.map_or(Ok(0), |it| it.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes));
        // The caller may have given up.
        let _ = sender.send(read.map(|_| bytes));
    });
    let read = reader.and_then(|_| {
        let late = format!("getent did not answer within {RUN_MAX:?}");
        output.recv_timeout(RUN_MAX).map_err(|_| io::Error::new(io::ErrorKind::TimedOut, late))?
    });
    if read.is_err() {
        // This fails only if the program has ended.
        let _ = child.kill();
    }
    // A process that ignores SIGCHLD gets no status.
    let code = child.wait().ok().and_then(|status| status.code());
    Ok((code, String::from_utf8_lossy(&read?).into_owned()))
}
