//! A namespace that is in one situation, and the clients that run in it.

use super::{
    Dns, Identity, Outcome, Situation, Trusted,
    servers::{self, Arrival, Certificate},
};
use holdfast_testkit::Wait;
use holdfast_tests::{
    command, daemon::binary, device::Process, injectors::NameServer, netns::Network, tools,
};
use serde_json::json;
use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs::{self, File},
    process::Stdio,
    sync::mpsc::{self, Receiver},
    time::Duration,
};
use tempfile::TempDir;

/// The time for a client's outcome. A bucket's client waits 25 s for a silent host.
const OUTCOME_MAX: Duration = Duration::from_secs(90);
const PROXY_PORT: u16 = 3128;
const SERVFAIL: u8 = 2;

/// A client, and the port of its server in the namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    Peer = 7001,
    Command,
    Bucket,
    Vault,
    Kubernetes,
}

impl Client {
    const ALL: [Self; 5] = [Self::Peer, Self::Command, Self::Bucket, Self::Vault, Self::Kubernetes];

    pub(super) fn speaks_https(self) -> bool {
        !matches!(self, Self::Peer | Self::Command)
    }

    pub(super) fn follows_variables(self) -> bool {
        matches!(self, Self::Bucket | Self::Kubernetes)
    }

    /// Whether its process keeps trying.
    fn persists(self) -> bool {
        matches!(self, Self::Peer | Self::Kubernetes)
    }
}

pub(super) struct Machine {
    /// The processes by name. They end before their namespace and their directory.
    processes: RefCell<BTreeMap<String, Process>>,
    situation: Situation,
    dns: NameServer,
    arrivals: Receiver<Arrival>,
    network: Network,
    dir: TempDir,
}

impl Machine {
    pub(super) fn new(situation: Situation) -> Self {
        let (network, dir) = (Network::new(1).unwrap(), tempfile::tempdir().unwrap());
        let dns = NameServer::start_in(&network, 1, 0, "127.0.0.53").unwrap();
        let certificate = situation.certificate.unwrap_or(Certificate::Issued);
        let demands_identity = matches!(situation.identity, Identity::Old | Identity::Plugin);
        let tls = servers::issue(dir.path(), certificate, demands_identity);
        let (tls, (sender, arrivals)) = (situation.certificate.map(|_| tls), mpsc::channel());
        let listen = |port: u16| network.listen(0, &format!("[::]:{port}")).unwrap();
        for client in Client::ALL.into_iter().filter(|_| situation.is_listening) {
            let tls = tls.clone().filter(|_| client.speaks_https());
            servers::serve(listen(client as u16), tls, sender.clone());
        }
        if let Some(kind) = situation.proxy {
            servers::serve_proxy(listen(PROXY_PORT), kind, tls, sender);
        }
        if let Some(packets) = situation.dropped {
            let rule = format!("add rule inet cut in {packets} tcp dport 7001-7005 drop");
            tools::succeed(network.command(0, "nft").arg(rule)).unwrap();
        }
        let machine =
            Self { processes: RefCell::default(), situation, dns, arrivals, network, dir };
        machine.configure();
        machine.dns.set_down(situation.dns == Dns::Silent);
        if situation.dns == Dns::Failing {
            machine.fail_dns();
        }
        machine.start_nodes();
        machine
    }

    pub(super) fn fail_dns(&self) {
        self.dns.set_response_code(SERVFAIL);
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.path().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    /// The file that the clients' own settings name.
    fn named_authority(&self) -> Option<&'static str> {
        match self.situation.trusted {
            Trusted::Authority => Some("authority.pem"),
            Trusted::Itself => Some("server.pem"),
            Trusted::Stranger => Some("stranger.pem"),
            Trusted::System => None,
        }
    }

    fn url(&self, client: Client) -> String {
        let (host, port) = (self.situation.host, client as u16);
        match (self.situation.certificate, client) {
            (Some(_), _) => format!("https://{host}:{port}"),
            // Keys may travel in the clear only over loopback.
            (None, Client::Vault) => format!("http://127.0.0.2:{port}"),
            (None, _) => format!("http://{host}:{port}"),
        }
    }

