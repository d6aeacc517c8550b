//! A database server and a client of it that counts what was acknowledged.

use holdfast_testkit::Wait;
pub(crate) use holdfast_tests::device::Process;
use holdfast_tests::{processes, tools};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, PipeReader, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The timeout for a server or a client, which allows for a busy machine.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// How one kind of database is used.
pub(crate) struct Kind {
    /// The name of the database and of its directory.
    pub(crate) name: &'static str,
    /// The user that runs the server.
    pub(crate) user: Option<&'static str>,
    /// Returns the command that initialises a database in the directory.
    pub(crate) make: fn(&Path) -> Option<Command>,
    /// Returns the command that runs the server.
    pub(crate) serve: fn(&Path) -> Option<Command>,
    /// Returns a client that executes one statement for each line of standard input.
    pub(crate) client: fn(&Path) -> Command,
    /// A statement that prints 0 once the server is ready.
    pub(crate) zero: &'static str,
    /// The statement that creates the table of numbers, or empty if none is needed.
    pub(crate) table: &'static str,
    /// Returns a statement that stores a number and prints it.
    pub(crate) store: fn(u64) -> String,
    /// Statements that print the count of stored numbers, and then the last one.
    pub(crate) count: &'static str,
}

/// The progress of a client.
#[derive(Default)]
pub(crate) struct Progress {
    pub(crate) acknowledged: AtomicU64,
    /// The longest wait for an acknowledgement since this field was last reset.
    pub(crate) longest_ms: AtomicU64,
}

/// A database on a file system.
pub(crate) struct Database {
    pub(crate) kind: &'static Kind,
    pub(crate) dir: PathBuf,
    server: Option<Process>,
}

/// Wraps `command` so that it runs as `user`.
pub(crate) fn as_user(user: Option<&str>, command: Command) -> Command {
    let Some(user) = user else { return command };
    let mut other = Command::new("setpriv");
    other.args(["--reuid", user, "--regid", user, "--init-groups"]);
    other.arg(command.get_program()).args(command.get_args());
    other.current_dir("/");
    other
}

impl Database {
    /// Refers to an existing database on `mount`.
    pub(crate) fn existing(kind: &'static Kind, mount: &Path) -> Database {
        Database { kind, dir: mount.join(kind.name), server: None }
    }

    /// Creates a database on `mount`.
    pub(crate) fn make(kind: &'static Kind, mount: &Path) -> Database {
        let database = Database::existing(kind, mount);
        std::fs::create_dir(&database.dir).unwrap();
        if let Some(user) = kind.user {
            tools::succeed(Command::new("chown").arg(format!("{user}:")).arg(&database.dir))
                .unwrap();
        }
        if let Some(make) = (kind.make)(&database.dir) {
            tools::succeed(&mut as_user(kind.user, make)).unwrap();
        }
        database
    }

    /// Starts the server, and waits until it answers.
    pub(crate) fn start(&mut self) {
        if let Some(serve) = (self.kind.serve)(&self.dir) {
            let mut serve = as_user(self.kind.user, serve);
            let log = std::fs::File::create(self.dir.with_extension("log")).unwrap();
            serve.stdout(log.try_clone().unwrap()).stderr(log).stdin(Stdio::null());
            self.server = Some(Process(serve.spawn().unwrap()));
        }
        let answers = || tools::run(&mut self.one(self.kind.zero)).unwrap().out == "0\n";
        Wait::new(ANSWER_MAX, 100).until(&format!("an answer from {}", self.kind.name), answers);
    }

    /// Kills the server and its children, which lose their in-memory state.
    ///
    /// Each child of PostgreSQL has a process group of its own. A survivor would go on writing, and
    /// could wait forever for a lock of a sibling that has crashed, keeping the file system busy.
    pub(crate) fn kill(&mut self) {
        let Some(server) = self.server.take() else { return };
        // A stopped server neither starts nor reaps children. Dropping it kills it.
        let _ = kill_process(Pid::from_child(&server.0), Signal::STOP);
        for child in processes::children(server.0.id()).unwrap_or_default() {
            let _ = processes::kill(child.id);
        }
    }

    /// A client that ends after one statement.
    fn one(&self, statement: &str) -> Command {
        let client = (self.kind.client)(&self.dir);
        let mut command = Command::new("sh");
        let script = format!("echo '{statement}' | \"$@\"");
        command.args(["-c", &script, "sh"]).arg(client.get_program()).args(client.get_args());
        command
    }

    /// Stores numbers, one after the other, until told to stop.
    pub(crate) fn store(&self, stop: &AtomicBool, progress: &Progress) {
        let mut client = Client::new((self.kind.client)(&self.dir));
        if !self.kind.table.is_empty() {
            client.send_line(self.kind.table);
        }
        let mut count = 0;
        while !stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            client.send_line(&(self.kind.store)(count + 1));
            let answer = client.receive_line();
            assert_eq!(answer, (count + 1).to_string(), "{}", self.kind.name);
            count += 1;
            progress.longest_ms.fetch_max(began.elapsed().as_millis() as u64, Ordering::SeqCst);
            progress.acknowledged.store(count, Ordering::SeqCst);
        }
    }

    /// Returns how many numbers the database holds, and checks that they have no gap.
    pub(crate) fn count(&self) -> u64 {
        let mut client = Client::new((self.kind.client)(&self.dir));
        client.send_line(self.kind.count);
        let (count, last) = (client.receive_line(), client.receive_line());
        assert_eq!(count, last, "{}: the count differs from the last number", self.kind.name);
        count.parse().unwrap()
    }

    /// Asserts that the database has every acknowledged number and at most one more. Returns the
    /// count.
    pub(crate) fn check(&self, acknowledged: u64) -> u64 {
        let count = self.count();
        let name = self.kind.name;
        assert!(
            count == acknowledged || count == acknowledged + 1,
            "{name}: {acknowledged} were acknowledged, {count} are there"
        );
        count
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A client that is given statements and answers in lines.
struct Client {
    stdin: ChildStdin,
    stdout: BufReader<PipeReader>,
    _process: Process,
}

impl Client {
    fn new(command: Command) -> Client {
        // Without `stdbuf`, output to a pipe would be block-buffered.
        let mut lines = Command::new("stdbuf");
        lines.arg("-oL").arg(command.get_program()).args(command.get_args());
        // Errors go into the same pipe, because some clients print nothing else and then wait for
        // the next statement.
        let (stdout, answers) = std::io::pipe().unwrap();
        lines.stdin(Stdio::piped()).stderr(answers.try_clone().unwrap()).stdout(answers);
        let mut process = lines.spawn().unwrap();
        let stdin = process.stdin.take().unwrap();
        Client { stdin, stdout: BufReader::new(stdout), _process: Process(process) }
    }

    fn send_line(&mut self, statement: &str) {
        writeln!(self.stdin, "{statement}").unwrap();
    }

    fn receive_line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).unwrap();
        line.trim().to_owned()
    }
}
