//! Pins the identity of the source, and refuses any other one. A pass deletes whatever its source
//! lacks, so a pass from the wrong source would destroy the copy and then verify it.

use crate::{
    checks::Users,
    cluster::Cluster,
    error::{Change, Error, Refusal, Result, require},
    migration::Migration,
    objects::{Claim, Object, Volume, access_modes},
    report::{Contents, Survey},
};
use k8s_openapi::api::core::v1::{Node, NodeSelectorRequirement};
use kube::api::ListParams;

/// The source as it is now. Its objects are the pinned ones.
pub(crate) struct Source {
    pub(crate) claim: Claim,
    pub(crate) volume: Volume,
    pub(crate) users: Users,
    /// The node on which the pod that copies must run, if that matters.
    pub(crate) node: Option<Node>,
    /// Whether several nodes can mount the volume, and each finds other contents in it.
    pub(crate) is_ambiguous: bool,
}

impl Source {
    pub(crate) fn node_name(&self) -> Option<&str> {
        self.node.as_ref().map(Object::name)
    }
}

/// Proof that the running pod reads the pinned source. Every request for a pass needs it.
pub(crate) struct Admitted(());

/// Whether a volume is a path that its affinity does not tie to one node.
pub(crate) fn depends_on_node(volume: &Volume) -> bool {
    let Some(spec) = &volume.spec else { return false };
    let names_one_node = |it: &NodeSelectorRequirement| {
        matches!(&*it.key, "kubernetes.io/hostname" | "metadata.name")
            && it.operator == "In"
            && matches!(it.values.as_deref(), Some([_]))
    };
    let required = spec.node_affinity.as_ref().and_then(|it| it.required.as_ref());
    let is_tied = match required.map(|it| &it.node_selector_terms[..]) {
        Some([term]) => {
            term.match_expressions.iter().chain(&term.match_fields).flatten().any(names_one_node)
        }
        _ => false,
    };
    (spec.host_path.is_some() || spec.local.is_some()) && !is_tied
}

impl<C: Cluster> Migration<C> {
    /// Reads the claim, its volume, its pods and the node with its data, and pins what is new.
    pub(crate) fn source(&mut self) -> Result<Source> {
        let claim: Claim = self.get(&self.claim)?;
        require(self.state.uid.pin(claim.uid()), Change::Replaced("claim"))?;
        self.check_claim(&claim)?;
        let (volume, users): (Volume, _) = (self.get(&self.state.old)?, self.users()?);
        let named = Some(self.state.node.clone()).filter(|it| !it.is_empty());
        let (name, is_ambiguous) = match depends_on_node(&volume) {
            true => self.locate_path(&users, named.as_deref())?,
            false => (users.node.clone().or(named.clone()), false),
        };
        require(self.state.old_uid.pin(volume.uid()), Change::Replaced("PersistentVolume"))?;
        if let Some((found, named)) = name.clone().zip(named) {
            require(found == named, Refusal::OtherNode { found, named })?;
        }
        let node = name.map(|name| self.usable_node(&name)).transpose()?;
        if let Some(node) = node.as_ref().filter(|_| self.state.source_node.get().is_some()) {
            self.pin_node(node)?;
        }
        // The controllers must be known when their pods are gone.
        let mut owners = users.owners.clone();
        owners.extend(self.state.owners.split_whitespace().map(String::from));
        self.state.owners = Vec::from_iter(owners).join(" ");
        Ok(Source { claim, volume, users, node, is_ambiguous })
    }

    /// Returns the node with a host path's data, and whether there are other nodes. The first pod that
    /// is seen settles it. The user's word settles it only when the path there is admitted.
    fn locate_path(
        &mut self,
        users: &Users,
        named: Option<&str>,
    ) -> Result<(Option<String>, bool)> {
        let nodes = self.api()?.list::<Node>(&ListParams::default().limit(2))?;
        let (is_ambiguous, state) = (nodes.len() > 1, &mut self.state);
        let is_of_earlier_release = self.state_uid.is_some() && state.old_uid.get().is_none();
        if is_of_earlier_release {
            match state.seen_on.get().or(named) {
                Some(node) => _ = state.source_node.pin(node),
                None => require(!is_ambiguous, Refusal::Unrecorded)?,
            }
        }
        if let Some(found) = &users.node {
            let is_same = state.source_node.pin(found) && state.seen_on.pin(found);
            let pinned = state.source_node.to_string();
            require(is_same, Change::Moved { pinned, found: found.clone() })?;
        }
        let name = state.source_node.get().or(named);
        require(name.is_some() || !is_ambiguous, Refusal::Unlocated)?;
        Ok((name.or(nodes.first().map(Object::name)).map(String::from), is_ambiguous))
    }

