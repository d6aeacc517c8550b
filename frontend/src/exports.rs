//! The exports that a handshake can offer, and the access checks for them.

use holdfast_block::Geometry;
use std::pin::Pin;

/// One volume as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// The canonical name: UTF-8 without NUL, at most 4096 bytes.
    pub name: String,
    /// A human-readable description of at most 4096 bytes, which may be empty.
    pub description: String,
    /// Size and constraints.
    pub geometry: Geometry,
}

/// The reason for refusing a client. The text is meant for the client's user, and NBD sends it to
/// the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ClientRefusal(pub String);

/// The directory of exports that handshakes query. All methods answer from memory, except
/// [`Self::refresh`] and [`Self::decide`].
pub trait Exports: Send + Sync {
    /// All exports that may be listed, in the order to list them.
    fn list(&self) -> Vec<Export>;

    /// The export called `name`. The empty name means the default export, which
    /// exists if exactly one export does.
    fn find(&self, name: &str) -> Option<Export> {
        let mut all = self.list();
        if name.is_empty() {
            return if all.len() == 1 { all.pop() } else { None };
        }
        all.into_iter().find(|export| export.name == name)
    }

    /// Checks whether this NBD client may query the export `name`. The error is a human-readable
    /// reason. This check precedes the lookup, so a refusal does not reveal whether the export exists.
    fn permit(&self, name: &str) -> Result<(), ClientRefusal> {
        let _ = name;
        Ok(())
    }

    /// Returns whether the export, or this client's permission, might exist although this server does
    /// not know it yet. If so, the caller must await [`Self::refresh`] before [`Self::permit`].
    fn may_be_stale(&self, name: &str) -> bool {
        let _ = name;
        false
    }

    /// Resolves once the cause of [`Self::may_be_stale`] has passed. The caller then asks again.
    fn refresh<'a>(&'a self, name: &'a str) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        let _ = name;
        Box::pin(std::future::ready(()))
    }

    /// Returns a human-readable explanation of why the export was not found.
    fn not_found_reason(&self, name: &str) -> String {
        let _ = name;
        "no export of this name is served here".to_owned()
    }

    /// Decides whether a client may open an export. Returns the export's current state, or a
    /// human-readable reason for the refusal. `None` means that the caller must await
    /// [`Self::decide`] first. If the returned export is read-only, this NBD client cannot write,
    /// even if others can.
    fn admit(&self, export: &Export) -> Option<Result<Export, ClientRefusal>> {
        Some(Ok(export.clone()))
    }

    /// Resolves once the next [`Self::admit`] of this export has a result.
    fn decide<'a>(&'a self, export: &'a Export) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        let _ = export;
        Box::pin(std::future::ready(()))
    }
}
