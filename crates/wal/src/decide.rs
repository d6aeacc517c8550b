//! The recovery decision table. It maps what recovery finds at the next frame position to a
//! verdict, depending on whether that position is below the highest durable mark.

use std::fmt;

/// What recovery finds at the position where it expects the next frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Finding {
    /// The expected frame, complete and valid.
    Intact,
    /// The end of the ring. Reading further would wrap into the start of the log.
    RingEnd,
    /// A block of zeroes, which was never written or has been wiped.
    NeverWritten,
    /// Bytes that do not start like a frame.
    NotAFrame,
    /// The magic number is present, but the header fails its checksum.
    BadChecksum,
    /// A valid frame that belongs to another log.
    OtherStream,
    /// A valid frame from an earlier use of the segment, or one written for another position.
    StaleSegment,
    /// A valid frame for this position that does not chain to the previous frame.
    WrongChain,
    /// A valid, correctly chained frame from a superseded incarnation.
    OlderIncarnation,
    /// A valid header with a payload block that fails its checksum.
    TornPayload,
    /// A complete frame with an entry whose external data is missing.
    ExternalMissing,
}

/// The action that recovery takes for a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecoveryVerdict {
    /// The frame is part of the log, and recovery continues after it.
    Accept,
    /// The log ends here. No durable mark covers this position, so it is treated as an
    /// unacknowledged tail.
    Tail,
    /// A frame that was once durable is missing, so the log is suspect.
    Damage,
}

impl Finding {
    /// Every row of the table.
    pub const ALL: [Self; 11] = [
        Self::Intact,
        Self::RingEnd,
        Self::NeverWritten,
        Self::NotAFrame,
        Self::BadChecksum,
        Self::OtherStream,
        Self::StaleSegment,
        Self::WrongChain,
        Self::OlderIncarnation,
        Self::TornPayload,
        Self::ExternalMissing,
    ];
}

/// Looks up the verdict for a finding. `below_mark` is true if the position is below the highest
/// durable mark seen, which proves that a frame there was once durable.
#[must_use]
pub const fn decide(finding: Finding, below_mark: bool) -> RecoveryVerdict {
    match (finding, below_mark) {
        (Finding::Intact, _) => RecoveryVerdict::Accept,
        (
            Finding::RingEnd
            | Finding::NeverWritten
            | Finding::NotAFrame
            | Finding::BadChecksum
            | Finding::OtherStream
            | Finding::StaleSegment
            | Finding::WrongChain
            | Finding::OlderIncarnation
            | Finding::TornPayload
            | Finding::ExternalMissing,
            false,
        ) => RecoveryVerdict::Tail,
        (
            Finding::RingEnd
            | Finding::NeverWritten
            | Finding::NotAFrame
            | Finding::BadChecksum
            | Finding::OtherStream
            | Finding::StaleSegment
            | Finding::WrongChain
            | Finding::OlderIncarnation
            | Finding::TornPayload
            | Finding::ExternalMissing,
            true,
        ) => RecoveryVerdict::Damage,
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Intact => "an intact frame",
            Self::RingEnd => "end of the ring",
            Self::NeverWritten => "never written",
            Self::NotAFrame => "not a frame",
            Self::BadChecksum => "a header that does not match its checksum",
            Self::OtherStream => "a frame of another log",
            Self::StaleSegment => "a frame of an earlier life of the segment",
            Self::WrongChain => "a frame that does not follow the one before",
            Self::OlderIncarnation => "a frame of an earlier incarnation",
            Self::TornPayload => "a frame whose payload does not match its checksums",
            Self::ExternalMissing => "a frame whose data elsewhere is missing",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The decision table of docs/format/wal.md. Its columns are the finding, the verdict above
    /// every durable mark, and the verdict below a mark.
    const TABLE: [(Finding, RecoveryVerdict, RecoveryVerdict); 11] = [
        (Finding::Intact, RecoveryVerdict::Accept, RecoveryVerdict::Accept),
        (Finding::RingEnd, RecoveryVerdict::Tail, RecoveryVerdict::Damage),
        (Finding::NeverWritten, RecoveryVerdict::Tail, RecoveryVerdict::Damage),
        (Finding::NotAFrame, RecoveryVerdict::Tail, RecoveryVerdict::Damage),
        (Finding::BadChecksum, RecoveryVerdict::Tail, RecoveryVerdict::Damage),
        (Finding::OtherStream, RecoveryVerdict::Tail, RecoveryVerdict::Damage),
        (Finding::StaleSegment, RecoveryVerdict::Tail, RecoveryVerdict::Damage),
        (Finding::WrongChain, RecoveryVerdict::Tail, RecoveryVerdict::Damage),
        (Finding::OlderIncarnation, RecoveryVerdict::Tail, RecoveryVerdict::Damage),
        (Finding::TornPayload, RecoveryVerdict::Tail, RecoveryVerdict::Damage),
        (Finding::ExternalMissing, RecoveryVerdict::Tail, RecoveryVerdict::Damage),
    ];

    #[test]
    fn every_row_is_decided_as_documented() {
        assert_eq!(
            TABLE.map(|(finding, ..)| finding),
            Finding::ALL,
            "the table lists each finding once"
        );
        for (finding, above, below) in TABLE {
            assert_eq!(decide(finding, false), above, "{finding:?} above every durable mark");
            assert_eq!(decide(finding, true), below, "{finding:?} below a durable mark");
        }
    }
}
