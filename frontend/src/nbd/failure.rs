//! NBD error codes and their human-readable messages ("Error values").

use super::proto::Errno;
use holdfast_block::BlockError;

/// Maps a device error to an NBD error code and message. Between nodes, the reply to a miscompare
/// also carries its offset.
pub(super) fn explain(error: BlockError) -> (Errno, &'static str) {
    match error {
        BlockError::Invalid => (Errno::Inval, "the request is misaligned or out of range"),
        BlockError::ReadOnly => (Errno::Perm, "the volume is read-only"),
        BlockError::NoSpace => (Errno::NoSpc, "the disks that hold this volume are full"),
        BlockError::Io => (Errno::Io, "the data could not be read or written"),
        BlockError::TimedOut => (Errno::Io, "the request timed out"),
        BlockError::Stopped => (Errno::Shutdown, "the volume is no longer served here"),
        // ENOTSUP is reserved for fast zeroing, which request validation handles.
        BlockError::Unsupported => (Errno::Inval, "not supported"),
        BlockError::Miscompare { .. } => (Errno::IlSeq, "miscompare: the data does not match"),
        BlockError::Uncertain => (Errno::Io, "the request may have been executed"),
        BlockError::Superseded => (Errno::Stale, refusal(Errno::Stale)),
    }
}

/// Returns the message for a request that was refused before it reached the device.
pub(super) fn refusal(error: Errno) -> &'static str {
    match error {
        Errno::Perm => "the export is read-only",
        Errno::NoSpc => "the request goes beyond the end of the export",
        Errno::Overflow => "the request is longer than the advertised maximum",
        Errno::NotSup => "fast zeroing without a hole is not supported",
        Errno::Inval => "unknown command or flag, misaligned, too long, or out of range",
        Errno::Io | Errno::IlSeq => "input/output error",
        Errno::Shutdown => "the server is stopping",
        Errno::Stale => "a newer connection of the same client has replaced this one",
    }
}
