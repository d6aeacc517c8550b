//! What the handshake may offer, and who may have it.

use holdfast_block::Geometry;
use std::pin::Pin;

/// One volume as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// Its canonical name: UTF-8, no NUL, at most 4096 bytes.
    pub name: String,
    /// For people; may be empty. At most 4096 bytes.
    pub description: String,
    /// Size and constraints.
    pub geometry: Geometry,
}

/// The directory of exports, asked during handshakes. Answers come from memory, except for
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

    /// Whether this client of NBD may ask about the export that it calls `name`, or the reason why
    /// not, for people. Asked before all else, so a refusal does not tell whether there is one.
    fn permit(&self, name: &str) -> Result<(), String> {
        let _ = name;
        Ok(())
    }

    /// Whether there may be an export of this name that this server has not heard of yet:
    /// [`Self::refresh`] has to find that out first.
    fn may_be_stale(&self, name: &str) -> bool {
        let _ = name;
        false
    }

    /// Returns when [`Self::may_be_stale`] is false for this name.
    fn refresh<'a>(&'a self, name: &'a str) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        let _ = name;
        Box::pin(std::future::ready(()))
    }

    /// Why there is no export of this name, for people.
    fn not_found_reason(&self, name: &str) -> String {
        let _ = name;
        "no export of this name is served here".to_owned()
    }

    /// Whether a client may begin with an export: the export as it is now, or the reason why not,
    /// for people. `None`: [`Self::decide`] has to find that out first. If it is called read-only
    /// here, it is so for this client of NBD, whatever others may do.
    fn admit(&self, export: &Export) -> Option<Result<Export, String>> {
        Some(Ok(export.clone()))
    }

    /// Returns when the next [`Self::admit`] of this export has an answer.
    fn decide<'a>(&'a self, export: &'a Export) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        let _ = export;
        Box::pin(std::future::ready(()))
    }
}
