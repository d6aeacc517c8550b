//! Image formats, and what a file's name says about them.

use crate::Compression;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use std::{fmt, path::Path};

/// The format of a disk image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The disk's bytes, unchanged.
    Raw,
    /// QEMU's format.
    Qcow2,
    /// VMware's format, in a single file.
    Vmdk,
    /// VirtualBox's format.
    Vdi,
    /// The format of Virtual PC and Azure, fixed or dynamic.
    Vhd,
    /// Hyper-V's format.
    Vhdx,
    /// The predecessor of qcow2.
    Qcow,
    /// QEMU Enhanced Disk.
    Qed,
    /// The expandable format of Parallels.
    Parallels,
    /// Apple's UDIF.
    Dmg,
    /// The growing format of Bochs.
    Bochs,
    /// Linux's compressed loop format.
    Cloop,
}

impl Format {
    /// Each format with its name and aliases, which are also its file name extensions.
    const NAMES: &[(Self, &[&str])] = &[
        (Self::Raw, &["raw"]),
        (Self::Qcow2, &["qcow2", "qcow2c", "qc2"]),
        (Self::Vmdk, &["vmdk"]),
        (Self::Vdi, &["vdi"]),
        (Self::Vhd, &["vhd", "vpc"]),
        (Self::Vhdx, &["vhdx"]),
        (Self::Qcow, &["qcow"]),
        (Self::Qed, &["qed"]),
        (Self::Parallels, &["parallels", "hds"]),
        (Self::Dmg, &["dmg"]),
        (Self::Bochs, &["bochs"]),
        (Self::Cloop, &["cloop"]),
    ];
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name_of(Self::NAMES, self))
    }
}

pub(crate) fn name_of<T: PartialEq>(all: &[(T, &[&'static str])], value: &T) -> &'static str {
    all.iter().find(|(each, _)| each == value).map_or("", |(_, names)| names[0])
}

fn named<T: Copy>(all: &[(T, &[&str])], name: &str) -> Option<T> {
    all.iter().find(|(_, names)| names.contains(&name)).map(|(value, _)| *value)
}

fn one_of<T: Copy + Send + Sync>(all: &'static [(T, &[&str])]) -> impl TypedValueParser<Value = T> {
    let possible = all.iter().map(|(_, names)| PossibleValue::new(names[0]).aliases(&names[1..]));
    PossibleValuesParser::new(possible)
        .try_map(move |name| named(all, &name.to_lowercase()).ok_or("the name is unknown"))
}

/// The format and compression of an image, as given by flags or by its file name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct Encoding {
    /// The image's format [default: from the file extension, as in disk.qcow2]
    // This is the format inside any compression.
    #[arg(long, value_parser = one_of(Format::NAMES))]
    pub format: Option<Format>,
    /// The compression of the whole file [default: from the file extension, as in disk.img.zst]
    #[arg(long, value_parser = one_of(Compression::NAMES))]
    pub compression: Option<Compression>,
}

impl Encoding {
    /// Whether release 0.5 had these flags. It knew only raw and qcow2 images.
    pub(crate) fn existed_in_0_5(self) -> bool {
        self.compression.is_none()
            && matches!(self.format, None | Some(Format::Raw | Format::Qcow2))
    }
}

/// The extensions of archives, compressors and images that are neither read nor written.
const UNSUPPORTED: &str = "7z age avhd avhdx box br bz bz2 bzip2 cab cpio e01 esd gpg luks lz lz4 \
    lzma lzo ova ovf pgp rar simg sparseimage sz tar tbz tbz2 tgz txz tzst vma wim xva z zip zz";
/// The extensions that usually, but not always, mean a raw image.
const USUALLY_RAW: [&str; 4] = ["img", "iso", "bin", "dd"];

/// The meaning of a name of the form `STEM[.FORMAT][.COMPRESSION]`.
#[derive(Debug, Default)]
pub(crate) struct Name {
    pub(crate) states: Encoding,
    /// The extension before that of the compression, in lower case.
    pub(crate) extension: String,
}

impl Name {
    /// Interprets `path`, or the target of a symbolic link whose own name states nothing.
    pub(crate) fn of(path: &Path) -> Self {
        match (Self::parse(path), path.canonicalize()) {
            (name, Ok(target)) if name.is_plain() && path.is_file() => Self::parse(&target),
            (name, _) => name,
        }
    }

    fn parse(path: &Path) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let mut extensions: Vec<_> = name.trim_end().split('.').skip(1).collect();
        let compression = extensions.last().and_then(|last| named(Compression::NAMES, last));
        extensions.pop_if(|_| compression.is_some());
        let extension = extensions.pop().unwrap_or_default().to_owned();
        let format = named(Format::NAMES, &extension);
        Self { states: Encoding { format, compression }, extension }
    }

    pub(crate) fn is_unsupported(&self) -> bool {
        UNSUPPORTED.split(' ').any(|it| it == self.extension)
            || named(Compression::NAMES, &self.extension).is_some()
    }

    /// The format that a reader expects.
    pub(crate) fn expected(&self) -> Option<Format> {
        self.states.format.or(USUALLY_RAW.contains(&&*self.extension).then_some(Format::Raw))
    }

    fn is_plain(&self) -> bool {
        self.states == Encoding::default() && !self.is_unsupported()
    }
}

/// Whether a file's name states no image, archive or compression format.
#[must_use]
pub fn is_plain_name(path: &Path) -> bool {
    Name::of(path).is_plain()
}
