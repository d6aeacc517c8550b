//! `holdfast top` in a real terminal, and what it costs the nodes.

use holdfast_testkit::Wait;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::{command, daemon, tools};
use rustix::process::{Pid, Signal};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

/// Runs `top`, and then reports whether the terminal's settings were restored.
const SCRIPT: &str = r#"before=$(stty -g)
sh -c 'echo $$ >"$0"; exec "$@"' "$@"
code=$?
[ "$before" = "$(stty -g)" ] && echo "exit code $code, settings restored"
exec cat"#;

/// `holdfast top` in a tmux server of its own.
struct Top {
    dir: tempfile::TempDir,
}

impl Top {
    fn open(data_dir: &Path) -> Self {
        let top = Self { dir: tempfile::tempdir().unwrap() };
        let (pid_file, binary) = (top.dir.path().join("pid"), daemon::binary().unwrap());
        let [pid_file, binary, data_dir] =
            [&pid_file, binary, data_dir].map(|it| it.to_str().unwrap());
        let session = ["new-session", "-d", "-x", "140", "-y", "30", "sh", "-c", SCRIPT, "sh"];
        top.tmux(&[&session[..], &[pid_file, binary, "top", "--data-dir", data_dir]].concat());
        top.wait_for("holdfast top on node1");
        top
    }

    fn tmux(&self, args: &[&str]) -> String {
        let mut tmux =
            command!("tmux", "-u", "-f", "/dev/null", "-S", self.dir.path().join("tmux"));
        tools::succeed(tmux.args(args)).unwrap()
    }

    fn screen(&self) -> String {
        self.tmux(&["capture-pane", "-p"])
    }

    fn wait_until(&self, what: &str, done: impl Fn(&str) -> bool) {
        Wait::new(Duration::from_secs(30), 100)
            .until_or(|| done(&self.screen()), || format!("waited for {what}:\n{}", self.screen()));
    }

    fn wait_for(&self, text: &str) {
        self.wait_until(text, |screen| screen.contains(text));
    }

    fn assert_restored(&self, code: i32) {
        self.wait_for(&format!("exit code {code}, settings restored"));
        assert_eq!(self.tmux(&["display", "-p", "#{alternate_on} #{cursor_flag}"]).trim(), "0 1");
    }
}

impl Drop for Top {
    fn drop(&mut self) {
        let _ =
            tools::run(&mut command!("tmux", "-S", self.dir.path().join("tmux"), "kill-server"));
    }
}

/// Sends a request to the API socket of a node, and returns the response's JSON.
pub(crate) fn api(data_dir: &Path, method: &str, path: &str, body: &str) -> Value {
    let mut socket = UnixStream::connect(data_dir.join("api.sock")).unwrap();
    let head = format!("host: localhost\r\nconnection: close\r\ncontent-length: {}", body.len());
    write!(socket, "{method} {path} HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    if response.starts_with("HTTP/1.1 504") {
        // Status 504 asks for a retry, which happens when a slow machine creates many volumes.
        return api(data_dir, method, path, body);
    }
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    let body = response.split_once("\r\n\r\n").unwrap().1;
    serde_json::from_str(body).unwrap_or_else(|_| body.into())
}

