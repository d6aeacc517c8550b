//! A MariaDB server that writes pages all the time and has no doublewrite buffer, with its checks.

use crate::device::{
    client::{Database, Process, as_user},
    kinds::MARIADB,
    until,
};
use holdfast_tests::{command, tools};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Stdio,
};

/// The table has eight rows in a page, and is about three times as large as the buffer pool.
const ROWS: u64 = 12_000;
/// Each transaction increments this many rows, and the total.
const ROWS_CHANGED: u64 = 100;
/// More transactions than a server commits between two cuts.
const TRANSACTIONS: u64 = 20_000;
/// The manual's settings, and a small buffer pool that is flushed eagerly.
const SETTINGS: [&str; 7] = [
    "--innodb-doublewrite=0",
    "--innodb-flush-method=O_DIRECT",
    "--innodb-buffer-pool-size=8M",
    "--innodb-max-dirty-pages-pct=0.1",
    "--innodb-max-dirty-pages-pct-lwm=0.1",
    "--innodb-io-capacity=20000",
    "--innodb-buffer-pool-load-at-startup=0",
];
/// The files that hold pages.
const FILES: [&str; 3] = ["ibdata1", "mysql/pages.ibd", "mysql/total.ibd"];
/// The unused doublewrite buffer in the first file. It holds copies of other pages from the creation of
/// the database, which `innochecksum` takes for damage.
const DOUBLEWRITE_PAGES: std::ops::Range<u64> = 64..192;

pub(super) struct Server {
    dir: PathBuf,
    /// The server's log and the client's output, which lie outside the volume.
    log: PathBuf,
    answers: PathBuf,
    script: PathBuf,
    /// The total before the load started.
    total: u64,
    server: Option<Process>,
    load: Option<Process>,
}

fn query(dir: &Path, statements: &str) -> Result<String, String> {
    tools::succeed((MARIADB.client)(dir).args(["-e", statements])).map_err(|it| it.to_string())
}

/// Creates the database and the script of the load in `dir`, and returns the database's directory.
pub(super) fn make_template(dir: &Path) -> PathBuf {
    let mut database = Database::make(&MARIADB, dir);
    database.start();
    let tables = format!(
        "create table pages (id int primary key, n int, filler varchar(2000)) engine=innodb; \
         insert into pages select seq, 0, repeat('x', 1800) from seq_1_to_{ROWS}; \
         create table total (n int) engine=innodb; insert into total values (0); shutdown"
    );
    query(&database.dir, &tables).unwrap();
    let has_pid_file = || {
        let mut files = fs::read_dir(database.dir.join("data")).unwrap().flatten();
        files.any(|it| it.path().extension().is_some_and(|it| it == "pid"))
    };
    until("the shutdown", || !has_pid_file());
    let transaction = |number: u64| {
        let first = 1 + number * 7919 % (ROWS - ROWS_CHANGED);
        format!(
            "begin; update pages set n = n + 1 where id >= {first} and id < {first} + {ROWS_CHANGED}; \
             update total set n = n + 1; commit; select 1;\n"
        )
    };
    let script: String = (0..TRANSACTIONS).map(transaction).collect();
    fs::write(database.dir.with_extension("sql"), script).unwrap();
    database.dir.clone()
}

impl Server {
    /// Replaces the database on `mount` with a copy of `template`, and starts its server.
    pub(super) fn from_template(template: &Path, mount: &Path) -> Self {
        let dir = mount.join(MARIADB.name);
        tools::succeed(&mut command!("rm", "-rf", &dir)).unwrap();
        // Freed space can be allocated only after the journal has committed.
        tools::succeed(&mut command!("sync", "--file-system", mount)).unwrap();
        tools::succeed(&mut command!("cp", "-a", "--sparse=never", template, &dir)).unwrap();
        tools::succeed(&mut command!("sync", "--file-system", mount)).unwrap();
        let [log, answers] = ["log", "answers"].map(|it| mount.with_extension(it));
        fs::write(&answers, "").unwrap();
        let script = template.with_extension("sql");
        let mut server = Self { dir, log, answers, script, total: 0, server: None, load: None };
        server.recover().unwrap();
        server
    }

    pub(super) fn start_load(&mut self) {
        let mut client = (MARIADB.client)(&self.dir);
        client.stdin(File::open(&self.script).unwrap()).stderr(Stdio::null());
        client.stdout(File::create(&self.answers).unwrap());
        self.load = Some(Process(client.spawn().unwrap()));
    }

    /// Returns the number of transactions of the latest load that were acknowledged.
    pub(super) fn committed(&mut self) -> u64 {
        let has_ended = self.load.as_mut().is_some_and(|it| it.0.try_wait().unwrap().is_some());
        assert!(!has_ended, "the load has ended: {}", fs::read_to_string(&self.log).unwrap());
        fs::read_to_string(&self.answers).unwrap().lines().count() as u64
    }

    pub(super) fn kill(&mut self) {
        (self.load, self.server) = (None, None);
    }

    /// Lists the pages that fail their checksum, with their files. The server must not be running.
    pub(super) fn torn_pages(&self) -> Vec<(&'static str, u64)> {
        let mut torn = Vec::new();
        for file in FILES {
            let path = self.dir.join("data").join(file);
            let mut check = command!("innochecksum", "--allow-mismatches=1000000", path);
            let checked = tools::run(&mut check).unwrap();
            let number =
                |line: &str| line.strip_prefix("Fail: page::")?.split(' ').next()?.parse().ok();
            let invalid: Vec<u64> = checked.err.lines().filter_map(number).collect();
            assert!(checked.code == 0 || !invalid.is_empty(), "{checked:?}");
            torn.extend(invalid.into_iter().map(|page| (file, page)));
        }
        torn.retain(|(file, page)| *file != FILES[0] || !DOUBLEWRITE_PAGES.contains(page));
        torn
    }

    /// Starts the server, checks its tables, and returns the number of transactions that they hold.
    /// Every acknowledged transaction must be there in full, and at most one more.
    pub(super) fn recover(&mut self) -> Result<u64, String> {
        let acknowledged = self.total + self.committed();
        let mut serve = (MARIADB.serve)(&self.dir).unwrap();
        serve.args(SETTINGS);
        let log = File::create(&self.log).unwrap();
        let mut serve = as_user(MARIADB.user, serve);
        serve.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        let server = self.server.insert(Process(serve.spawn().unwrap()));
        until("an answer or an exit", || {
            server.0.try_wait().unwrap().is_some() || query(&self.dir, "select 0").is_ok()
        });
        let checks = "select @@innodb_doublewrite; check table pages, total; \
                      select n from total; select count(*), sum(n) from pages";
        let found = query(&self.dir, checks).unwrap_or_else(|why| why);
        let expected = |total: u64| {
            let tables = "mysql.pages\tcheck\tstatus\tOK\nmysql.total\tcheck\tstatus\tOK";
            format!("0\n{tables}\n{total}\n{ROWS}\t{}\n", total * ROWS_CHANGED)
        };
        // Newer releases print the setting as a word.
        let found = found.replacen("OFF\n", "0\n", 1);
        let total = [acknowledged, acknowledged + 1].into_iter().find(|it| found == expected(*it));
        self.total = total.ok_or_else(|| {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            format!("{acknowledged} transactions were acknowledged, but it has:\n{found}\n{log}")
        })?;
        Ok(self.total)
    }
}
