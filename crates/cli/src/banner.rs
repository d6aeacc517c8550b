//! The quick start's banner: instructions for a new user, and a readiness line for programs.

use crate::{layout::Layout, shell};
use holdfast_api::types::{NvmePath, NvmeSubsystem};
use holdfast_io::{
    net::Address,
    waits::{self, Dependency},
};
use holdfast_node::uri;
use holdfast_types::size;
use std::{io::Write, net::SocketAddr, path::Path, time::Duration};

/// The longest wait for the reader of a message, during which the node can neither start nor stop.
const PRINT_MAX: Duration = Duration::from_secs(1);

/// Prints `text` now, or when a stalled reader resumes. Each message needs a `name` of its own.
pub(crate) fn print_soon(name: &str, text: String) {
    let print = move || {
        let mut out = std::io::stdout().lock();
        out.write_all(text.as_bytes()).and_then(|()| out.flush())
    };
    // A closed or blocked standard output is not an error.
    let name = format!("standard output ({name})");
    let _ = waits::bounded(Dependency::LogReader, name, PRINT_MAX, print);
}

/// Prints the first message, before any volume is served.
pub(crate) fn begin(nodes: u8, data_dir: &Path) {
    print_soon("first line", beginning(nodes, data_dir) + "\n");
}

fn beginning(nodes: u8, data_dir: &Path) -> String {
    let verb = match Layout::of(data_dir) {
        Layout::Blank => "creating",
        Layout::Node | Layout::Nodes(_) => "starting",
    };
    let what = if nodes == 1 { "a node".to_owned() } else { format!("{nodes} nodes") };
    format!("{verb} {what} in {} …", data_dir.display())
}

/// A volume that is served.
#[derive(Clone, Debug)]
pub(crate) struct ServedVolume<'a> {
    pub(crate) volume: &'a str,
    pub(crate) size_bytes: u64,
    pub(crate) logical_block_bytes: u32,
    /// Whether this run created the volume.
    pub(crate) created: bool,
    /// A description of where the data is stored.
    pub(crate) data_location: String,
    /// The TCP address of the NBD server, if it has one.
    pub(crate) tcp: Option<SocketAddr>,
    pub(crate) tls: uri::TlsPolicy,
    /// The volume's iSCSI URL, if it has one.
    pub(crate) iscsi: Option<String>,
    /// The volume's NVMe subsystem, if it is served over NVMe.
    pub(crate) nvme: Option<NvmeSubsystem>,
    /// The Unix socket of the NBD server.
    pub(crate) unix: &'a Path,
    /// The node's API, which also serves the web console.
    pub(crate) api: Option<SocketAddr>,
    /// Lines of advice, without line ends.
    pub(crate) further: Vec<String>,
}

impl ServedVolume<'_> {
    /// Prints the banner on standard output. Its last line is meant for programs.
    pub(crate) fn announce(&self) {
        print_soon("summary", holdfast_types::text::printable_lines(&self.text()).into_owned());
    }

    fn text(&self) -> String {
        let Self { volume, size_bytes, .. } = self;
        let unix = Address::Unix(self.unix.to_owned());
        let mut uris =
            Vec::from_iter(self.tcp.map(|it| self.tls.export(&Address::Tcp(it), volume)));
        uris.push(self.tls.export(&unix, volume));
        // The examples use an address that needs no certificate.
        let plain_tcp = self.tcp.filter(|it| !self.tls.nbd_needs_tls(&it.to_string()));
        // nbd-client(8) assumes a block size of 512 unless it is given another.
        let blocks = match self.logical_block_bytes {
            512 => String::new(),
            bytes => format!(" -b {bytes}"),
        };
        let attach = match plain_tcp {
            Some(address) => {
                let (ip, port) = (address.ip(), address.port());
                format!("nbd-client {ip} {port} /dev/nbd0 -N {volume}{blocks}")
            }
            None => {
                let socket = shell::word(&self.unix.to_string_lossy());
                format!("nbd-client -unix {socket} /dev/nbd0 -N {volume}{blocks}")
            }
        };
        let initiator = self.iscsi.as_deref().and_then(iscsiadm).unwrap_or_default();
        let nvme: String =
            self.nvme.iter().flat_map(nvme_connect).map(|line| format!("  {line}\n")).collect();
        let serving: Vec<&str> = uris.iter().chain(&self.iscsi).map(String::as_str).collect();
        // The URIs contain no quotes, so they need no escaping.
        let uri = self.tls.export(&plain_tcp.map_or(unix, Address::Tcp), volume);
        let further: String = self.further.iter().map(|line| format!("{line}\n")).collect();
        let build = match holdfast_node::IS_DEVELOPMENT_BUILD {
            true => "This is a development build. For benchmarks, use `cargo run --release`.\n",
            false => "",
        };
        let console = self.api.map(|api| self.tls.api_listener(&Address::Tcp(api)));
        let console = console.map(|url| format!("web console {url}/\n")).unwrap_or_default();
        format!(
            "\
volume {volume} ({size}) {verb} {location}
serving at  {serving}
{console}
  nbdinfo '{uri}'
  fio --name={volume} --ioengine=nbd --uri='{uri}' --rw=randwrite --bs=4k --iodepth=32 --size={size_bytes} --time_based --runtime=10
  qemu-img convert -p -n -O raw disk.img '{uri}'
  nbdcopy -p '{uri}' backup.img
  {attach}
{initiator}{nvme}
{build}{further}Ctrl-C stops Holdfast. The data is kept for the next start.
ready {ready_uris}
",
            size = size::show(*size_bytes),
            verb = if self.created { "created" } else { "opened" },
            location = self.data_location,
            // The last line lists only the NBD URIs, which programs expect there.
            serving = serving.join("\n            "),
            ready_uris = uris.join(" "),
        )
    }
}

