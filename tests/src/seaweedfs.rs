//! A real S3 server on loopback: SeaweedFS, which `tests/setup` installs from conda-forge.

use crate::daemon::Daemon;
use crate::{Error, Result, command, tools};
use serde_json::json;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The id of the server's only access key.
pub const ACCESS_KEY_ID: &str = "holdfast-test";
/// The secret of that key.
pub const SECRET_ACCESS_KEY: &str = "secret-of-the-store-that-nobody-may-see";

const START_MAX: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

/// The path of `weed` or `rclone`: in `$HOLDFAST_S3_TOOLS`, or else where `tests/setup` puts it.
///
/// # Errors
/// It is not installed.
pub fn program(name: &str) -> Result<PathBuf> {
    let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let prefix = variable("HOLDFAST_S3_TOOLS").or_else(|| Some(cache?.join("holdfast-s3")));
    let path = prefix.map(|prefix| prefix.join("bin").join(name)).filter(|path| path.exists());
    path.ok_or_else(|| Error::Tool(format!("{name} is not installed; run tests/setup")))
}

/// A running server. It is killed when this is dropped.
#[derive(Debug)]
pub struct SeaweedFs {
    daemon: Daemon,
    /// The Unix sockets that the server creates outside its directory and does not remove.
    sockets: Vec<PathBuf>,
    /// The S3 address, `http://127.0.0.1:PORT`.
    pub endpoint: String,
}

impl SeaweedFs {
    /// Starts a server that keeps its data in `dir`, and waits until it can store objects in `bucket`.
    ///
    /// # Errors
    /// It is not installed, or does not start.
    pub fn start(dir: &Path, bucket: &str) -> Result<SeaweedFs> {
        let identity = json!({
            "name": "test",
            "credentials": [{ "accessKey": ACCESS_KEY_ID, "secretKey": SECRET_ACCESS_KEY }],
            "actions": ["Admin", "Read", "Write", "List"],
        });
        std::fs::create_dir_all(dir).map_err(Error::io("create the store's directory"))?;
        std::fs::write(dir.join("s3.json"), json!({ "identities": [identity] }).to_string())
            .map_err(Error::io("write the store's configuration"))?;
        let mut weed = command!(program("weed")?, "server", "-dir=.", "-s3", "-s3.config=s3.json");
        weed.args(["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]);
        weed.args(["-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=f.sock"]);
        weed.args(["-volume.max=200", "-master.volumeSizeLimitMB=1024", "-volume.minFreeSpace=0"]);
        weed.current_dir(dir).env("TMPDIR", dir);
        let (mut reserved, mut sockets, mut endpoint) = (Vec::new(), Vec::new(), String::new());
        let mut free_port = || {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let port = listener.local_addr().map(|address| address.port());
            reserved.push(listener);
            port
        };
        for part in ["master", "volume", "filer", "s3"] {
            let http = free_port().map_err(Error::io("find a port"))?;
            let grpc = free_port().map_err(Error::io("find a port"))?;
            weed.args([format!("-{part}.port={http}"), format!("-{part}.port.grpc={grpc}")]);
            sockets.push(format!("/tmp/seaweedfs-{part}-grpc-{grpc}.sock").into());
            endpoint = format!("http://127.0.0.1:{http}");
        }
        drop(reserved);
        let mut server = SeaweedFs { daemon: Daemon::spawn_command(weed)?, sockets, endpoint };
        let (deadline, probe) = (Instant::now() + START_MAX, format!("{bucket}/ready"));
        loop {
            // Errors are ignored, because an earlier attempt may have created the bucket.
            let _ = server.request("PUT", bucket, &[], "");
            match server.request("PUT", &probe, &[], "ready") {
                Ok(_) => return server.request("DELETE", &probe, &[], "").map(|_| server),
                Err(error) if server.daemon.has_ended()? || Instant::now() > deadline => {
                    return Err(Error::Server(format!("{error}\n{}", server.daemon.log())));
                }
                Err(_) => std::thread::sleep(POLL),
            }
        }
    }

    /// The variables with which `holdfast` and `rclone --s3-env-auth` authenticate.
    #[must_use]
    pub fn credentials() -> [(&'static str, &'static str); 2] {
        [("AWS_ACCESS_KEY_ID", ACCESS_KEY_ID), ("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY)]
    }

    /// Creates a versioned bucket in which no version of an object can be deleted for a day.
    ///
    /// # Errors
    /// The server refuses.
    pub fn create_locked_bucket(&self, bucket: &str) -> Result<()> {
        let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
                    <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention>\
                    </Rule></ObjectLockConfiguration>";
        self.request("PUT", bucket, &["x-amz-bucket-object-lock-enabled: true"], "")?;
        self.request("PUT", &format!("{bucket}?object-lock="), &[], rule).map(drop)
    }

    /// Sends a signed request for `BUCKET[/KEY][?QUERY]`, and returns the response's body.
    ///
    /// # Errors
    /// The status is not a success.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &str,
    ) -> Result<String> {
        let mut curl = command!("curl", "-sS", "--fail-with-body", "--noproxy", "*", "-X", method);
        curl.args(["--max-time", "60", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user"]);
        curl.arg(format!("{ACCESS_KEY_ID}:{SECRET_ACCESS_KEY}"));
        for header in headers.iter().chain(&["x-amz-content-sha256: UNSIGNED-PAYLOAD"]) {
            curl.args(["-H", header]);
        }
        if !body.is_empty() {
            curl.args(["-H", "content-type: application/xml", "--data-raw", body]);
        }
        tools::succeed(curl.arg(format!("{}/{path}", self.endpoint)))
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        self.sockets.iter().for_each(|socket| drop(std::fs::remove_file(socket)));
    }
}
