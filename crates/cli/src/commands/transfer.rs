//! `holdfast volume import` and `holdfast volume export`.
//!
//! A signal takes effect only while data is copied, and whatever the command has created or attached
//! by then is removed.

use super::{
    device,
    grants::write_certificates,
    show,
    volume::{VolumeOptions, changed},
};
use crate::{
    args::{ApiArgs, DataSource, OutputArg, VolumeSize},
    failure::Failure,
    image::{self, Format, InputImage, OutputImage},
    print::remark,
    size,
    stop::Interrupts,
};
use clap::Args;
use holdfast_api::{
    client::{ApiEndpoint, Client, ClientError},
    types::{
        AttachVolume, Changed, CreateClient, CreateSnapshot, Expect, Reason, SnapshotDetail,
        Status, VolumeStatus,
    },
};
use holdfast_device::{DeviceSpec, Source};
use holdfast_meta::VolumeName;
use holdfast_types::{BLOCK_BYTES, text::printable};
use serde::Serialize;
use std::{
    path::{Path, PathBuf, absolute},
    time::Duration,
};

/// How long a node may take to notice that a finished copy has disconnected.
const DISCONNECT_POLLS: u32 = 40;
const DISCONNECT_POLL: Duration = Duration::from_millis(50);

/// A temporary certificate outlasts any copy, and expires if the command is killed.
const CERTIFICATE_LIFETIME_S: u64 = 7 * 86_400;

/// `holdfast volume import`
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The name of the new volume. An existing volume is never overwritten.
    name: VolumeName,
    /// An image file, or a block device that is not mounted.
    image: PathBuf,
    /// The image's format, which is never guessed from its contents [default: qcow2 for a name
    /// that ends in .qcow2, otherwise raw]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// The volume's size, at least that of the image [default: the image's size]
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    size: Option<VolumeSize>,
    #[command(flatten)]
    options: VolumeOptions,
    #[command(flatten)]
    output: OutputArg,
    #[command(flatten)]
    api: ApiArgs,
}

/// `holdfast volume export`
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// A volume, or a snapshot as VOLUME@SNAPSHOT.
    source: DataSource,
    /// The image file to create, or a block device that is not mounted. The image of an encrypted
    /// volume is not encrypted.
    image: PathBuf,
    /// The image's format [default: qcow2 for a name that ends in .qcow2, otherwise raw]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Replace an existing file, or write over a block device.
    #[arg(long)]
    overwrite: bool,
    /// The directory written by `holdfast client create`, for a node of a secure cluster on another
    /// machine [default: a temporary certificate, which needs an admin token]
    #[arg(long, value_name = "DIR", env = "HOLDFAST_CERTIFICATES")]
    certificates: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArg,
    #[command(flatten)]
    api: ApiArgs,
}

