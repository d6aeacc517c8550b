//! The `holdfast` command.
//!
//! Without a subcommand, it runs a cluster of nodes as child processes, and `node` runs one node.
//! Most other commands call a running node's management API. `wal dump` and `replica inspect` read
//! the files of a stopped node, and `cluster recover` changes them. An error is one line on
//! standard error that includes a remedy.

mod args;
mod banner;
mod commands;
mod config_file;
mod config_reference;
mod csi;
mod doctor;
mod endpoint;
mod environment;
mod failure;
mod foreground;
mod free_space;
mod image;
mod inspect;
mod kubernetes;
mod layout;
mod log_fields;
mod log_writer;
mod offline;
mod padding;
mod print;
mod progress;
mod quick_start;
mod recover;
mod secrets;
mod share;
mod stop;
mod supervisor;
mod table;
mod wal;
mod wal_sizing;

use args::{Cli, Command, DeviceCommand, ReplicaCommand, WalCommand};
use clap::{ArgMatches, CommandFactory};
use config_file::ParseFailure;
use failure::Failure;
use holdfast_io::output::{self, Importance};
use holdfast_types::{shell, text::printable_lines};
use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::IsTerminal,
    process::ExitCode,
    time::Duration,
};
use tracing_subscriber::EnvFilter;

/// The worker threads for handshakes, the API and the metadata group. Volume I/O runs on the
/// shards.
const CONTROL_THREADS: usize = 1;
/// How long a node that has stopped waits for its blocking tasks, which a hung file system can hold.
const BLOCKED_TASKS_MAX: Duration = Duration::from_secs(5);

/// The log filter, unless `HOLDFAST_LOG` overrides it. It silences these libraries:
///
/// - `openraft` logs routine elections, and five errors a second for a member that is down.
///   `holdfast status` shows the members, and `holdfast_meta` logs when the group has stopped.
/// - `rustls` logs every failed handshake of an unknown client.
/// - `kube` logs each failed request without its cause, which `holdfast_kubernetes` logs once.
/// - `object_store` logs each retry with the store's whole response.
const LOG_DEFAULT: &str = "info,openraft=off,rustls=off,kube_client=off,object_store=off";
/// The default of the quick start and its nodes, so that log lines do not bury its summary.
const LOG_QUICK_START: &str = "warn,openraft=off,rustls=off";
/// The variable that overrides both defaults.
const LOG_ENV: &str = "HOLDFAST_LOG";
/// The daemon's other crates. Up to release 0.8, their log targets began with `holdfast_node`.
const DAEMON_CRATES: [&str; 7] =
    ["local", "cluster", "volumes", "protect", "serving", "health", "agent"];

/// Runs the command that the process's arguments name.
pub fn main() -> ExitCode {
    panics_end_the_process();
    holdfast_io::nss::confine();
    if let Err(error) = holdfast_io::limits::forbid_core_files() {
        print::remark(&format!(
            "cannot disable core dumps, which may contain keys, tokens and data: {error}"
        ));
    }
    if let Err(error) = environment::clean_variables() {
        let remedy = "remove carriage returns, spaces and commas from the ends of their values";
        return Failure::usage(format!("cannot clean the variables ({error}); {remedy}")).report();
    }
    let (cli, matches) = match config_file::parse(std::env::args_os()) {
        Ok(parsed) => parsed,
        Err(ParseFailure::Usage { error, variable }) => {
            let text = error.render().to_string();
            let source = variable.map(|it| format!("the value comes from the variable {it}"));
            if error.use_stderr() && failure::wants_json() {
                let cause = config_file::cause(&error);
                return Failure::usage(source.into_iter().fold(cause, |all, it| all + "; " + &it))
                    .report();
            }
            if printable_lines(&holdfast_trust::redact(&text)) == text {
                // A closed standard error leaves nowhere to report the failure.
                let _ = error.print();
            } else {
                print::remark(&text);
            }
            source.iter().for_each(|it| print::remark(it));
            std::process::exit(error.exit_code());
        }
        Err(ParseFailure::File(message)) => return Failure::usage(message).report(),
    };
    let code = start(cli, &matches).unwrap_or_else(|failure| failure.report());
    output::finish();
    code
}

/// Ends the process without waiting for its tasks.
fn exit(code: i32) -> ! {
    output::finish();
    std::process::exit(code)
}

