//! `holdfast volume export`

use super::{failed, finish, temporary_name, with_nbd_export};
use crate::{
    args::{CallArgs, DataSource},
    failure::Failure,
    image,
    print::remark,
    stop::Interrupts,
};
use clap::Args;
use holdfast_api::{
    client::{Client, ClientError},
    types::{AttachVolume, CreateSnapshot, SnapshotDetail},
};
use holdfast_device::Source;
use holdfast_image::{Encoding, Output, qemu_img};
use std::{path::PathBuf, time::Duration};

/// How long a node may take to notice that a finished copy has disconnected.
const DISCONNECT_POLLS: u32 = 40;
const DISCONNECT_POLL: Duration = Duration::from_millis(50);

/// `holdfast volume export`
#[derive(Debug, Args)]
pub(crate) struct ImageExportArgs {
    /// A volume, or a snapshot as VOLUME@SNAPSHOT.
    source: DataSource,
    /// The image file to create, a block device that is not mounted, or - for standard output. The
    /// image of an encrypted volume is not encrypted.
    image: PathBuf,
    #[command(flatten)]
    encoding: Encoding,
    /// Replace an existing file, or write over a block device.
    #[arg(long)]
    overwrite: bool,
    /// The directory written by `holdfast client create`, for a node of a secure cluster on another
    /// machine [default: a temporary certificate, which needs an admin token]
    #[arg(long, value_name = "DIR", env = "HOLDFAST_CERTIFICATES")]
    certificates: Option<PathBuf>,
    #[command(flatten)]
    call: CallArgs,
}

pub(crate) async fn export(args: &ImageExportArgs) -> Result<(), Failure> {
    let cannot = |error: std::io::Error| failed("export to", &args.image, error);
    qemu_img::check_installed().map_err(cannot)?;
    let client = args.call.client().await?;
    // Opening a named pipe blocks until it has a reader, so the signal handlers are installed
    // afterwards.
    let image = Output::create(&args.image, args.encoding, args.overwrite).map_err(cannot)?;
    image.warning.iter().for_each(|warning| remark(warning));
    let mut interrupts = Interrupts::new()?;
    let size_bytes = match &args.source {
        DataSource::Snapshot(name) => {
            export_snapshot(&client, name.as_str(), &image, args, &mut interrupts).await?
        }
        DataSource::Volume(volume) => {
            let create =
                CreateSnapshot { name: temporary_name("export"), ..CreateSnapshot::default() };
            let name = format!("{volume}@{}", create.name);
            let created = client.create_snapshot(volume.as_str(), &create).await;
            if let Err(error @ ClientError::NoAnswer { .. }) = created {
                return Err(format!(
                    "{error}; if the temporary snapshot {name} appears, delete it"
                )
                .into());
            }
            created?;
            let exported = export_snapshot(&client, &name, &image, args, &mut interrupts).await;
            if let Err(error) = client.delete_snapshot(&name).await {
                remark(&format!("cannot delete the temporary snapshot {name}: {error}"));
            }
            exported?
        }
    };
    finish(image, &args.image, args.source.to_string(), size_bytes, None, args.call.output)
}

/// Copies a snapshot and returns its size. The snapshot stays attached if others have attached it
/// or are using it.
async fn export_snapshot(
    client: &Client,
    name: &str,
    image: &Output,
    args: &ImageExportArgs,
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
            let copy = image::export(source, snapshot.size_bytes, image);
            interrupts
                .run(async { copy.await.map_err(|it| failed("export to", &args.image, it)) })
                .await
        };
        with_nbd_export(client, &status, &volume, args.certificates.as_deref(), copy).await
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