/// Runs `copy` with the NBD export of an attached volume on the node that reported `status`.
///
/// A secure cluster admits a remote client only with a certificate, which cannot predate its volume.
/// Without `certificates`, one is therefore issued for this copy and then revoked.
async fn with_export(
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

fn temporary_name(purpose: &str) -> String {
    format!("{purpose}-{}-{}", holdfast_device::now(), std::process::id())
}

fn failed(action: &str, path: &Path, cause: impl ToString) -> Failure {
    let message = format!("cannot {action} {}: {}", path.display(), cause.to_string());
    printable(&message).into_owned().into()
}

pub(super) async fn import(args: &ImportArgs) -> Result<(), Failure> {
    let cannot = |cause: String| failed("import", &args.image, cause);
    image::check_installed().await?;
    let image =
        InputImage::open(&args.image, args.format).map_err(|error| cannot(error.to_string()))?;
    args.size.iter().filter_map(VolumeSize::notice).for_each(|notice| remark(&notice));
    let needed = image.size_bytes.checked_next_multiple_of(BLOCK_BYTES as u64).unwrap_or(u64::MAX);
    let size_bytes = args.size.as_ref().map_or(needed, |size| size.bytes);
    if size_bytes < needed {
        return Err(cannot(format!("it needs a volume of at least {needed} bytes")));
    }
    let (client, name) = (args.api.client().await?, args.name.as_str());
    let status = client.status().await?;
    let exists =
        || cannot(format!("volume {name} already exists; delete it or choose another name"));
    // Creating a volume is idempotent, so it would succeed for one that holds data.
    match client.volume(name).await {
        Err(ClientError::Refused(error)) if error.reason == Reason::NoVolume => {}
        Err(error) => return Err(error.into()),
        Ok(_) => return Err(exists()),
    }
    let mut interrupts = Interrupts::new()?;
    let volume = client.create_volume(&args.options.request(&args.name, size_bytes)).await?.volume;
    // A node with an outdated catalogue may have denied a volume that has been in use.
    if volume.attached.is_some() || volume.epoch > 0 {
        return Err(exists());
    }
    let own = Expect { if_id: Some(volume.id), ..Expect::default() };
    let (free, own) =
        (client.expecting(Expect { if_free: true, ..own.clone() }), client.expecting(own));
    let imported: Result<Changed, Failure> = async {
        let volume = free.attach_volume(name, &AttachVolume::default()).await?.volume;
        let copy = async |target: &Source| {
            interrupts.run(async { image.copy_to(target).await.map_err(cannot) }).await
        };
        with_export(&client, &status, &volume, None, copy).await?;
        Ok(own.detach_volume(name).await?)
    }
    .await;
    if imported.is_err() {
        // The deletion reports the cause if the volume stays attached.
        let _ = own.detach_volume(name).await;
        if let Err(error) = own.delete_volume(name).await {
            remark(&format!("volume {name} is incomplete, and could not be deleted: {error}"));
        }
    }
    changed(imported?, &args.output)
}

/// The result of an export.
#[derive(Serialize)]
struct Exported {
    source: String,
    image: String,
    format: Format,
    size_bytes: u64,
}

pub(super) async fn export(args: &ExportArgs) -> Result<(), Failure> {
    let cannot = |error: std::io::Error| failed("export to", &args.image, error);
    image::check_installed().await?;
    let client = args.api.client().await?;
    let mut interrupts = Interrupts::new()?;
    let image = OutputImage::create(&args.image, args.format, args.overwrite).map_err(cannot)?;
    let size_bytes = match &args.source {
        DataSource::Snapshot(name) => {
            export_snapshot(&client, name.as_str(), &image, args, &mut interrupts).await?
        }
        DataSource::Volume(volume) => {
            let create =
                CreateSnapshot { name: temporary_name("export"), ..CreateSnapshot::default() };
            let name = client.create_snapshot(volume.as_str(), &create).await?.full_name();
            let exported = export_snapshot(&client, &name, &image, args, &mut interrupts).await;
            if let Err(error) = client.delete_snapshot(&name).await {
                remark(&format!("cannot delete the temporary snapshot {name}: {error}"));
            }
            exported?
        }
    };
    let (source, format) = (args.source.to_string(), image.format);
    image.finish().map_err(cannot)?;
    let exported = Exported { source, image: args.image.display().to_string(), format, size_bytes };
    show(&exported, args.output.output, |it| {
        format!("exported {} ({}) to {}\n", it.source, size::show(size_bytes), printable(&it.image))
    })
}

/// Copies a snapshot and returns its size. An export that others have attached or use stays.
async fn export_snapshot(
    client: &Client,
    name: &str,
    image: &OutputImage,
    args: &ExportArgs,
    interrupts: &mut Interrupts,
) -> Result<u64, Failure> {
    let (status, snapshot) =
        (client.status().await?, client.snapshot(name, SnapshotDetail::default()).await?);
    let is_served_here = match &snapshot.attached {
        None => false,
        Some(node) if *node == status.name => true,
        Some(_) => {
            let export = client.volume(name).await?.attached;
            export.is_some_and(|it| it.readers.contains_key(&status.name))
        }
    };
    let copied = async {
        let attach = AttachVolume { node: None, read_only: true };
        let volume = client.attach_snapshot(name, &attach).await?.volume;
        let copy = async |source: &Source| {
            let copy = image.copy_from(source, snapshot.size_bytes);
            interrupts
                .run(async { copy.await.map_err(|it| failed("export to", &args.image, it)) })
                .await
        };
        with_export(client, &status, &volume, args.certificates.as_deref(), copy).await
    }
    .await;
    let released = match snapshot.attached {
        Some(_) if is_served_here => Ok(()),
        Some(_) => client.release_volume(name, &status.name).await.map(drop),
        None if has_other_clients(client, name).await => {
            remark(&format!("snapshot {name} stays attached, because another client uses it"));
            Ok(())
        }
        None => client.detach_snapshot(name).await,
    };
    if let Err(error) = released {
        remark(&format!("cannot detach snapshot {name}: {error}"));
    }
    copied.map(|()| snapshot.size_bytes)
}

async fn has_other_clients(client: &Client, export: &str) -> bool {
    for _ in 0..DISCONNECT_POLLS {
        if !client.volume(export).await.is_ok_and(|volume| volume.sessions > 0) {
            return false;
        }
        tokio::time::sleep(DISCONNECT_POLL).await;
    }
    true
}
