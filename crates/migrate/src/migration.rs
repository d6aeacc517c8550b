//! How a run begins a migration or takes it over, and the requests that all phases share.

use crate::{
    Options,
    cluster::{Cluster, Mode},
    error::{Error, Result, require},
    manifests::named,
    objects::Object,
    state::{Phase, State},
};
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};
use std::{cell::Cell, time::Duration};

/// The longest wait for Kubernetes, which allows for slow shutdowns and attachments. A copy is
/// awaited for as long as its pod runs.
const TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct Migration<C> {
    pub(crate) cluster: C,
    pub(crate) namespace: String,
    pub(crate) claim: String,
    /// The name of the ConfigMap, the temporary claim and the pod that copies.
    pub(crate) name: String,
    pub(crate) state: State,
    /// The UID of the ConfigMap, once it exists.
    pub(crate) state_uid: Option<String>,
    /// The run is cleaning up or returning to the old volume, which a signal must not stop.
    pub(crate) is_recovering: bool,
    /// How many lines of the pod's log the user has seen.
    pub(crate) lines_shown: Cell<usize>,
}

impl<C: Cluster> Migration<C> {
    /// Begins a migration or takes one over. Returns `None` if there is nothing to do.
    pub(crate) fn open(cluster: C, namespace: String, options: &Options) -> Result<Option<Self>> {
        let state = State {
            runner: uuid::Uuid::new_v4().to_string(),
            class: options.class.clone().unwrap_or_else(|| "holdfast".to_owned()),
            size: options.size.clone().unwrap_or_default(),
            offline: options.offline,
            node: options.node.clone().unwrap_or_default(),
            ..State::default()
        };
        let (claim, name) = (options.claim.clone(), format!("holdfast-migrate-{}", options.claim));
        let mut it = Self {
            cluster,
            namespace,
            claim,
            name,
            state,
            state_uid: None,
            is_recovering: false,
            lines_shown: Cell::new(0),
        };
        let stored = match it.find::<ConfigMap>(&it.name)? {
            None if options.abort => {
                // The fence outlives a state that was deleted by hand.
                if !options.dry_run {
                    it.delete_fence()?;
                }
                it.cluster.print(&format!("No migration of the claim {it} is under way."));
                None
            }
            None => it.begin(options)?,
            Some(stored) => it.take_over(&State::read(&stored)?, options)?,
        };
        let Some(stored) = stored else { return Ok(None) };
        (it.state, it.state_uid) = (State::read(&stored)?, stored.metadata.uid);
        Ok(Some(it))
    }

    fn begin(&mut self, options: &Options) -> Result<Option<ConfigMap>> {
        if !self.plan()? || options.dry_run {
            return Ok(None);
        }
        require(options.yes || self.cluster.confirm(), Error::Declined)?;
        let map = ConfigMap {
            metadata: named(&self.name),
            data: Some(self.state.data()?),
            ..ConfigMap::default()
        };
        self.create(&map).map(Some)
    }

    fn take_over(&self, stored: &State, options: &Options) -> Result<Option<ConfigMap>> {
        let fits =
            |given: &Option<String>, stored: &str| given.as_ref().is_none_or(|it| it == stored);
        // Release 0.7 may have copied from the named node without pinning it.
        let keeps_node = stored.old_uid.get().is_none() && !stored.node.is_empty();
        for (option, is_same) in [
            ("class", fits(&options.class, &stored.class)),
            ("size", fits(&options.size, &stored.size)),
            ("offline", !options.offline || stored.offline),
            ("node", !keeps_node || fits(&options.node, &stored.node)),
            ("node", stored.source_node.get().is_none_or(|it| fits(&options.node, it))),
        ] {
            require(options.abort || is_same, Error::OtherOption(option))?;
        }
        let phase = format!("{:?}", stored.phase).to_lowercase();
        self.cluster.say(&format!("A migration of the claim {self} is in the phase {phase}."));
        let node = options.node.as_ref().unwrap_or(&stored.node);
        let patch = json!({"data": {"runner": self.state.runner, "node": node}});
        (!options.dry_run).then(|| self.patch(&self.name, &patch)).transpose()
    }

    /// Stores the state with this phase, unless another run has taken it over.
    pub(crate) fn save(&mut self, phase: Phase) -> Result<()> {
        let stored: ConfigMap = self.get(&self.name)?;
        require(State::read(&stored)?.runner == self.state.runner, Error::TakenOver)?;
        let next = State { phase, ..self.state.clone() };
        let metadata = json!({"resourceVersion": stored.metadata.resource_version});
        self.patch::<ConfigMap>(&self.name, &json!({"metadata": metadata, "data": next}))?;
        self.state = next;
        Ok(())
    }

    /// The cluster, unless a signal has asked the run to stop.
    pub(crate) fn api(&self) -> Result<&C> {
        require(self.is_recovering || !self.cluster.is_interrupted(), Error::Interrupted)?;
        Ok(&self.cluster)
    }

    pub(crate) fn find<K: Object>(&self, name: &str) -> Result<Option<K>> {
        self.api()?.get(name)
    }

    pub(crate) fn get<K: Object>(&self, name: &str) -> Result<K> {
        self.find(name)?.ok_or_else(|| Error::Missing(K::KIND, name.to_owned()))
    }

    pub(crate) fn create<K: Object>(&self, object: &K) -> Result<K> {
        self.api()?.create(object, Mode::Real)
    }

    /// Asks whether the object would be admitted, even if it exists.
    pub(crate) fn may_create<K: Object>(&self, object: &K) -> Result<()> {
        match self.api()?.create(object, Mode::DryRun) {
            Err(Error::Api(status)) if status.is_already_exists() => Ok(()),
            answer => answer.map(drop),
        }
    }

    pub(crate) fn patch<K: Object>(&self, name: &str, patch: &Value) -> Result<K> {
        self.api()?.patch(name, patch, Mode::Real)
    }

    pub(crate) fn delete<K: Object>(&self, name: &str) -> Result<()> {
        self.api()?.delete::<K>(name, None)
    }

    pub(crate) fn delete_and_wait<K: Object>(&self, name: &str) -> Result<()> {
        self.delete::<K>(name)?;
        self.wait_for(&format!("the {} {name} to be deleted", K::KIND), |_| {
            Ok(self.find::<K>(name)?.is_none())
        })
    }

    /// Polls a condition, which gets the time for which it has been false.
    pub(crate) fn wait_for(
        &self,
        what: &str,
        holds: impl FnMut(Duration) -> Result<bool>,
    ) -> Result<()> {
        self.wait_up_to(TIMEOUT, what, holds)
    }

    pub(crate) fn wait_up_to(
        &self,
        limit: Duration,
        what: &str,
        mut holds: impl FnMut(Duration) -> Result<bool>,
    ) -> Result<()> {
        let (mut began, mut waited) = (None, Duration::ZERO);
        while !holds(waited)? {
            let now = self.cluster.pause();
            waited = now.saturating_sub(*began.get_or_insert(now));
            require(waited <= limit, Error::Timeout(limit, what.to_owned()))?;
        }
        Ok(())
    }
}

/// Shows the claim's namespace and name.
impl<C> std::fmt::Display for Migration<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.claim)
    }
}
