//! Implements `holdfast cluster recover`. After the metadata group has lost its quorum, this
//! surveys one stopped node and forms a new group from its state. See [`holdfast_meta::recover`].

mod disks;

use holdfast_cluster::{
    peer::{NodeIdentity, PeerPool},
    security,
};
use holdfast_io::text;
use holdfast_link::gate::PeerGate;
use holdfast_local::{DataDir, NodeError, catalogue_backups, clock::now};
use holdfast_meta::{CatalogueExport, CatalogueExportError, Incarnation, MetaError, recover};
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
    /// A human-readable description of the source.
    pub location: String,
    /// The catalogue, or why it is unusable.
    pub found: Result<CatalogueExport, SourceError>,
}

/// Why a source holds no usable catalogue.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The export is not valid.
    #[error(transparent)]
    Export(#[from] CatalogueExportError),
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
    /// No usable catalogue was found. The list has the reason for each source.
    #[error(
        "this node has no catalogue and no replica that identifies a volume; pass an export from \
         another node with --from ({})", .0.join("; ")
    )]
    NoCatalogue(Vec<String>),
    /// The export that the user named is unusable. The text has its path and the reason.
    #[error("cannot use the export {0}; correct --from, or omit it to use this node's own copies")]
    UnusableExport(String),
    /// The catalogue backups cannot be listed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The key store cannot be read.
    #[error(transparent)]
    Keys(#[from] NodeError),
}

/// The observed state of a voter of the old group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterStatus {
    /// The voter is the node that is being recovered.
    Here,
    /// The voter reports that the group is working.
    Works,
    /// The voter responds, but knows of no leader.
    Answers,
    /// The voter does not respond.
    Silent,
}

/// What a stopped node knows about the catalogue and the old group.
#[derive(Debug)]
pub struct RecoverySurvey {
    /// Whether the node has a readable metadata store that the operator does not mean to replace.
    keeps_store: bool,
    /// The id of the surveyed node.
    pub node: NodeId,
    /// All catalogue sources that were found. A new group would start from the first.
    pub sources: Vec<CatalogueSource>,
    /// The old group's voters, each with its address and status.
    pub voters: BTreeMap<NodeId, (String, VoterStatus)>,
    /// Warnings about state that may be missing or outdated, one sentence each.
    pub uncertain: Vec<String>,
    /// The lower bound for the new incarnation, whatever the wall clock reads.
    earliest: Duration,
}

/// The paths to search in addition to the data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchPaths<'a> {
    /// A catalogue export to use instead of the node's own copies.
    pub file: Option<&'a Path>,
    /// Disks that the data directory does not list.
    pub disks: &'a [PathBuf],
    /// The directory of the write-ahead logs, if they are on a separate disk.
    pub log_disk: Option<&'a Path>,
}

/// Inspects a stopped node and probes the voters that it knows, without changing anything.
///
/// # Errors
/// The node has neither a catalogue nor a replica to reconstruct one from, or its files cannot be
/// read.
pub async fn survey(
    data: &DataDir,
    search_paths: SearchPaths<'_>,
) -> Result<RecoverySurvey, SurveyError> {
    let (survey, key_store) = inspect(data, search_paths)?;
    let (node, export) = (survey.node, survey.export());
    let identity = NodeIdentity::new(node, PeerGate::new(key_store, Vec::new(), false));
    identity.set_cluster(export.cluster);
    let answers = recover::probe_voters(Arc::new(PeerPool::new(identity)), node, export).await;
    let state = |id: &NodeId| match answers.get(id) {
        _ if *id == node => VoterStatus::Here,
        Some(true) => VoterStatus::Works,
        Some(false) => VoterStatus::Answers,
        None => VoterStatus::Silent,
    };
    let voters = export.voters().into_iter().map(|(id, at)| (id, (at, state(&id)))).collect();
    Ok(RecoverySurvey { voters, ..survey })
}

