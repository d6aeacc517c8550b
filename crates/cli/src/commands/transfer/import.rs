//! `holdfast volume import`

use super::{failed, with_nbd_export};
use crate::{
    args::{CallArgs, VolumeSize},
    commands::volume::{VolumeOptions, changed, check_name_is_free, name_taken},
    failure::Failure,
    image,
    print::remark,
    progress::Progress,
    stop::Interrupts,
};
use clap::Args;
use holdfast_api::{
    client::ClientError,
    types::{AttachVolume, Changed, Expect, Reason},
};
use holdfast_device::Source;
use holdfast_image::{Contents, Encoding, Input, qemu_img};
use holdfast_meta::VolumeName;
use holdfast_types::BLOCK_BYTES;
use std::{io, path::PathBuf};

/// `holdfast volume import`
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The name of the new volume. An existing volume is never overwritten.
    name: VolumeName,
    /// An image file, a block device that is not mounted, or - for standard input.
    image: PathBuf,
    #[command(flatten)]
    encoding: Encoding,
    /// The volume's size, at least that of the image. With it, a piped or compressed raw image
    /// needs no temporary copy [default: the image's size]
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    size: Option<VolumeSize>,
    #[command(flatten)]
    options: VolumeOptions,
    #[command(flatten)]
    call: CallArgs,
}

/// Checks the image, and returns it with the volume's size. This blocks, and a signal may end the
/// process, because nothing has been created yet.
fn check(image: Input, size: Option<&VolumeSize>) -> io::Result<(Contents, u64)> {
    size.and_then(VolumeSize::notice).iter().for_each(|notice| remark(notice));
    let progress = Progress::new("reading");
    let image = image.check(size.is_some(), &mut move |bytes| progress.set_count(bytes))?;
    let mut needed = 0;
    if let Contents::File(image) = &image {
        image.warning.iter().for_each(|warning| remark(warning));
        needed = image.size_bytes.checked_next_multiple_of(BLOCK_BYTES as u64).unwrap_or(u64::MAX);
    }
    match size.map_or(needed, |size| size.bytes) {
        size_bytes if size_bytes >= needed => Ok((image, size_bytes)),
        _ => Err(io::Error::other(format!("it needs a volume of at least {needed} bytes"))),
    }
}

pub(crate) async fn import(args: &ImportArgs) -> Result<(), Failure> {
    let cannot = |cause: io::Error| failed("import", &args.image, cause);
    qemu_img::check_installed().map_err(cannot)?;
    let image = Input::open(&args.image, args.encoding).map_err(cannot)?;
    let (client, name) = (args.call.client().await?, args.name.as_str());
    // Reading a stream can take hours, so the name is checked both before and after it.
    check_name_is_free(&client, name).await?;
    let block_bytes = args.options.block_size as usize;
    if let Some(sector_bytes) = image.sector_bytes().filter(|it| *it != block_bytes) {
        remark(&format!(
            "the image's partition table assumes sectors of {sector_bytes} bytes, so no partition \
             will be found on a volume with blocks of {block_bytes}; import it with --block-size \
             {sector_bytes}"
        ));
    }
    let (image, size_bytes) = check(image, args.size.as_ref()).map_err(cannot)?;
    let status = client.status().await?;
    check_name_is_free(&client, name).await?;
    let mut interrupts = Interrupts::new()?;
    let volume = client.create_volume(&args.options.request(&args.name, size_bytes)).await?.volume;
    // The name check may have missed an existing volume, if the node's catalogue was stale.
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
            let copy = image::import(image, target, size_bytes);
            interrupts.run(async { copy.await.map_err(cannot) }).await
        };
        with_nbd_export(&client, &status, &volume, None, copy).await?;
        Ok(own.detach_volume(name).await?)
    }
    .await;
    if imported.is_err() {
        // The deletion reports the cause if the volume stays attached.
        let _ = own.detach_volume(name).await;
        if let Err(error) = own.delete_volume_for_good(name).await {
            remark(&format!("volume {name} is incomplete, and could not be deleted: {error}"));
        }
    }
    changed(imported?, args.call.output)
}
