//! Runs `qemu-img convert` between an open file and a volume's NBD export.

use super::Format;
use crate::progress::Progress;
use holdfast_device::Source;
use holdfast_trust::SERVER_NAME;
use serde_json::{Value, json};
use std::{fs::File, io, os::unix::fs::FileTypeExt as _, path::Path, process::Stdio};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Command,
};

const PROGRAM: &str = "qemu-img";
/// The image is the program's standard input.
const IMAGE: &str = "/proc/self/fd/0";
/// A copy survives a restart of the node that takes up to this long.
const RECONNECT_S: u32 = 60;

/// Fails with a remedy if the program is missing. Call it before anything is changed.
pub(crate) async fn check_installed() -> Result<(), String> {
    Command::new(PROGRAM).arg("--version").output().await.map(drop).map_err(cannot_run)
}

fn cannot_run(error: io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => format!(
            "importing and exporting need {PROGRAM}, which is not installed; it is in the package \
             qemu-utils on Debian and Ubuntu, and qemu-img on Fedora and RHEL"
        ),
        _ => format!("cannot run {PROGRAM}: {error}"),
    }
}

/// Copies an image to a volume that reads as zeroes, and skips the image's zeroes.
pub(super) async fn import(image: &File, format: Format, volume: &Source) -> Result<(), String> {
    let is_device = image.metadata().map_err(cannot_run)?.file_type().is_block_device();
    let file =
        json!({ "driver": if is_device { "host_device" } else { "file" }, "filename": IMAGE });
    let source = match format {
        Format::Raw => json!({ "driver": "raw", "file": file }),
        Format::Qcow2 => json!({ "driver": "qcow2", "file": file, "backing": null }),
    };
    let (mut command, target) = convert(volume)?;
    command.args(["-n", "--target-is-zero", "-W", "-O", "raw"]);
    command.args([format!("json:{source}"), format!("json:{target}")]);
    run(command, image, "importing").await
}

/// Copies a volume to an empty file, which stays sparse, or over the start of a block device.
pub(super) async fn export(
    volume: &Source,
    image: &File,
    format: Format,
    is_device: bool,
) -> Result<(), String> {
    let (mut command, source) = convert(volume)?;
    command.args(is_device.then_some("-n"));
    command.args(["-O", if format == Format::Qcow2 { "qcow2" } else { "raw" }]);
    command.arg(format!("json:{source}")).arg(IMAGE);
    run(command, image, "exporting").await
}

/// Returns the start of a command that can reach `volume`, and QEMU's description of the volume.
fn convert(volume: &Source) -> Result<(Command, Value), String> {
    let mut command = Command::new(PROGRAM);
    command.args(["convert", "-p"]);
    let mut nbd =
        json!({ "driver": "nbd", "export": volume.export(), "reconnect-delay": RECONNECT_S });
    if let Some(socket) = volume.address.strip_prefix("unix:").map(Path::new) {
        // The full path may be longer than a socket address can be.
        command.current_dir(socket.parent().unwrap_or(socket));
        nbd["server"] =
            json!({ "type": "unix", "path": socket.file_name().and_then(|it| it.to_str()) });
    } else {
        let (host, port) = volume.address.rsplit_once(':').unwrap_or_default();
        nbd["server"] =
            json!({ "type": "inet", "host": host.trim_matches(['[', ']']), "port": port });
        if let Some(dir) = &volume.certificates {
            let dir =
                dir.to_str().ok_or_else(|| format!("{} is not valid UTF-8", dir.display()))?;
            let dir = dir.replace(',', ",,");
            command.arg("--object").arg(format!("tls-creds-x509,id=tls,endpoint=client,dir={dir}"));
            nbd["tls-creds"] = "tls".into();
            nbd["tls-hostname"] = SERVER_NAME.into();
        }
    }
    Ok((command, json!({ "driver": "raw", "file": nbd })))
}

/// Runs the command and shows its progress. Dropping the future kills the program.
async fn run(mut command: Command, image: &File, label: &'static str) -> Result<(), String> {
    command.stdin(image.try_clone().map_err(cannot_run)?).kill_on_drop(true);
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.map_err(cannot_run)?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let show_progress = async {
        let (progress, mut updates) = (Progress::new(label), BufReader::new(stdout?).split(b'\r'));
        loop {
            // An update reads "    (12.34/100%)".
            let update = updates.next_segment().await.ok()??;
            let update = String::from_utf8_lossy(&update);
            let percent = update.split(['(', '/']).nth(1).and_then(|number| number.parse().ok());
            percent.into_iter().for_each(|percent| progress.set(percent));
        }
    };
    let mut errors = Vec::new();
    let collect_errors = async { stderr?.read_to_end(&mut errors).await.ok() };
    let (_, _, status): (Option<()>, _, _) =
        tokio::join!(show_progress, collect_errors, child.wait());
    let status = status.map_err(cannot_run)?;
    if status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&errors);
    let mut lines: Vec<_> = errors.lines().map(without_options).collect();
    lines.truncate(2);
    Err(format!("{PROGRAM} failed ({status}): {}", lines.join("; ")))
}

/// Drops the `Could not open 'json:{…}': ` with which an error may begin.
fn without_options(line: &str) -> &str {
    line.rsplit_once("}': ").map_or(line.trim_start_matches("qemu-img: "), |(_, cause)| cause)
}
