//! `holdfast cluster recover`: what is left of a metadata group that lost its majority, seen from one
//! stopped node, and a new group from that. See [`holdfast_meta::recover`].

mod disks;

use crate::{
    DataDir, NodeError,
    clock::now,
    peer::{NodeIdentity, PeerPool},
    security,
    storage::catalogue_backups,
};
use holdfast_io::text;
use holdfast_link::gate::PeerGate;
use holdfast_meta::{CatalogueExport, ExportError, Incarnation, MetaError, recover};
use holdfast_trust::KeyStore;
use holdfast_types::NodeId;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// Where a catalogue was found.
#[derive(Debug)]
pub struct CatalogueSource {
    /// In words.
    pub place: String,
    /// The catalogue, or why it is of no use.
    pub found: Result<CatalogueExport, SourceError>,
}

/// Why a place holds no usable catalogue.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The export is not valid.
    #[error(transparent)]
    Export(#[from] ExportError),
    /// The replica labels do not form a valid catalogue.
    #[error(transparent)]
    Labels(#[from] holdfast_meta::Rejected),
    /// The metadata store cannot be read.
    #[error(transparent)]
    Meta(#[from] MetaError),
}

/// Why a node cannot be surveyed.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// Nothing usable was found; the list says why for each place.
    #[error(
        "this node has no catalogue and no replica that identifies a volume; pass an export from \
         another node with --from ({})", .0.join("; ")
    )]
    NoCatalogue(Vec<String>),
    /// The catalogue backups cannot be listed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The key store cannot be read.
    #[error(transparent)]
    Keys(#[from] NodeError),
}

/// A voter of the lost group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterStatus {
    /// The node that is asked.
    Here,
    /// It says that the group works.
    Works,
    /// It answers, and knows no leader.
    Answers,
    /// It does not answer.
    Silent,
}

/// What one node can tell.
#[derive(Debug)]
pub struct RecoverySurvey {
    /// Whether the node's metadata store can be read.
    has_store: bool,
    /// The node.
    pub node: NodeId,
    /// Everything that was found. The first is what a new group would begin with.
    pub sources: Vec<CatalogueSource>,
    /// Who voted, where, and whether it is there.
    pub voters: BTreeMap<NodeId, (String, VoterStatus)>,
    /// What may be wrong, one sentence each.
    pub uncertain: Vec<String>,
    /// The lower bound for the new incarnation, whatever the wall clock reads.
    earliest: Duration,
}

/// Where to look beside the data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchPaths<'a> {
    /// An export to be used in place of what the node has.
    pub file: Option<&'a Path>,
    /// Disks that the data directory does not list.
    pub disks: &'a [PathBuf],
    /// Where the logs of the disks are, if that is on another disk.
    pub log_disk: Option<&'a Path>,
}

/// Looks at a stopped node, and for the voters that it knows. Nothing is changed.
///
/// # Errors
/// There is no catalogue, nor any replica to make one of.
pub async fn survey(
    data: &DataDir,
    places: SearchPaths<'_>,
) -> Result<RecoverySurvey, SurveyError> {
    let node = data.node();
    let mut uncertain = Vec::new();
    let mut sources = match places.file {
        Some(file) => vec![read(file)],
        None => sources(data, &mut uncertain)?,
    };
    let (disks, unread) = disks::read(data, places);
    let has_one =
        |sources: &[CatalogueSource]| sources.first().is_some_and(|source| source.found.is_ok());
    if places.file.is_none()
        && !has_one(&sources)
        && let Some(remembered) = disks::catalogue_from_labels(node, &disks)
    {
        sources.insert(0, remembered);
    }
    let Some(Ok(export)) = sources.first().map(|source| source.found.as_ref()) else {
        let causes = sources.iter().filter_map(|source| {
            Some(format!("{}: {}", source.place, source.found.as_ref().err()?))
        });
        let causes = causes.chain(unread).collect();
        return Err(SurveyError::NoCatalogue(causes));
    };
    let key_store = security::load(data)?;
    if key_store.is_enrolled(node) {
        uncertain.push(
            "tokens and clients that were revoked after this copy of the catalogue are valid \
             again: check `holdfast token list` and `holdfast client list`"
                .to_owned(),
        );
    } else if key_store.trust_store().is_secure() || export.catalogue().trust_store().is_secure() {
        uncertain.push(
            "this node has no cluster key, so it cannot check whether other nodes are running; \
             the cluster gets a new certificate authority, all tokens and client certificates \
             become invalid, and each surviving node must rejoin with a new token after you \
             delete its file `keys`"
                .to_owned(),
        );
    }
    let identity = NodeIdentity::new(node, PeerGate::new(key_store, Vec::new(), false));
    identity.set_cluster(export.cluster);
    let answer = recover::probe_voters(Arc::new(PeerPool::new(identity)), node, export).await;
    let state = |id: &NodeId| match answer.get(id) {
        _ if *id == node => VoterStatus::Here,
        Some(true) => VoterStatus::Works,
        Some(false) => VoterStatus::Answers,
        None => VoterStatus::Silent,
    };
    let voters = export.voters().into_iter().map(|(id, at)| (id, (at, state(&id)))).collect();
    if !export.written.is_empty() {
        let written = &export.written;
        uncertain.push(format!(
            "changes made since {written}, when the export was written, are missing"
        ));
    }
    uncertain.push(match export.log_index {
        0 => "other nodes may know more, so check them too: a surviving metadata store or an \
             export is more complete than the disks"
            .to_owned(),
        log_index => format!(
            "changes that the lost voters committed after change {log_index} are unknown; check \
             the other surviving nodes too, and recover the one with the highest change number"
        ),
    });
    uncertain.extend(unread);
    uncertain.extend(disks::uncertain(export, &disks));
    let earliest = recover::earliest(disks.iter().map(|found| &found.disk));
    let has_store = matches!(recover::load(&data.meta(), node), Ok(Some(_)));
    Ok(RecoverySurvey { node, has_store, sources, voters, uncertain, earliest })
}

