//! `holdfast volume import` and `holdfast volume export`.
//!
//! A signal takes effect only while data is copied, and whatever the command has created or attached
//! by then is removed.

mod export;
mod import;

pub(super) use export::{ImageExportArgs, export};
pub(super) use import::{ImportArgs, import};

use super::{device, grants::write_certificates, show, text_of};
use crate::{
    args::{Output, time},
    failure::Failure,
    print::remark,
    table::or_blank,
};
use holdfast_api::{
    client::{ApiEndpoint, Client},
    types::{CreateClient, Status, VolumeStatus},
};
use holdfast_device::{DeviceSpec, Source};
use holdfast_types::{VolumeId, size, text::printable};
use serde::Serialize;
use std::{
    io::{self, Write as _},
    path::{Path, absolute},
};

/// A temporary certificate outlasts any copy, and expires if the command is killed.
const CERTIFICATE_LIFETIME_S: u64 = 7 * 86_400;

/// Runs `copy` with the NBD export of an attached volume on the node that reported `status`.
///
/// A secure cluster admits a remote client only with a certificate, which cannot predate its volume.
/// Without `certificates`, one is therefore issued for this copy and then revoked.
async fn with_nbd_export(
    client: &Client,
    status: &Status,
    volume: &VolumeStatus,
    certificates: Option<&Path>,
    copy: impl AsyncFnOnce(&Source) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut source =
        DeviceSpec::of(client.target(), status, volume, device::number(volume))?.source;
    source.certificates = certificates.map(absolute).transpose().map_err(|it| it.to_string())?;
    let is_remote = matches!(client.target(), ApiEndpoint::Tcp(_));
    if certificates.is_some() || !is_remote || !status.security.secure {
        return copy(&source).await;
    }
    let (name, snapshot) = volume.name.split_once('@').unwrap_or((&volume.name, ""));
    let create = CreateClient {
        name: temporary_name("copy"),
        volumes: vec![name.to_owned()],
        read_only: !snapshot.is_empty(),
        lasts_s: Some(CERTIFICATE_LIFETIME_S),
    };
    let dir = tempfile::tempdir().map_err(|it| format!("cannot store a certificate: {it}"))?;
    let issued = match client.create_client(&create).await {
        Ok(issued) => issued,
        // The node may admit this machine without a certificate.
        Err(error) => {
            let remedy = "use an admin token, or run the command on a node";
            let explain = |failure| {
                format!("{failure}; no client certificate could be issued ({error}); {remedy}")
            };
            return Ok(copy(&source).await.map_err(explain)?);
        }
    };
    source.certificates = Some(dir.path().to_owned());
    let copied = match write_certificates(dir.path(), &issued) {
        Ok(()) => copy(&source).await,
        Err(error) => Err(format!("cannot store a certificate: {error}").into()),
    };
    if let Err(error) = client.revoke_client(&create.name).await {
        remark(&format!("cannot revoke the temporary client {}: {error}", create.name));
    }
    copied
}

/// The name has a random suffix, because containers that start together have the same process id.
pub(super) fn temporary_name(purpose: &str) -> String {
    format!("{purpose}-{}-{:.8}", holdfast_device::now(), VolumeId::random().to_string())
}

/// The result of an export.
#[derive(Serialize)]
struct ExportedImage {
    source: String,
    image: String,
    format: String,
    compression: String,
    size_bytes: u64,
    /// The time of the exported state, if that comes from a backup target.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<u64>,
}

/// Completes an image and prints the result, on standard error if the image has taken standard
/// output.
pub(super) fn finish(
    file: holdfast_image::Output,
    path: &Path,
    source: String,
    size_bytes: u64,
    time_ms: Option<u64>,
    output: Output,
) -> Result<(), Failure> {
    let (format, compression) = (file.format.to_string(), file.compression.to_string());
    let (image, is_stdout) = (path.display().to_string(), file.is_stdout());
    file.finish().map_err(|error| failed("export to", path, error))?;
    let exported = ExportedImage { source, image, format, compression, size_bytes, time_ms };
    let describe = |it: &ExportedImage| {
        let as_of = or_blank(time_ms.map(|ms| format!(" as of {}", time::show_exact(ms))));
        let size = size::show(size_bytes);
        format!("exported {} ({size}){as_of} to {}\n", it.source, printable(&it.image))
    };
    if !is_stdout {
        return show(&exported, output, describe);
    }
    // A closed standard error must not fail a complete export.
    let _ = io::stderr().write_all(text_of(&exported, output, describe)?.as_bytes());
    Ok(())
}

pub(super) fn failed(action: &str, path: &Path, cause: impl ToString) -> Failure {
    let message = format!("cannot {action} {}: {}", path.display(), cause.to_string());
    printable(&message).into_owned().into()
}
