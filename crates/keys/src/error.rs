//! Why a key was not wrapped or unwrapped.

/// The reason why a key could not be generated, wrapped or unwrapped. No variant holds a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The keyring is empty.
    #[error(
        "this node has no wrapping key; start it with --wrapping-key file:PATH, env:NAME or vault:URL, \
         or set `encryption` in the Helm chart"
    )]
    NoSource,
    /// A source is unreadable or unreachable, or has refused the request.
    #[error("wrapping key {name}: {why}")]
    Source {
        /// The source, as it was given.
        name: String,
        /// Cause and remedy.
        why: String,
    },
    /// No source has the wrapping key that this volume key needs.
    #[error(
        "the volume's key is wrapped by {wanted}, which this node lacks; add that key to --wrapping-key"
    )]
    Missing {
        /// The missing wrapping key, as [`crate::wrapped_by`] names it.
        wanted: String,
    },
    /// The wrapping key matches, but the wrapped key was modified or belongs to another volume.
    #[error(
        "the wrapped key was modified or belongs to another volume; restore it from an export of the catalogue"
    )]
    Changed,
    /// The text is not a wrapped key of a known version.
    #[error("the wrapped key is damaged or of a newer version; upgrade this node")]
    Malformed,
    /// The kernel's random number generator failed.
    #[error("cannot get random bytes from the kernel; allow the system call getrandom")]
    Random,
}