impl RecoverySurvey {
    /// What a new group would begin with.
    #[must_use]
    pub fn export(&self) -> &CatalogueExport {
        match self.sources.first().map(|source| &source.found) {
            Some(Ok(export)) => export,
            _ => unreachable!("there is no survey without one"),
        }
    }

    /// Why the group must not be replaced: it is there.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        let count = |wanted: &[VoterStatus]| {
            self.voters.values().filter(|(_, voter)| wanted.contains(voter)).count()
        };
        let (all, there) = (
            self.voters.len(),
            count(&[VoterStatus::Here, VoterStatus::Works, VoterStatus::Answers]),
        );
        if count(&[VoterStatus::Works]) > 0 {
            return Some(
                "the metadata group is working without this node; start the node and it will rejoin".to_owned(),
            );
        }
        // A sole voter that has lost its store has no peer to get it back from.
        (there > all / 2 && (self.has_store || all > 1)).then(|| {
            format!(
                "{there} of {all} voters are available, which is a majority; start this node \
                 and the group will resume"
            )
        })
    }

    /// Makes the node the only voter of a new group.
    ///
    /// # Errors
    /// The group is there, or the store cannot be written.
    pub fn execute(&self, data: &DataDir) -> Result<Incarnation, NodeError> {
        if let Some(refusal) = self.refusal() {
            return Err(MetaError::Config(refusal).into());
        }
        // A cluster that was secure stays so, however old the catalogue is.
        let (mut export, mut key_store) = (self.export().clone(), security::load(data)?);
        let is_own =
            key_store.trust_store().version() >= export.catalogue().trust_store().version();
        if !is_own {
            key_store.follow(self.node, export.catalogue().trust_store());
        }
        if key_store.trust_store().is_secure() && !key_store.is_enrolled(self.node) {
            key_store = KeyStore::recreate(key_store.trust_store(), self.node)
                .map_err(|cause| NodeError::Security(cause.0))?;
            security::store(data, &key_store)?;
            export = export.with_trust_store(key_store.trust_store().clone(), false);
        } else if is_own {
            export = export.with_trust_store(key_store.trust_store().clone(), true);
        }
        Ok(recover::rebuild(&data.meta(), self.node, &export, now().max(self.earliest))?)
    }
}

/// What the node has, the newest first.
fn sources(data: &DataDir, uncertain: &mut Vec<String>) -> io::Result<Vec<CatalogueSource>> {
    let mut sources = Vec::new();
    let place = "the node's metadata store".to_owned();
    match recover::load(&data.meta(), data.node()) {
        Ok(Some(remains)) => {
            if remains.unconfirmed > 0 {
                uncertain.push(format!(
                    "the last {} changes in the node's store may never have been committed; they are kept",
                    remains.unconfirmed
                ));
            }
            sources.push(CatalogueSource { place, found: Ok(remains.export) });
        }
        Ok(None) => {}
        Err(error) => sources.push(CatalogueSource { place, found: Err(error.into()) }),
    }
    let copies = catalogue_backups::list(&catalogue_backups::dir(data))?;
    sources.extend(copies.iter().map(|copy| read(copy)));
    // Stable: the store before a copy that is as new.
    sources.sort_by_key(|source| {
        let rank = source.found.as_ref().ok().map(|export| (export.incarnation, export.log_index));
        std::cmp::Reverse(rank)
    });
    Ok(sources)
}

/// Several times the export of a catalogue that is at its limits, also as UTF-16.
const EXPORT_BYTES_MAX: u64 = 1 << 30;

fn read(file: &Path) -> CatalogueSource {
    let text = text::read(file, EXPORT_BYTES_MAX).map_err(SourceError::from);
    let found = text.and_then(|text| Ok(CatalogueExport::from_text(&text)?));
    CatalogueSource { place: file.display().to_string(), found }
}