    fn configure(&self) {
        let Situation { hosts_file, sources, .. } = self.situation;
        self.write("hosts", &format!("127.0.0.1 localhost\n{hosts_file}\n"));
        self.write("nsswitch.conf", &format!("hosts: {sources}\n"));
        self.write("resolv.conf", "nameserver 127.0.0.53\n");
        self.write(
            "key",
            &tools::succeed(&mut command!("openssl", "rand", "-base64", "32")).unwrap(),
        );
        let system = match self.situation.trusted {
            Trusted::System => self.read("authority.pem") + &self.read("server.pem"),
            _ => self.read("stranger.pem"),
        };
        self.write("system.pem", &system);
        if sources.contains("table") {
            self.write("table.c", include_str!("table.c"));
            let mut cc = command!("cc", "-shared", "-fPIC", "-o", "libnss_table.so.2", "table.c");
            tools::succeed(cc.current_dir(&self.dir)).unwrap();
        }
        let user = match self.situation.identity {
            Identity::Token => json!({ "token": "t" }),
            Identity::TokenFile => {
                self.write("token", "t\n");
                json!({ "tokenFile": "token" })
            }
            Identity::Old => {
                servers::issue_old_identity(self.dir.path());
                json!({ "client-certificate": "old.pem", "client-key": "old.key" })
            }
            Identity::Plugin => {
                self.write("plugin.json", &servers::plugin_output());
                let version = "client.authentication.k8s.io/v1";
                json!({ "exec": { "apiVersion": version, "command": "cat", "args": ["plugin.json"] } })
            }
        };
        let server = self.url(Client::Kubernetes);
        let cluster = json!({ "server": server, "certificate-authority": self.named_authority() });
        let kubeconfig = json!({
            "current-context": "it",
            "contexts": [{ "name": "it", "context": { "cluster": "it", "user": "it" } }],
            "clusters": [{ "name": "it", "cluster": cluster }],
            "users": [{ "name": "it", "user": user }],
        });
        self.write("kubeconfig", &kubeconfig.to_string());
    }

    /// Starts `holdfast LINE` with the machine's files and variables, and its output in `NAME.log`.
    fn spawn(&self, name: &str, line: &str) {
        let script = "echo own >/proc/sys/kernel/hostname; for file in hosts nsswitch.conf resolv.conf; do \
                      mount --bind $file /etc/$file; done; exec \"$@\"";
        let mut command = self.network.command(0, "unshare");
        command.args(["--mount", "--uts", "sh", "-ec", script, "sh"]).arg(binary().unwrap());
        command.args(line.split_whitespace()).current_dir(&self.dir).env_clear();
        command.env("PATH", std::env::var_os("PATH").unwrap());
        command.env("LD_LIBRARY_PATH", self.dir.path());
        command.env("KUBECONFIG", self.dir.path().join("kubeconfig"));
        command.envs(self.named_authority().map(|file| ("VAULT_CACERT", file)));
        command.envs([
            ("SSL_CERT_FILE", "system.pem"),
            ("VAULT_TOKEN", "t"),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
        ]);
        for (name, value) in self.situation.variables {
            command.env(name, value.replace("PROXY", &format!("127.0.0.2:{PROXY_PORT}")));
        }
        let log = File::create(self.dir.path().join(format!("{name}.log"))).unwrap();
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.processes.borrow_mut().insert(name.to_owned(), Process(command.spawn().unwrap()));
    }

