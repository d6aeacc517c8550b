//! Parses export names: `NAME`, or `NAME@NUMBER`, which is valid only while the volume's attachment
//! has that number. `NAME` is a volume or `VOLUME@SNAPSHOT`. A snapshot's name is never a number.

use holdfast_meta::{Catalogue, Volume, VolumeName};
use holdfast_types::AttachmentNo;

/// A parsed export name: `NAME`, or `NAME@NUMBER` to require a specific attachment number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportSelector {
    pub name: VolumeName,
    pub attachment: Option<AttachmentNo>,
}

/// The result of looking up an export name in a catalogue, which may be stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExportLookup<'a> {
    /// The volume exists, and any requested attachment is current.
    Valid(&'a Volume),
    /// There is no such volume.
    NoVolume,
    /// The attachment has ended permanently.
    AttachmentEnded,
    /// The attachment number is newer than any in this catalogue.
    AttachmentUnknown,
}

impl ExportSelector {
    /// Returns `None` if `export` is not a valid export name.
    pub fn parse(export: &str) -> Option<Self> {
        if let Some(name) = VolumeName::parse_with_snapshot(export) {
            return Some(Self { name, attachment: None });
        }
        let (name, number) = export.rsplit_once('@')?;
        let by = number.parse::<u64>().ok().filter(|by| by.to_string() == number)?;
        Some(Self {
            name: VolumeName::parse_with_snapshot(name)?,
            attachment: Some(AttachmentNo::new(by)),
        })
    }

    pub(crate) fn look_up<'a>(&self, catalogue: &'a Catalogue) -> ExportLookup<'a> {
        let volume = catalogue.by_name(&self.name);
        match (self.attachment, volume) {
            (None, Some(volume)) => ExportLookup::Valid(volume),
            (None, None) => ExportLookup::NoVolume,
            (Some(by), _) if by > catalogue.last_attachment_no() => ExportLookup::AttachmentUnknown,
            (Some(by), Some(volume))
                if by != AttachmentNo::ZERO
                    && catalogue.users(volume).values().any(|number| *number == by) =>
            {
                ExportLookup::Valid(volume)
            }
            (Some(_), _) => ExportLookup::AttachmentEnded,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_meta::{Command, DiskSpec, NodeSpec, ReplicaMember};
    use holdfast_types::{DiskId, HistoryId, NodeId, ReplicaId, VolumeId};

    const VOLUME: VolumeId = VolumeId::from_u128(1);

    #[test]
    fn a_number_names_an_attachment_and_other_text_a_snapshot() {
        let parse = |text| {
            let asked = ExportSelector::parse(text)?;
            Some((asked.name.to_string(), asked.attachment.map(AttachmentNo::get)))
        };
        assert_eq!(parse("db@7"), Some(("db".to_owned(), Some(7))));
        assert_eq!(parse("db@7a"), Some(("db@7a".to_owned(), None)));
        assert_eq!(parse("db@monday@7"), Some(("db@monday".to_owned(), Some(7))));
        assert_eq!([parse("db@7@7"), parse("db@a@b"), parse("@a")], [None, None, None]);
    }

    fn catalogue() -> Catalogue {
        let (node, disk) = (NodeId::from_u128(1), DiskId::from_u128(2));
        let text = |text: &str| text.to_owned();
        let (peer, api, nbd, zone) = (text("h:1"), text(""), text(""), text(""));
        let copy = ReplicaMember { replica: ReplicaId::from_u128(3), node, disk, ready: true };
        let mut catalogue = Catalogue::default();
        for command in [
            Command::PutNode(NodeSpec { id: node, name: text("n"), zone, peer, api, nbd }),
            Command::PutDisk(DiskSpec {
                id: disk,
                node,
                path: text("/d"),
                capacity_bytes: 1 << 30,
            }),
            Command::create(holdfast_meta::NewVolume {
                id: VOLUME,
                name: "db".parse().unwrap(),
                size_bytes: 4096,
                logical_block_bytes: 512,
                history: HistoryId::from_u128(9),
                members: vec![copy],
                replicas: 1,
                min_replicas: 1,
            }),
        ] {
            catalogue.apply(&command).unwrap();
        }
        catalogue
    }

    #[test]
    fn an_attachment_number_must_be_in_canonical_form() {
        let by = |export: &str| {
            ExportSelector::parse(export).map(|asked| asked.attachment.map(AttachmentNo::get))
        };
        assert_eq!((by("db"), by("db@7"), by("db@0")), (Some(None), Some(Some(7)), Some(Some(0))));
        for bad in ["", "db@", "db@07", "db@+7", "db@7@7", "@7", "db@18446744073709551616", "d b@7"]
        {
            assert_eq!(by(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_numbered_name_is_valid_only_during_its_attachment() {
        let mut catalogue = catalogue();
        let lookup = |catalogue: &Catalogue, export: &str| match ExportSelector::parse(export)
            .unwrap()
            .look_up(catalogue)
        {
            ExportLookup::Valid(volume) => volume.name.to_string(),
            other => format!("{other:?}"),
        };
        let node = NodeId::from_u128(1);
        assert_eq!(
            lookup(&catalogue, "db@0"),
            "AttachmentEnded",
            "attachment number 0 is never valid"
        );
        assert_eq!(lookup(&catalogue, "db@1"), "AttachmentUnknown");
        let take = Command::Attach {
            volume: VOLUME,
            node,
            access: holdfast_meta::Access::Exclusive { read_only: false },
        };
        catalogue.apply(&take).unwrap();
        assert_eq!(lookup(&catalogue, "db@1"), "db");
        assert_eq!(lookup(&catalogue, "db"), "db");
        assert_eq!(
            (&*lookup(&catalogue, "x@1"), &*lookup(&catalogue, "x")),
            ("AttachmentEnded", "NoVolume")
        );
        catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
        assert_eq!(
            lookup(&catalogue, "db@1"),
            "AttachmentEnded",
            "a detach ends the attachment permanently"
        );
        catalogue.apply(&take).unwrap();
        assert_eq!(
            (&*lookup(&catalogue, "db@1"), &*lookup(&catalogue, "db@2")),
            ("AttachmentEnded", "db")
        );
    }
}
