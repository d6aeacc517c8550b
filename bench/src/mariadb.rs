//! MariaDB under sysbench's transactions, which only write.

use crate::sampling::wait;
use holdfast_tests::device::Process;
use holdfast_tests::{Error, Result, command, tools};
use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// A running server with sysbench's table. Dropping it kills the server.
pub(crate) struct MariaDb {
    rows: u32,
    server: Process,
    /// Holds the server's log and its socket, whose path must be short.
    run: TempDir,
}

impl MariaDb {
    /// Creates a database in `dir`, and starts a server that otherwise has its default settings.
    pub(crate) fn start(dir: &Path, rows: u32, has_doublewrite: bool) -> Result<Self> {
        let common = ["--no-defaults", "--user=root", &format!("--datadir={}", dir.display())];
        let mut install = command!("mariadb-install-db");
        tools::succeed(install.args(common).arg("--auth-root-authentication-method=normal"))?;
        let run = tempfile::tempdir().map_err(Error::io("create a directory"))?;
        let log = run.path().join("log");
        let mut serve = command!("setpriv", "--pdeathsig=KILL", "mariadbd");
        serve.args(common).args(["--skip-networking", "--innodb-flush-method=O_DIRECT"]);
        serve.arg(format!("--innodb-doublewrite={}", u8::from(has_doublewrite)));
        serve.arg("--socket").arg(run.path().join("socket")).stdin(Stdio::null());
        let server = File::create(&log).and_then(|log| serve.stderr(log).spawn());
        let server = Process(server.map_err(Error::io("start MariaDB"))?);
        let mut this = Self { rows, server, run };
        wait("MariaDB", || {
            if this.server.0.try_wait().map_err(Error::io("wait for MariaDB"))?.is_some() {
                let log = std::fs::read_to_string(&log).unwrap_or_default();
                return Err(Error::Tool(format!("MariaDB has exited:\n{log}")));
            }
            let mut ping = command!("mariadb-admin", "--no-defaults", "--user=root", "ping", "-S");
            Ok(tools::run(ping.arg(this.run.path().join("socket")))?.code == 0)
        })?;
        tools::succeed(this.command().arg("prepare")).map(|_| this)
    }

    fn command(&self) -> Command {
        let mut sysbench = command!("sysbench", "oltp_write_only", "--rand-type=uniform");
        sysbench.args(["--db-driver=mysql", "--mysql-user=root", "--mysql-db=test"]);
        sysbench.arg(format!("--mysql-socket={}/socket", self.run.path().display()));
        sysbench.arg(format!("--table-size={}", self.rows));
        sysbench
    }

    /// Runs sysbench for `length`, and returns the transactions per second.
    pub(crate) fn sysbench(&self, clients: u32, length: Duration) -> Result<f64> {
        let load = [format!("--threads={clients}"), format!("--time={}", length.as_secs().max(1))];
        let report = tools::succeed(self.command().args(load).arg("run"))?;
        transactions_per_s(&report)
            .ok_or_else(|| Error::Tool(format!("sysbench reported no rate:\n{report}")))
    }
}

fn transactions_per_s(report: &str) -> Option<f64> {
    let line = report.lines().find_map(|line| line.trim().strip_prefix("transactions:"))?;
    line.split_once('(')?.1.split(' ').next()?.parse().ok()
}
