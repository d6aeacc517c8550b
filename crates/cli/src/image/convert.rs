//! Runs `qemu-img convert` between an open file and a volume's NBD export.

use crate::progress::Progress;
use holdfast_device::{SequentialClient, Source};
use holdfast_image::{
    Checked, Format,
    qemu_img::{PROGRAM, STDIN, cannot_run, failure, source, target_options},
};
use holdfast_trust::SERVER_NAME;
use serde_json::{Value, json};
use std::{fs::File, io, os::unix::fs::FileTypeExt as _, path::Path, process::Stdio};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    process::Command,
};

/// Copies an image to a volume that reads as zeroes, and skips the image's zeroes.
pub(super) async fn import(image: &Checked, volume: &Source) -> io::Result<()> {
    let (mut command, target) = convert(volume)?;
    command.args(["-n", "--target-is-zero", "-W", "-O", "raw"]);
    command.args([source(&image.file, image.format)?, format!("json:{target}")]);
    run(command, &image.file, "importing").await
}

/// Copies a volume to an empty file, which stays sparse, or over the start of a block device.
pub(super) async fn export(volume: &Source, image: &File, format: Format) -> io::Result<()> {
    let (mut command, source) = convert(volume)?;
    command.args(image.metadata()?.file_type().is_block_device().then_some("-n"));
    command.args(target_options(format)?).arg(format!("json:{source}")).arg(STDIN);
    run(command, image, "exporting").await
}

/// Converts a raw image into an empty file. The raw image takes the place of standard output.
pub(super) async fn from_raw(raw: &File, image: &File, format: Format) -> io::Result<()> {
    let mut command = Command::new(PROGRAM);
    command.args(["convert", "-q", "-f", "raw"]).args(target_options(format)?);
    command.args(["/proc/self/fd/1", STDIN]).stdout(raw.try_clone()?);
    run(command, image, "converting").await
}

/// Returns the start of a command that can reach `volume`, and QEMU's description of the volume.
fn convert(volume: &Source) -> io::Result<(Command, Value)> {
    let mut command = Command::new(PROGRAM);
    command.args(["convert", "-p"]).stdout(Stdio::piped());
    let reconnect_s = SequentialClient::RECONNECT_MAX.as_secs();
    let mut nbd =
        json!({ "driver": "nbd", "export": volume.export(), "reconnect-delay": reconnect_s });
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
            let dir = dir
                .to_str()
                .ok_or_else(|| io::Error::other(format!("{} is not valid UTF-8", dir.display())))?;
            let dir = dir.replace(',', ",,");
            command.arg("--object").arg(format!("tls-creds-x509,id=tls,endpoint=client,dir={dir}"));
            nbd["tls-creds"] = "tls".into();
            nbd["tls-hostname"] = SERVER_NAME.into();
        }
    }
    Ok((command, json!({ "driver": "raw", "file": nbd })))
}

/// Runs the command and shows its progress. Dropping the future kills the program.
async fn run(mut command: Command, image: &File, label: &'static str) -> io::Result<()> {
    command.stdin(image.try_clone().map_err(cannot_run)?).kill_on_drop(true);
    let child = command.stderr(Stdio::piped()).spawn();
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
    if status.success() { Ok(()) } else { Err(failure(status, &errors)) }
}