#[test]
fn top_shows_load_obeys_keys_survives_dead_nodes_and_restores_the_terminal() {
    let cluster = Cluster::temporary(Setup::three());
    // Nodes refuse control characters in names and paths, so a unit test covers those.
    cluster.exchange_disk(1, cluster.root().join("ディスク"));
    cluster.bootstrap(|index| cluster.start(index)).unwrap();
    cluster.create_volume(&["--size", "64MiB"]).unwrap();
    cluster.run_at(0, "volume create archive --size 1GiB");
    let top = Top::open(cluster.dir(0));
    top.wait_for("ディスク");

    let uri = format!("--uri={}", cluster.unix(0, "demo"));
    let mut fio = command!("fio", "--name=load", "--thread", "--ioengine=nbd", uri, "--rw=write");
    fio.args(["--rate_iops=100", "--time_based", "--runtime=120", "--output=/dev/null"]);
    let mut fio = fio.spawn().unwrap();
    let is_first =
        |screen: &str, name| screen.lines().nth(4).is_some_and(|it| it.starts_with(name));
    top.wait_until("demo first", |it| it.contains("2 volumes, 1 active") && is_first(it, "demo"));
    // A volume is already active while its first write is in flight, and has no rates until that ends.
    let mut activity = Value::Null;
    Wait::new(Duration::from_secs(30), 100).until("a completed write", || {
        activity = api(cluster.dir(1), "GET", "/v1/activity?volume=demo", "");
        activity["volumes"][0]["io"]["write_iops"].as_f64() > Some(0.0)
    });
    let io = &activity["volumes"][0]["io"];
    let [bytes, iops] = ["write_bytes_per_s", "write_iops"].map(|it| io[it].as_f64().unwrap());
    // The API rounds the rate of requests to a tenth.
    assert!((bytes / 4096.0 - iops).abs() < 0.1 && io["read_iops"] == 0.0, "{activity:#}");
    top.tmux(&["send-keys", "r"]);
    top.wait_until("archive first", |screen| is_first(screen, "archive"));
    fio.kill().unwrap();
    fio.wait().unwrap();
    top.wait_for("2 volumes, 0 active");
    top.tmux(&["resize-window", "-x", "50", "-y", "10"]);
    top.wait_until("one narrow table", |it| it.contains("IOPS▲") && !it.contains("Nodes"));
    top.tmux(&["send-keys", "Tab"]);
    top.wait_for("Nodes");
    top.tmux(&["resize-window", "-x", "140", "-y", "30"]);

    cluster.kill(2).unwrap();
    top.wait_for("NOT HEALTHY: 1 node offline, 2 volumes degraded");
    let summary = api(cluster.dir(0), "GET", "/v1/health", "");
    for unhealthy in summary["unhealthy"].as_array().unwrap() {
        let shown = cluster.json(0, &["volume", "show", unhealthy["name"].as_str().unwrap()]);
        assert_eq!(unhealthy["health"], shown.unwrap()["health"]);
    }
    top.tmux(&["send-keys", "c"]);
    top.wait_for("Node node3 is down");
    top.tmux(&["send-keys", "Escape"]);
    cluster.kill(0).unwrap();
    top.wait_for("NOT CONNECTED");
    cluster.start(0).unwrap();
    top.wait_for("holdfast top on node1");
    top.tmux(&["send-keys", "q"]);
    top.assert_restored(0);

    for signal in [Signal::TERM, Signal::HUP, Signal::QUIT] {
        let top = Top::open(cluster.dir(0));
        let pid = std::fs::read_to_string(top.dir.path().join("pid")).unwrap();
        let pid = Pid::from_raw(pid.trim().parse().unwrap()).unwrap();
        rustix::process::kill_process(pid, signal).unwrap();
        top.assert_restored(1);
    }
}

/// The percentage of a core that each node's process uses in the next 20 seconds.
fn cpu_percent(cluster: &Cluster) -> Vec<f64> {
    let seconds = |pid: &u32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        // proc_pid_stat(5): utime and stime are the 12th and 13th fields after the name.
        let fields = stat.rsplit(')').next().unwrap().split_whitespace().skip(11).take(2);
        let ticks: f64 = fields.map(|field| field.parse::<f64>().unwrap()).sum();
        ticks / rustix::param::clock_ticks_per_second() as f64
    };
    let (pids, start) = (cluster.pids().unwrap(), Instant::now());
    let before: Vec<f64> = pids.iter().map(seconds).collect();
    std::thread::sleep(Duration::from_secs(20));
    let used = pids.iter().zip(before).map(|(pid, before)| seconds(pid) - before);
    used.map(|used| used * 100.0 / start.elapsed().as_secs_f64()).collect()
}

/// `TOP_VOLUMES` is the number of idle, attached volumes.
#[test]
#[ignore = "takes minutes; measures the CPU cost of top"]
fn cost_of_an_open_top() {
    const CREATORS: usize = 16;
    let count: usize = std::env::var("TOP_VOLUMES").map_or(1000, |text| text.parse().unwrap());
    let cluster = Cluster::temporary(Setup::three());
    cluster.bootstrap(|index| cluster.start(index)).unwrap();
    let create = |number: usize| {
        let (name, node) = (format!("v{number}"), number % cluster.len());
        let volume = json!({ "name": name, "size_bytes": 1 << 20 }).to_string();
        api(cluster.dir(node), "POST", "/v1/volumes", &volume);
        api(cluster.dir(node), "POST", &format!("/v1/volumes/{name}/attach"), "");
    };
    std::thread::scope(|scope| {
        for first in 0..CREATORS {
            scope.spawn(move || (first..count).step_by(CREATORS).for_each(create));
        }
    });
    let healthy = || api(cluster.dir(0), "GET", "/v1/health", "")["volumes"]["healthy"] == count;
    Wait::new(Duration::from_secs(120), 1000).until("healthy volumes", healthy);
    // Lets the nodes write their labels and checkpoints.
    std::thread::sleep(Duration::from_secs(20));
    let before = cpu_percent(&cluster);
    let top = Top::open(cluster.dir(0));
    let with_top = cpu_percent(&cluster);
    top.wait_for(&format!("{count} volumes, 0 active"));
    drop(top);
    let after = cpu_percent(&cluster);
    println!("% of a core with {count} idle volumes; top is connected to node1");
    for at in 0..cluster.len() {
        let (name, cost) = (cluster.name(at), with_top[at] - (before[at] + after[at]) / 2.0);
        println!(
            "{name}: {:.2} before, {:.2} with top, {:.2} after; top costs {cost:.2}",
            before[at], with_top[at], after[at]
        );
    }
}
