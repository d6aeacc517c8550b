//! Disk images, and copying them to and from volumes with `qemu-img`.
//!
//! This process opens and checks every file, and `qemu-img` gets only the descriptor and an explicit
//! format. Neither a file's name nor its contents can therefore make it open anything else.

mod input;
mod output;
mod qemu_img;

pub(crate) use input::InputImage;
pub(crate) use output::OutputImage;
pub(crate) use qemu_img::check_installed;

use clap::ValueEnum;
use rustix::fs::OFlags;
use serde::Serialize;
use std::{
    fs::{File, OpenOptions},
    io::{self, Seek as _, SeekFrom},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

/// The format of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Format {
    /// the volume's bytes, unchanged.
    Raw,
    /// QEMU's image format.
    Qcow2,
}

impl Format {
    /// The format that a file's name states, if it states one.
    fn of_name(path: &Path) -> Option<Self> {
        Self::from_str(path.extension()?.to_str()?, true).ok()
    }
}

/// Opens a block device exclusively, which fails while it is mounted or otherwise claimed.
fn open_device(path: &Path, write: bool) -> io::Result<File> {
    let exclusive = OFlags::EXCL.bits().cast_signed();
    let opened = OpenOptions::new().read(true).write(write).custom_flags(exclusive).open(path);
    opened.map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => io::Error::other("the device is mounted or in use"),
        _ => error,
    })
}

/// The length of a file or a block device.
fn length(mut file: &File) -> io::Result<u64> {
    file.seek(SeekFrom::End(0))
}