/// Whether the process may serve clients, which must not wait for the reader of its log.
fn may_serve(cli: &Cli) -> bool {
    match &cli.command {
        Some(Command::Node(node)) => node.command.is_none(),
        None
        | Some(Command::Device(_) | Command::Share(_) | Command::Csi(_) | Command::Kubernetes(_)) => {
            true
        }
        Some(_) => false,
    }
}

/// Whether this process is itself a node. The parent of a quick start with several nodes is none.
fn is_node_process(cli: &Cli) -> bool {
    match &cli.command {
        Some(Command::Node(node)) => node.command.is_none(),
        Some(_) => false,
        None => cli.quick_start.nodes == 1,
    }
}

/// Aborts on a panic in every profile, as the release profile does. A node with one dead thread is
/// worse than a dead node.
fn panics_end_the_process() {
    std::panic::set_hook(Box::new(|panic| {
        let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
        if backtrace.status() == BacktraceStatus::Captured {
            text += &format!("{backtrace}\n");
        }
        output::write(Importance::Last, text.into_bytes());
        output::finish();
        std::process::abort();
    }));
}

/// Parses a log filter, in which a directive for `holdfast_node` covers [`DAEMON_CRATES`] too. The
/// user's own directives come last, so that they replace a derived one with the same target.
fn log_filter(directives: &str) -> Option<EnvFilter> {
    let of_node = directives.split(',').filter_map(|it| it.trim().strip_prefix("holdfast_node"));
    let derived = of_node.flat_map(|rest| DAEMON_CRATES.map(|it| format!("holdfast_{it}{rest},")));
    EnvFilter::builder().parse(String::from_iter(derived) + directives).ok()
}

