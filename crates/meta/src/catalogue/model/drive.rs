//! Drives, their parts, and the stored record of each part (ADR 0109).

use crate::{
    DiskSpec, FillLimits, Fullness, Tags,
    raft::snapshot::DecodeError,
    record::{self, Records, Stored, value, write_optional, write_value},
};
use holdfast_types::{DiskId, DriveId, NodeId};

/// A directory or raw block device that a node gives to Holdfast. Users call it a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drive {
    /// The id, which is stored on the drive.
    pub id: DriveId,
    /// The node that owns the drive.
    pub node: NodeId,
    /// The path on that node.
    pub path: String,
    /// The usable capacity, which all parts share.
    pub capacity_bytes: u64,
    /// The tags from the node's configuration.
    pub configured_tags: Tags,
    /// The tags that operators have added.
    pub added_tags: Tags,
    /// The drive's own limits, if it overrides the configured ones.
    pub fill_limits: Option<FillLimits>,
    /// Whether an operator asked to empty the drive.
    pub draining: bool,
    /// The registered parts, in order. Below feature level 7, a node registers only the first.
    pub parts: Vec<Part>,
}

/// One disk store of a drive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The id in the store's superblock.
    pub id: DiskId,
    /// The limit that the part had reached when it was last measured.
    pub fullness: Fullness,
}

/// A part together with its drive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartRef<'a> {
    /// The owner of the part.
    pub drive: &'a Drive,
    part: &'a Part,
}

impl std::ops::Deref for PartRef<'_> {
    type Target = Part;

    fn deref(&self) -> &Part {
        self.part
    }
}

impl Drive {
    /// The registered parts, in order.
    pub fn parts(&self) -> impl Iterator<Item = PartRef<'_>> + Clone {
        self.parts.iter().map(|part| PartRef { drive: self, part })
    }

    /// Registers a part, unless it is known.
    pub(crate) fn add_part(&mut self, part: Part) {
        if let Err(at) = self.parts.binary_search_by_key(&part.id, |it| it.id) {
            self.parts.insert(at, part);
        }
    }

    /// Reads one record, as a drive with only that part.
    pub(crate) fn read(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut records = Records::parse(payload)?;
        let id = value(records.one(1)?)?;
        let spec = DiskSpec {
            id,
            node: value(records.one(2)?)?,
            path: value(records.one(3)?)?,
            capacity_bytes: value(records.one(4)?)?,
        };
        let drive = Self {
            configured_tags: records.optional(5)?,
            added_tags: records.optional(6)?,
            fill_limits: records.optional(7)?,
            parts: vec![Part { id, fullness: records.optional(8)? }],
            draining: records.optional(9)?,
            ..spec.into()
        };
        records.finish("Disk").map(|()| drive)
    }
}

impl Stored for Drive {
    fn write_records(&self, out: &mut Vec<u8>, tag: u16) {
        for part in &self.parts {
            record::write(out, tag, |out| {
                write_value(out, 1, &part.id);
                write_value(out, 2, &self.node);
                write_value(out, 3, &self.path);
                write_value(out, 4, &self.capacity_bytes);
                write_optional(out, 5, &self.configured_tags);
                write_optional(out, 6, &self.added_tags);
                write_optional(out, 7, &self.fill_limits);
                write_optional(out, 8, &part.fullness);
                write_optional(out, 9, &self.draining);
            });
        }
    }

    fn record_count(&self) -> usize {
        self.parts.len()
    }
}
