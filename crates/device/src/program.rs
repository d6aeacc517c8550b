//! Runs external programs: the file system tools and cryptsetup.
//!
//! A program that changes a volume is never killed, because an interrupted format, repair or resize can
//! damage it. It is reported when it is overdue. Other programs have a deadline.

use crate::{Error, overdue};
use std::{
    ffi::OsStr,
    io::{self, Read as _, Write as _},
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

/// The deadline of a query, which allows for loading its program from a busy disk.
const QUERY_MAX: Duration = Duration::from_secs(30);

/// Runs a program that is safe to kill, and returns both of its outputs, whatever its exit code.
///
/// # Errors
/// The program cannot be started, or was killed after 30 s.
pub fn query(command: &mut Command) -> io::Result<String> {
    let (mut reader, writer) = io::pipe()?;
    let (sender, printed) = mpsc::channel();
    thread::Builder::new().spawn(move || {
        let mut bytes = Vec::new();
        // The caller may have given up.
        let _ = sender.send(reader.read_to_end(&mut bytes).map(|_| bytes));
    })?;
    let child = command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn();
    // The command's own copies would keep the pipe open.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = child?;
    let printed = printed.recv_timeout(QUERY_MAX).unwrap_or_else(|_| {
        child.kill()?;
        let message = format!("it did not finish within {QUERY_MAX:?}");
        Err(io::Error::new(io::ErrorKind::TimedOut, message))
    });
    // Even a killed program does not exit while it waits for a device.
    thread::Builder::new().spawn(move || child.wait())?;
    Ok(String::from_utf8_lossy(&printed?).into_owned())
}

pub(crate) fn cannot_run(program: &str, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => Error::Program(format!("{program} is not installed")),
        _ => Error::Program(format!("cannot run {program}: {error}")),
    }
}

/// Runs a program, and fails unless its exit code is in `success_codes`.
pub(crate) fn run(command: &mut Command, success_codes: &[i32]) -> Result<(), Error> {
    feed(command, &[], success_codes)
}

/// Like `run`, with `input` on standard input. The input must fit into a pipe's buffer.
pub(crate) fn feed(
    command: &mut Command,
    input: &[u8],
    success_codes: &[i32],
) -> Result<(), Error> {
    let program = command.get_program().to_string_lossy().into_owned();
    let arguments = command.get_args().map(OsStr::to_owned).collect();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.spawn().and_then(|mut child| {
        if let Some(mut stdin) = child.stdin.take() {
            // If the program exits without reading, its own error is reported.
            let _ = stdin.write_all(input);
        }
        let name = format!("{program} (process {})", child.id());
        overdue::watch(name, arguments, || child.wait_with_output())
    });
    let output = output.map_err(|error| cannot_run(&program, &error))?;
    if output.status.code().is_some_and(|code| success_codes.contains(&code)) {
        return Ok(());
    }
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    let text: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    Err(Error::Program(format!("{program} failed ({}): {}", output.status, text.join("; "))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, path::Path, time::Instant};

    fn until(done: impl Fn() -> bool) {
        let began = Instant::now();
        while !done() {
            assert!(began.elapsed() < 3 * overdue::OVERDUE_AFTER, "the state was not reached");
            thread::sleep(Duration::from_millis(100));
        }
    }

    #[test]
    fn a_hung_tool_is_named_and_may_finish() {
        let device = tempfile::NamedTempFile::new().unwrap();
        let names = [device.path().as_os_str().to_owned()];
        let mut tool = Command::new("sh");
        tool.args(["-c", r#"while [ -e "$0" ]; do sleep 1; done"#]).args(&names);
        let running = thread::spawn(move || run(&mut tool, &[0]).is_ok());
        until(|| overdue::with_argument(&names).is_some_and(|it| it.starts_with("sh (process ")));
        assert_eq!(overdue::with_argument(&["another".into()]), None);
        drop(device);
        assert!(running.join().unwrap());
        until(|| overdue::with_argument(&names).is_none());
    }

    #[test]
    fn a_hung_query_is_killed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let ask = |script: &str| query(Command::new("sh").args(["-c", script]).arg(file.path()));
        assert_eq!(ask("echo a; echo b >&2; false").unwrap(), "a\nb\n");
        let hung = ask(r#"echo $$ >"$0"; exec sleep 300"#);
        assert_eq!(hung.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let pid = fs::read_to_string(file.path()).unwrap();
        until(|| !Path::new("/proc").join(pid.trim()).exists());
    }
}
