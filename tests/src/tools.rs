//! Runs external programs, futures and blocking work.

use crate::{Error, Result};
use std::process::{Command, Output};
use std::sync::Arc;

/// What a program printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToolOutput {
    /// The program's exit code, or -1 if a signal ended it.
    pub code: i32,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

impl ToolOutput {
    /// Asserts the exit code, and that standard error contains `words`.
    #[track_caller]
    pub fn exits(self, code: i32, words: &str) -> Self {
        assert!(self.code == code && self.err.contains(words), "not {code}, {words:?}: {self:?}");
        self
    }
}

/// Runs a program to its end, whatever its exit code.
///
/// # Errors
/// The program cannot be started, for example because it is not installed.
pub fn run(command: &mut Command) -> Result<ToolOutput> {
    let shown = shown(command);
    let output = command.output().map_err(Error::io(format!("run {shown}")))?;
    Ok(output.into())
}

/// Runs a program that must succeed; returns its standard output.
///
/// # Errors
/// The program fails. The error includes its output.
pub fn succeed(command: &mut Command) -> Result<String> {
    let shown = shown(command);
    let ToolOutput { code, out, err } = run(command)?;
    if code != 0 {
        return Err(Error::Tool(format!("{shown}\nexit code {code}\n{out}\n{err}")));
    }
    Ok(out)
}

/// `command!("qemu-img", "info", uri)`: a [`Command`] with its arguments.
#[macro_export]
macro_rules! command {
    ($program:expr $(, $arg:expr)* $(,)?) => {{
        let mut command = ::std::process::Command::new($program);
        $(command.arg($arg);)*
        command
    }};
}

impl From<Output> for ToolOutput {
    fn from(output: Output) -> Self {
        let [out, err] =
            [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into());
        ToolOutput { code: output.status.code().unwrap_or(-1), out, err }
    }
}

fn shown(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Runs `work`, which may spawn local tasks, on a new runtime in this thread.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.unwrap_or_else(|error| panic!("cannot start a runtime: {error}"));
    tokio::task::LocalSet::new().block_on(&runtime, work)
}

/// Runs blocking work on another thread, so that the load continues.
pub async fn blocking<S: Send + Sync + 'static, T: Send + 'static>(
    shared: &Arc<S>,
    act: impl FnOnce(&S) -> Result<T> + Send + 'static,
) -> Result<T> {
    let shared = shared.clone();
    let done = tokio::task::spawn_blocking(move || act(&shared)).await;
    done.map_err(|error| Error::Server(error.to_string()))?
}