/// Returns the `iscsiadm` commands that log in to the target of an iSCSI URL.
fn iscsiadm(url: &str) -> Option<String> {
    let (portal, target) = url.strip_prefix("iscsi://")?.split_once('/')?;
    let target = target.strip_suffix("/0")?;
    Some(format!(
        "  iscsiadm -m discovery -t sendtargets -p {portal} && iscsiadm -m node -T {target} -p {portal} --login\n"
    ))
}

/// Returns the commands with which Linux connects to a subsystem, one for each path.
pub(crate) fn nvme_connect(subsystem: &NvmeSubsystem) -> impl Iterator<Item = String> {
    subsystem.paths.iter().map(|NvmePath { host, port }| {
        let (host, nqn) = (shell::word(host), shell::word(&subsystem.nqn));
        format!("nvme connect -t tcp -a {host} -s {port} -n {nqn}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_is_for_programs() {
        let served = ServedVolume {
            volume: "demo",
            size_bytes: 1 << 30,
            logical_block_bytes: 512,
            created: true,
            data_location: "in ./holdfast-data".to_owned(),
            tcp: Some("127.0.0.1:10809".parse().unwrap()),
            tls: uri::TlsPolicy::default(),
            iscsi: None,
            nvme: None,
            unix: Path::new("./holdfast-data/nbd.sock"),
            api: Some("127.0.0.1:10829".parse().unwrap()),
            further: vec!["More.".to_owned()],
        };
        let text = served.text();
        assert_eq!(
            text.lines().last().unwrap(),
            "ready nbd://127.0.0.1:10809/demo nbd+unix:///demo?socket=./holdfast-data/nbd.sock"
        );
        assert!(text.contains("1GiB") && text.contains("\nMore.\nCtrl-C"), "{text}");
        assert_eq!(text.contains("development build"), holdfast_node::IS_DEVELOPMENT_BUILD);
        assert!(text.contains("\nweb console http://127.0.0.1:10829/\n"), "{text}");
        let iscsi = Some("iscsi://127.0.0.1:3260/iqn.x:demo/0".to_owned());
        let both = ServedVolume { iscsi, ..served.clone() }.text();
        assert!(
            both.contains("nbd.sock\n            iscsi://127.0.0.1:3260/iqn.x:demo/0\n"),
            "{both}"
        );
        assert_eq!(both.lines().last(), text.lines().last());
        assert!(both.contains("-T iqn.x:demo -p 127.0.0.1:3260 --login\n\n"), "{both}");
        let tls = uri::TlsPolicy { is_secure: true, nbd_plain: false };
        let secure = ServedVolume { tls, tcp: "10.0.0.1:7".parse().ok(), ..served.clone() }.text();
        for words in ["at  nbds://10.0.0.1:7/demo", "nbdinfo 'nbd+unix", "-unix", "console https"] {
            assert!(secure.contains(words), "{secure}");
        }
        let without_tcp = ServedVolume { tcp: None, ..served.clone() }.text();
        assert!(without_tcp.contains("nbd-client -unix ./holdfast-data/nbd.sock"), "{without_tcp}");
        assert!(!without_tcp.contains("nbd://") && !without_tcp.contains(" -b "), "{without_tcp}");
        let large = ServedVolume { tcp: None, logical_block_bytes: 4096, ..served }.text();
        assert!(large.contains("/dev/nbd0 -N demo -b 4096\n"), "{large}");
    }
}