    fn pin_node(&mut self, node: &Node) -> Result<()> {
        let is_same =
            self.state.source_node.pin(node.name()) && self.state.node_uid.pin(node.uid());
        require(is_same, Change::Replaced("node"))
    }

    /// Compares what the pod sees with the pins, and stores them before the pod copies anything.
    pub(crate) fn admit(&mut self, source: &Source) -> Result<Admitted> {
        match self.survey()? {
            Some(survey) => self.check_survey(source, &survey)?,
            None => self.check_unsurveyed(source)?,
        }
        if let Some(node) = source.node.as_ref().filter(|_| depends_on_node(&source.volume)) {
            self.pin_node(node)?;
        }
        self.state.source_changed = false;
        self.save(self.state.phase).map(|()| Admitted(()))
    }

    pub(crate) fn check_survey(&mut self, source: &Source, survey: &Survey) -> Result<()> {
        let state = &mut self.state;
        require(survey.contents != Contents::Lost, Change::Emptied)?;
        // A pod alone proves little, because it may itself have started on the wrong node.
        let may_be_empty = !source.is_ambiguous || state.seen_on.get() == Some(&state.node);
        let node = source.node_name().unwrap_or_default().to_owned();
        require(survey.contents == Contents::Present || may_be_empty, Refusal::Empty(node))?;
        let is_same = state.origin.pin(&survey.origin);
        let pinned = state.origin.to_string();
        require(is_same, Change::Origin { pinned, found: survey.origin.clone() })
    }

    /// An image that makes no surveys may copy only if nothing depends on one.
    pub(crate) fn check_unsurveyed(&self, source: &Source) -> Result<()> {
        let is_located = !source.is_ambiguous || self.state.seen_on.get().is_some();
        require(is_located && self.state.origin.get().is_none(), Refusal::OldImage)
    }

    /// Succeeds only if a new pod finds the pinned source with files, or the copy without any.
    pub(crate) fn check_copy_is_spare(&mut self) -> Result<()> {
        require(self.has_source()?, Error::Unsurveyed("it is gone or has changed"))?;
        let source = self.source()?;
        let is_taken =
            access_modes(&source.claim) == ["ReadWriteOncePod"] && source.users.node.is_some();
        require(!is_taken, Error::Unsurveyed("it is ReadWriteOncePod and in use"))?;
        self.cluster.say("Checking the old volume before the copy is deleted.");
        self.restart_copier(&source)?;
        let survey = self.survey()?.ok_or(Error::Unsurveyed("the cluster's image is too old"))?;
        match survey.contents {
            Contents::Empty => Ok(()),
            Contents::Present | Contents::Lost => self.check_survey(&source, &survey),
        }
    }

    /// Whether the source's objects are the pinned ones, and no run has found other contents.
    fn has_source(&self) -> Result<bool> {
        let state = &self.state;
        let has_node = match state.source_node.get().or(state.seen_on.get()) {
            Some(name) => self.has_pinned::<Node>(name, state.node_uid.get())?,
            None => true,
        };
        Ok(!state.source_changed
            && has_node
            && self.has_pinned::<Volume>(&state.old, state.old_uid.get())?
            && self.has_old_claim()?)
    }

    pub(crate) fn has_old_claim(&self) -> Result<bool> {
        Ok(self.find(&self.claim)?.is_some_and(|it| self.is_old(&it)))
    }

    pub(crate) fn is_old(&self, claim: &Claim) -> bool {
        self.state.uid.get() == Some(claim.uid()) && !claim.is_deleted()
    }

    fn has_pinned<K: Object>(&self, name: &str, uid: Option<&str>) -> Result<bool> {
        Ok(self
            .find::<K>(name)?
            .is_some_and(|it| !it.is_deleted() && uid.is_none_or(|uid| uid == it.uid())))
    }
}
