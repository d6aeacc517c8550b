//! Configures and starts NFS-Ganesha.

use crate::{Error, Share, cannot};
use holdfast_io::netns::PrivateNetwork;
use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddrV4},
    path::Path,
    process::{Command, Stdio},
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, ChildStderr},
};
use tracing::Instrument as _;

const PROGRAM: &str = "ganesha.nfsd";
/// Where the server listens, in its own network namespace.
pub(crate) const ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 2049);
/// The clients' recovery records. Applications already expect `lost+found` in a volume's root.
const RECOVERY_DIR: &str = "lost+found/holdfast-nfs";
/// At each start, Ganesha complains about these services, which a share does not use. Log lines
/// that mention them are demoted to the debug level.
const LOG_NOISE: [&str; 7] =
    [":DBUS :", "RADOS", "krb5", "ccache", "keytab", "Cannot register NFS", ":LOG :"];

/// Checks that the server is installed, so that a machine without it never claims a volume.
pub(crate) fn check_installed() -> Result<(), Error> {
    let ran = holdfast_device::query(Command::new(PROGRAM).arg("-v"));
    ran.map(drop).map_err(|error| {
        Error::Refused(format!(
            "cannot run {PROGRAM}: {error}; install the packages nfs-ganesha and nfs-ganesha-vfs"
        ))
    })
}

/// Starts a server for the file system on `root`.
///
/// Clients recognise a restart by `epoch`, which becomes the write verifier and a part of their ids.
/// Ganesha's default is the time in seconds, which two machines can share.
pub(crate) fn start(
    share: &Share,
    root: &Path,
    lease_s: u32,
    epoch: u64,
    network: &PrivateNetwork,
) -> Result<Child, Error> {
    // A full volume must still be served, so that clients can delete its files.
    if let Err(error) = prepare_recovery(root, &share.volume_id) {
        tracing::warn!(%error, "clients will lose their locks when the server next moves");
    }
    let (config, pid) = (root.with_file_name("ganesha.conf"), root.with_file_name("ganesha.pid"));
    fs::write(&config, configuration(share, root, lease_s))
        .map_err(cannot("write the NFS server's configuration"))?;
    let mut command = Command::new(PROGRAM);
    command.args(["-F", "-L", "STDERR", "-E", &epoch.to_string()]).stdin(Stdio::null());
    command.arg("-f").arg(config).arg("-p").arg(pid);
    // Disable the blkid cache. File handles contain the file system's UUID, and a cache could have
    // that of an earlier device.
    command.env("BLKID_FILE", "/dev/null");
    // Disable D-Bus, because only one Ganesha per machine can own its bus name.
    command.env("DBUS_SYSTEM_BUS_ADDRESS", "unix:path=/dev/null");
    // Ctrl-C must reach only this process, which then stops the server in order.
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    network.confine(&mut command).map_err(cannot("start the NFS server"))?;
    let mut command = tokio::process::Command::from(command);
    let server = command.kill_on_drop(true).stderr(Stdio::piped()).spawn();
    let mut server = server.map_err(cannot("start the NFS server"))?;
    if let Some(output) = server.stderr.take() {
        tokio::spawn(forward_log(output).in_current_span());
    }
    Ok(server)
}

/// Logs Ganesha's lines, which end in `:COMPONENT :LEVEL :MESSAGE`.
async fn forward_log(output: ChildStderr) {
    let mut lines = BufReader::new(output).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        let line = line.split_once("] ").map_or(&*line, |(_, rest)| rest);
        if line.contains("GRACE") {
            tracing::info!("NFS-Ganesha: {line}");
        } else if line.contains(":EVENT :") || LOG_NOISE.iter().any(|part| line.contains(part)) {
            tracing::debug!("NFS-Ganesha: {line}");
        } else {
            tracing::warn!("NFS-Ganesha: {line}");
        }
    }
}

/// Creates this volume's directory, and deletes those that it inherited as a clone. Their clients
/// would never reclaim anything, so the server would wait out its whole grace period.
fn prepare_recovery(root: &Path, volume_id: &str) -> io::Result<()> {
    let dir = root.join(RECOVERY_DIR);
    fs::create_dir_all(dir.join(volume_id))?;
    if dir.canonicalize()? != dir {
        return Err(io::Error::other(format!("{RECOVERY_DIR} contains a symbolic link")));
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name() != volume_id {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Returns Ganesha's configuration. Clients identify a server by its owner and scope (RFC 8881,
/// section 2.10.4). Both derive from the volume id, so they survive a failover and differ between
/// shares.
fn configuration(Share { volume, volume_id, .. }: &Share, root: &Path, lease_s: u32) -> String {
    let (root, port) = (root.display(), ADDRESS.port());
    format!(
        r#"NFS_CORE_PARAM {{
    Protocols = 4; NFS_Port = {port};
    Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; Clustered = false;
}}
NFS_KRB5 {{ Active_krb5 = false; }}
NFSv4 {{
    Server_Owner = "holdfast-{volume_id}"; Server_Scope = "holdfast-{volume_id}";
    Lease_Lifetime = {lease_s}; Grace_Period = {lease_s};
    RecoveryBackend = fs; RecoveryRoot = "{root}/{RECOVERY_DIR}/{volume_id}";
    Only_Numeric_Owners = true; UseGetpwnam = true; PNFS_MDS = false; PNFS_DS = false;
}}
EXPORT {{
    Export_Id = 1; Path = "{root}"; Pseudo = "/{volume}";
    Access_Type = RW; Squash = None; SecType = sys; Protocols = 4; Transports = TCP;
    FSAL {{ Name = VFS; }}
}}
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_forgets_the_clients_of_its_source() {
        let root = tempfile::tempdir().unwrap();
        let records = ["own", "source"].map(|id| root.path().join(RECOVERY_DIR).join(id).join("c"));
        records.iter().for_each(|record| fs::create_dir_all(record).unwrap());
        prepare_recovery(root.path(), "own").unwrap();
        assert_eq!(records.map(|record| record.exists()), [true, false]);
    }

    #[test]
    fn a_link_that_a_client_has_planted_deletes_nothing() {
        let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::create_dir(outside.path().join("data")).unwrap();
        fs::create_dir(root.path().join("lost+found")).unwrap();
        std::os::unix::fs::symlink(outside.path(), root.path().join(RECOVERY_DIR)).unwrap();
        assert!(prepare_recovery(root.path(), "own").is_err());
        assert!(outside.path().join("data").exists());
    }
}
