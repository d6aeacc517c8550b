//! A command as a transport hands it over.

/// Names a task of a nexus while it is under way: the transport's own number, below [`TASKS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tag(pub u16);

/// Tasks of one nexus at a time: a command window of 256, and as many immediate ones.
pub const TASKS_MAX: usize = 512;

/// A logical unit number as it goes over the wire (SAM-5, 4.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lun(pub [u8; 8]);

impl Lun {
    /// The only one that a volume's target has.
    pub const ZERO: Self = Self([0; 8]);

    /// Whether that is the one, in any of the ways to write it: peripheral device addressing on bus 0,
    /// flat space addressing.
    #[must_use]
    pub fn is_zero(self) -> bool {
        matches!(self.0, [0x00 | 0x40, 0, 0, 0, 0, 0, 0, 0])
    }
}

/// The order in which a command wants to be carried out (SAM-5, 8.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attribute {
    /// In any order with others. What transports say without an attribute counts as this.
    Simple,
    /// After everything before it, before everything behind it.
    Ordered,
    /// The task goes to the head of the queue.
    HeadOfQueue,
    /// Not supported, and refused.
    Aca,
}

/// The data that the initiator is prepared for, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedTransfer {
    /// The initiator expects no data transfer.
    Nothing,
    /// It has so much to send.
    Out(u32),
    /// It takes so much.
    In(u32),
}

impl ExpectedTransfer {
    /// Bytes that the initiator has for the command.
    #[must_use]
    pub fn out_bytes(self) -> u32 {
        if let Self::Out(bytes) = self { bytes } else { 0 }
    }

    /// Bytes that the initiator takes.
    #[must_use]
    pub fn in_bytes(self) -> u32 {
        if let Self::In(bytes) = self { bytes } else { 0 }
    }
}

/// A command.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    /// The logical unit that it is for.
    pub lun: Lun,
    /// The command descriptor block; may be longer than its command needs.
    pub cdb: &'a [u8],
    /// The task attribute, which determines its order.
    pub attribute: Attribute,
    /// The data that the initiator expects to move.
    pub expected: ExpectedTransfer,
}
