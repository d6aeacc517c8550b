//! `holdfast volume import`

use super::{failed, with_export};
use crate::{
    args::{ApiArgs, OutputArg, VolumeSize},
    commands::volume::{VolumeOptions, changed, check_name_is_free, name_taken},
    failure::Failure,
    image::{self, Format, InputImage},
    print::remark,
    stop::Interrupts,
};
use clap::Args;
use holdfast_api::{
    client::ClientError,
    types::{AttachVolume, Changed, Expect, Reason},
};
use holdfast_device::Source;
use holdfast_meta::VolumeName;
use holdfast_types::BLOCK_BYTES;
use std::path::PathBuf;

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

pub(crate) async fn import(args: &ImportArgs) -> Result<(), Failure> {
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
    check_name_is_free(&client, name).await?;
    let mut interrupts = Interrupts::new()?;
    let volume = client.create_volume(&args.options.request(&args.name, size_bytes)).await?.volume;
    // A node with an outdated catalogue may have denied a volume that has been in use.
    if volume.attached.is_some() || volume.epoch > 0 {
        return Err(name_taken(name));
    }
    let own = Expect { if_id: Some(volume.id), ..Expect::default() };
    let (free, own) =
        (client.expecting(Expect { if_free: true, ..own.clone() }), client.expecting(own));
    let attached = free.attach_volume(name, &AttachVolume::default()).await;
    if matches!(&attached, Err(ClientError::Refused(error)) if error.reason == Reason::Attached) {
        // A concurrent command has created the same volume, so this one must not delete it.
        return Err(name_taken(name));
    }
    let imported: Result<Changed, Failure> = async {
        let volume = attached?.volume;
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