/// Returns the survey without its voters, and the keys with which to probe them.
fn inspect(
    data: &DataDir,
    search_paths: SearchPaths<'_>,
) -> Result<(RecoverySurvey, KeyStore), SurveyError> {
    let node = data.node();
    let mut uncertain = Vec::new();
    let mut sources = match search_paths.file {
        Some(file) => vec![read(file)],
        None => sources(data, &mut uncertain)?,
    };
    let (disks, unread) = disks::read(data, search_paths);
    let has_one =
        |sources: &[CatalogueSource]| sources.first().is_some_and(|source| source.found.is_ok());
    if search_paths.file.is_none()
        && !has_one(&sources)
        && let Some(remembered) = disks::catalogue_from_labels(node, &disks)
    {
        sources.insert(0, remembered);
    }
    let Some(Ok(export)) = sources.first().map(|source| source.found.as_ref()) else {
        let causes = sources.iter().filter_map(|source| {
            Some(format!("{}: {}", source.location, source.found.as_ref().err()?))
        });
        return Err(match search_paths.file {
            Some(_) => SurveyError::UnusableExport(causes.collect()),
            None => SurveyError::NoCatalogue(causes.chain(unread).collect()),
        });
    };
    let key_store = security::load(data)?;
    if key_store.is_enrolled(node) {
        uncertain.push(
            "tokens, clients and restricted nodes that were revoked after this copy of the \
             catalogue are valid again: check `holdfast token list`, `holdfast client list` and \
             `holdfast node list`"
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
    // Retention spares what is dated before the recovery, so a clock that is behind must not date
    // the recovery before the newest export.
    let written = sources.iter().find_map(|it| it.found.as_ref().ok()?.written.parse().ok());
    let written = written.and_then(|at: jiff::Timestamp| at.as_duration().try_into().ok());
    let earliest =
        recover::earliest(disks.iter().map(|found| &found.disk)).max(written.unwrap_or_default());
    let stored = recover::load(&data.meta(), node).ok().flatten().map(|it| it.export);
    // The store decides who votes, because the export may predate the other voters.
    let replaced = stored.as_ref().filter(|it| {
        let is_sole_voter = it.voters().into_keys().eq([node]);
        search_paths.file.is_some() && is_sole_voter && it.cluster == export.cluster
    });
    if let Some(replaced) = replaced {
        uncertain.push(format!(
            "--majority-is-lost replaces this node's working catalogue ({} changes) with the \
             export; settings and keys of encrypted volumes that the export lacks are dropped",
            replaced.log_index
        ));
    }
    let keeps_store = stored.is_some() && replaced.is_none();
    let voters = BTreeMap::new();
    Ok((RecoverySurvey { node, keeps_store, sources, voters, uncertain, earliest }, key_store))
}

impl RecoverySurvey {
    /// The catalogue that a new group would start from.
    #[must_use]
    pub fn export(&self) -> &CatalogueExport {
        match self.sources.first().map(|source| &source.found) {
            Some(Ok(export)) => export,
            _ => unreachable!("a survey always has a readable catalogue source"),
        }
    }

    /// Returns the reason to refuse a recovery, if the old group works or can regain its quorum.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        let count = |wanted: &[VoterStatus]| {
            self.voters.values().filter(|(_, voter)| wanted.contains(voter)).count()
        };
        let all = self.voters.len();
        let there = count(&[VoterStatus::Here, VoterStatus::Works, VoterStatus::Answers]);
        if count(&[VoterStatus::Works]) > 0 {
            return Some(
                "the metadata group is working without this node; start the node and it will rejoin".to_owned(),
            );
        }
        // Allow the recovery of a sole voter that has lost its store or has an outdated one, because
        // no peer can restore it.
        (there > all / 2 && (self.keeps_store || all > 1)).then(|| {
            format!(
                "{there} of {all} voters are available, which is a majority; start this node \
                 and the group will resume"
            )
        })
    }

    /// Makes the node the only voter of a new group.
    ///
    /// # Errors
    /// The old group is still viable, or the store cannot be written.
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

/// Lists the node's metadata store and catalogue backups, newest first.
fn sources(data: &DataDir, uncertain: &mut Vec<String>) -> io::Result<Vec<CatalogueSource>> {
    let mut sources = Vec::new();
    let location = "the node's metadata store".to_owned();
    match recover::load(&data.meta(), data.node()) {
        Ok(Some(remains)) => {
            if remains.unconfirmed > 0 {
                uncertain.push(format!(
                    "the last {} changes in the node's store may never have been committed; they are kept",
                    remains.unconfirmed
                ));
            }
            sources.push(CatalogueSource { location, found: Ok(remains.export) });
        }
        Ok(None) => {}
        Err(error) => sources.push(CatalogueSource { location, found: Err(error.into()) }),
    }
    let copies = catalogue_backups::list(&catalogue_backups::dir(data))?;
    sources.extend(copies.iter().map(|copy| read(copy)));
    // The sort is stable, so the store precedes an equally recent backup.
    sources.sort_by_key(|source| {
        let rank = source.found.as_ref().ok().map(|export| (export.incarnation, export.log_index));
        std::cmp::Reverse(rank)
    });
    Ok(sources)
}

/// The size limit of an export, several times that of the largest catalogue even in UTF-16.
const EXPORT_BYTES_MAX: u64 = 1 << 30;

fn read(file: &Path) -> CatalogueSource {
    let text = text::read(file, EXPORT_BYTES_MAX).map_err(SourceError::from);
    let found = text.and_then(|text| Ok(CatalogueExport::from_text(&text)?));
    CatalogueSource { location: file.display().to_string(), found }
}