fn start(cli: Cli, matches: &ArgMatches) -> Result<ExitCode, Failure> {
    if matches!(cli.command, Some(Command::Node(_))) {
        holdfast_io::heap::limit_freed_memory();
    }
    if let Some(Command::Node(node)) = &cli.command
        && let Some(parent) = node.settings.parent
    {
        supervisor::die_with(parent)?;
    }
    if is_node_process(&cli) {
        foreground::protect();
    }
    if may_serve(&cli) {
        output::start().map_err(|error| format!("cannot start a thread: {error}"))?;
    }
    let default = if cli.command.is_none() { LOG_QUICK_START } else { LOG_DEFAULT };
    let log = std::env::var(LOG_ENV).ok().and_then(|directives| log_filter(&directives));
    let log = log.unwrap_or_else(|| EnvFilter::new(default));
    tracing_subscriber::fmt()
        .fmt_fields(log_fields::EscapedFields)
        .with_env_filter(log)
        .with_writer(log_writer::LogWriter)
        .with_ansi(std::io::stderr().is_terminal())
        // Reporting a logging error on a closed standard error would fail too, and the node must
        // keep running.
        .log_internal_errors(false)
        .init();
    if let Some(Command::Device(DeviceCommand::Serve { .. })) = &cli.command {
        // The helper runs its own single-threaded runtime.
        return Ok(holdfast_device::helper::run());
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(CONTROL_THREADS)
        .thread_name("control")
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start the runtime: {error}"))?;
    let is_node = matches!(cli.command, None | Some(Command::Node(_)));
    // This runs on the main thread, because child processes die with the thread that started them.
    let ended = runtime.block_on(run(cli, matches));
    // A node's files are crash-safe. Other commands may be running `mkfs`, which has to finish.
    if is_node {
        runtime.shutdown_timeout(BLOCKED_TASKS_MAX);
    }
    ended
}

async fn run(cli: Cli, matches: &ArgMatches) -> Result<ExitCode, Failure> {
    let Some(command) = cli.command else {
        return match cli.quick_start.nodes {
            1 => foreground::single(cli.quick_start).await,
            _ => quick_start::run(&cli.quick_start, matches).await,
        };
    };
    match command {
        Command::Node(node) => match node.command {
            None => return foreground::node(node.settings).await,
            Some(command) => commands::node(&command).await?,
        },
        Command::Volume(command) => return commands::volume(&command).await,
        Command::Snapshot(command) => commands::snapshot(&command).await?,
        Command::Backup(command) => return commands::backup(&command).await,
        Command::Standby(command) => commands::standby(&command).await?,
        Command::Device(command) => return commands::device(&command).await,
        Command::Share(args) => share::run(*args).await?,
        Command::Disk(command) => commands::disk(&command).await?,
        Command::Doctor(args) => return doctor::run(*args).await,
        Command::Csi(args) => csi::run(&args).await?,
        Command::Kubernetes(command) => return kubernetes::run(command).await,
        Command::Replica(ReplicaCommand::Verify { name, call }) => {
            return commands::verify(&name, &call).await;
        }
        Command::Replica(ReplicaCommand::Inspect { disk, deep, output }) => {
            return inspect::run(&disk, deep, output);
        }
        Command::Explain { volume, call } => commands::explain(volume.as_deref(), &call).await?,
        Command::Bench(args) => return commands::bench(&args).await,
        Command::Top(args) => return commands::top(&args).await,
        Command::Events { last, watch, output, api } => {
            commands::events(last, watch, &api, output).await?
        }
        Command::Audit { last, since, call } => commands::audit(last, since, &call).await?,
        Command::SupportBundle { file, api } => commands::bundle(file.as_deref(), &api).await?,
        Command::Token(command) => commands::token(command).await?,
        Command::Client(command) => commands::client(command).await?,
        Command::Cluster(command) => commands::cluster(command).await?,
        Command::Status(call) => commands::status(&call).await?,
        Command::Version(call) => commands::version(&call).await?,
        Command::Wal(WalCommand::Dump { disk, output }) => return wal::dump(&disk, output),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "holdfast", &mut script);
            print::print(|out| out.write_all(&script))?;
        }
        Command::ManPages { dir } => {
            // The NAME section of a page has one line.
            let summary = args::ABOUT.lines().next();
            let command = Cli::command().about(summary.unwrap_or_default()).long_about(args::ABOUT);
            std::fs::create_dir_all(&dir)
                .and_then(|()| clap_mangen::generate_to(command, &dir))
                .map_err(|error| format!("cannot write to {}: {error}", dir.display()))?;
        }
        Command::ConfigurationPage => {
            print::print(|out| out.write_all(config_reference::configuration().as_bytes()))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{env, fs, os::unix::process::ExitStatusExt as _, process};

    #[test]
    fn a_log_directive_for_the_node_covers_the_crates_that_have_none() {
        let has = |directives: &str, wanted: &str| {
            let filter = log_filter(directives).unwrap().to_string().to_lowercase();
            filter.split(',').any(|it| it == wanted)
        };
        for name in DAEMON_CRATES.into_iter().chain(["node"]) {
            assert!(has("info,holdfast_node=debug", &format!("holdfast_{name}=debug")));
            assert!(has("holdfast_node=off", &format!("holdfast_{name}=off")));
        }
        for both in
            ["holdfast_health=warn,holdfast_node=off", "holdfast_node=off,holdfast_health=warn"]
        {
            assert!(has(both, "holdfast_health=warn") && !has(both, "holdfast_health=off"));
            assert!(has(both, "holdfast_volumes=off"));
        }
        assert!(has("holdfast_node::backups=debug", "holdfast_protect::backups=debug"));
        assert!(log_filter("holdfast_node=loud").is_none());
    }

    #[test]
    fn a_panic_message_outlives_a_stalled_log_reader() {
        const CHILD: &str = "PANIC_INTO";
        if let Some(dir) = env::var_os(CHILD) {
            holdfast_io::limits::forbid_core_files().unwrap();
            panics_end_the_process();
            output::start().unwrap();
            output::rescue_into(dir.as_ref());
            // This fills both the pipe and the queue.
            output::write(Importance::Ordinary, vec![b'\n'; 17 << 20]);
            panic!("the last words");
        }
        let dir = tempfile::tempdir().unwrap();
        let (_unread, pipe) = std::io::pipe().unwrap();
        let mut child = process::Command::new(env::current_exe().unwrap());
        child.arg("a_panic_message_outlives_a_stalled_log_reader").env(CHILD, dir.path());
        let status = child.stderr(pipe).status().unwrap();
        assert_eq!(status.signal(), Some(rustix::process::Signal::ABORT.as_raw()));
        let saved = fs::read_to_string(dir.path().join("unwritten.log")).unwrap();
        assert!(saved.contains("the last words"), "{saved}");
    }
}