    /// Starts the nodes that reach the bucket and Vault. One node would ask Vault before the bucket.
    fn start_nodes(&self) {
        let key = format!("--wrapping-key vault:{}/v1/transit/keys/k", self.url(Client::Vault));
        self.spawn("plain", &format!("{} --listen 127.0.0.1:1000", node("plain")));
        self.spawn("keyed", &format!("{} --listen 127.0.0.1:1001 {key}", node("keyed")));
        for name in ["plain", "keyed"] {
            let has_disk = || {
                let mut list = command!(binary().unwrap(), "disk", "list", "-o", "json");
                let listed = tools::run(list.env("HOLDFAST_DATA_DIR", self.dir.path().join(name)));
                listed.unwrap().out.contains(name)
            };
            Wait::new(OUTCOME_MAX, 100).until_or(has_disk, || self.read(&format!("{name}.log")));
        }
    }

    /// Starts a node whose only seed is `name`, with its own port, and waits until it logs `words`.
    pub(super) fn seed_with(&self, name: &str, words: &str) {
        self.spawn(name, &format!("{} --listen 10.77.0.1:1003 --seed {name}:1003", node(name)));
        let log = || self.read(&format!("{name}.log"));
        Wait::new(OUTCOME_MAX, 100).until_or(|| log().contains(words), log);
        self.processes.borrow_mut().remove(name);
    }

    fn start(&self, client: Client) {
        let (name, url) = (format!("{client:?}"), self.url(client));
        let address = format!("{}:{}", self.situation.host, client as u16);
        let authority = self.named_authority().map(|it| format!("--ca-file {it}"));
        let line = match client {
            _ if client.persists() && self.processes.borrow().contains_key(&name) => return,
            Client::Peer => format!("{} --listen 10.77.0.1:1002 --seed {address}", node("peer")),
            Client::Command => format!("status --api {address}"),
            Client::Bucket => format!(
                "backup target add t s3://b --key-file key --endpoint {url} {} --data-dir plain",
                authority.unwrap_or_default()
            ),
            Client::Vault => "volume create v --size 4MiB --encrypted --data-dir keyed".to_owned(),
            Client::Kubernetes => {
                "kubernetes request-token --node n --join-token-file t --data-dir new".to_owned()
            }
        };
        self.spawn(&name, &line);
    }

    /// Starts each client that has an expectation, and waits until all have met it.
    pub(super) fn expect(&self, expected: &dyn Fn(Client) -> Option<Outcome>) {
        let rows: Vec<_> =
            Client::ALL.into_iter().filter_map(|it| Some((it, expected(it)?))).collect();
        self.arrivals.try_iter().for_each(drop);
        rows.iter().for_each(|row| self.start(row.0));
        let mut arrived: Vec<Arrival> = Vec::new();
        let output = |client: Client| self.read(&format!("{client:?}.log"));
        let outcome = Wait::new(OUTCOME_MAX, 100).retry(|| {
            arrived.extend(self.arrivals.try_iter());
            let is_met = |&(client, outcome): &(Client, Outcome)| {
                let own: Vec<_> = arrived.iter().filter(|it| it.port == client as u16).collect();
                // The first request of a running client may have begun in an earlier situation.
                let needed = if client.persists() { 2 } else { 1 };
                match outcome {
                    Outcome::Says(text) => own.is_empty() && output(client).contains(text),
                    _ => {
                        own.len() >= needed
                            && own.iter().all(|it| it.is_proxied == (outcome == Outcome::Proxied))
                    }
                }
            };
            let unmet: Vec<_> = rows.iter().filter(|it| !is_met(it)).collect();
            if unmet.is_empty() { Ok(()) } else { Err(unmet) }
        });
        let report = outcome.err().unwrap_or_default().into_iter().map(|(client, outcome)| {
            format!("{client:?} has missed {outcome:?}:\n{}\n", output(*client))
        });
        let report: String = report.collect();
        assert!(report.is_empty(), "{:?}\n{report}", self.situation);
        let all: String = Client::ALL.map(output).concat() + &self.read("plain.log");
        assert!(!all.contains("hush"), "a proxy's password was shown: {all}");
    }
}

fn node(name: &str) -> String {
    format!(
        "node --data-dir {name} --name {name} --nbd none --api none --poll-us 0 \
         --wal-segment-mib 4 --wal-segments 8"
    )
}
