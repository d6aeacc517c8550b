//! The state machine. Every phase can be repeated from its start.
//!
//! ```text
//! copying ──▶ pausing ──▶ switching ──▶ (the ConfigMap is deleted)
//!    ▲           │            │
//!    └────── reverting ◀──────┘  only while the old claim exists
//! ```

use crate::{
    cluster::Cluster,
    error::{Error, Refusal, Result, require},
    manifests::{FLUX_RECONCILE, UNSTORED_SUCCESSOR, is_declared},
    migration::Migration,
    objects::{Claim, DRIVER, Object as _, Volume, is_bound, reclaim_policy, volume_name},
    source::depends_on_node,
    state::{Phase, State},
};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::Preconditions;
use serde_json::{Value, json};
use std::time::Duration;

/// A ResourceQuota notices deleted claims at the latest with its full recount, every five minutes.
const QUOTA_DELAY: Duration = Duration::from_secs(330);
/// Holdfast's controller labels volumes every 30 s, and a label reaches a backup target 5 s later.
const SUCCESSION_DELAY: Duration = Duration::from_secs(90);
/// The arguments of `kubectl patch` that make a provisioner delete a released volume.
const DELETES: &str = r#"-p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'"#;

impl<C: Cluster> Migration<C> {
    /// Completes or aborts the migration. After a failure, the application goes back to the old
    /// volume if it still can.
    pub(crate) fn run(&mut self, abort: bool) -> Result<()> {
        let Err(cause) = (if abort { self.abort() } else { self.complete() }) else {
            return Ok(());
        };
        self.is_recovering = true;
        if matches!(cause, Error::SourceChanged(_)) {
            self.state.source_changed = true;
            // The cause matters more to the user than a failure to note it.
            let _ = self.save(self.state.phase);
        }
        let (cause, command) = (Box::new(cause), self.command());
        Err(match self.state.phase == Phase::Copying || self.turn_back().is_ok() {
            true => Error::TurnedBack { cause, command },
            false => Error::Stranded { cause, command },
        })
    }

    fn complete(&mut self) -> Result<()> {
        self.adopt()?;
        loop {
            match self.state.phase {
                Phase::Copying => self.copy()?,
                Phase::Pausing => self.pause()?,
                Phase::Reverting => self.revert()?,
                Phase::Switching => return self.switch(),
            }
        }
    }

    /// Continues a migration of an earlier release, which has pinned nothing. A new pod surveys the
    /// source, and a verified copy of a host path is verified again.
    fn adopt(&mut self) -> Result<()> {
        if self.state.old_uid.get().is_some() || !self.has_old_claim()? {
            return Ok(());
        }
        if self.state.phase == Phase::Switching {
            if !depends_on_node(&self.get(&self.state.old)?) {
                return Ok(());
            }
            self.void_commit()?;
            self.restore_policies()?;
            self.save(Phase::Pausing)?;
        }
        self.delete_and_wait::<Pod>(&self.name)
    }

    fn copy(&mut self) -> Result<()> {
        let source = self.source()?;
        if self.copier(&source)?.is_spent() {
            self.delete_and_wait::<Pod>(&self.name)?;
        }
        if !self.state.offline {
            self.cluster.say("Copying while the claim stays in use.");
            self.start_copier(&source)?;
            self.catch_up(&source)?;
        }
        self.save(Phase::Pausing)
    }

    fn pause(&mut self) -> Result<()> {
        let fence = self.raise_fence()?;
        let source = self.source()?;
        if !source.users.pods.is_empty() {
            require(!self.copier(&source)?.is_spent(), Error::CopierLost)?;
            self.save(Phase::Pausing)?;
            self.cluster.say(&format!("Stopping {}.", source.users.pods.join(" ")));
            for pod in &source.users.pods {
                self.delete::<Pod>(pod)?;
            }
            self.wait_for("the claim's pods to stop", |_| Ok(self.users()?.pods.is_empty()))?;
        }
        self.cluster.say("Copying the rest, and verifying the copy.");
        self.start_copier(&source)?;
        self.verify(&source, &fence)?;
        let old: Volume = self.get(&self.state.old)?;
        let new: Volume = self.get(volume_name(&self.get(&self.name)?).ok_or(Refusal::Unbound)?)?;
        // Whoever has protected the old volume from deletion wants the same for the new one.
        let is_retained = reclaim_policy(&old) == "Retain" || is_declared(&source.claim);
        self.state.policy = if is_retained { "Retain" } else { reclaim_policy(&new) }.to_owned();
        self.state.old_policy = reclaim_policy(&old).to_owned();
        self.state.claim = json!(self.new_claim(&source.claim, new.name())).to_string();
        (self.state.new, self.state.fence) = (new.name().to_owned(), fence);
        self.save(Phase::Switching)
    }

    /// Deleting the old claim commits the migration, because no pod can start on it afterwards.
    fn switch(&mut self) -> Result<()> {
        let State { old, new, claim, uid, policy, .. } = self.state.clone();
        // The user's permissions apply, so the ConfigMap must not choose the claim's name or volume.
        let claim = self.new_claim(&serde_json::from_str(&claim).map_err(Error::State)?, &new);
        self.cluster.say("Switching the claim to the new volume.");
        let found = self.find::<Claim>(&self.claim)?;
        if let Some(Claim { metadata, .. }) = found.clone().filter(|it| self.is_old(it)) {
            self.set_policy(&old, "Retain")?;
            self.set_policy(&new, "Retain")?;
            let has_held = self.fence_id()? == self.state.fence && self.users()?.pods.is_empty();
            require(has_held, Error::FenceBroken)?;
            // This proves that no other run had taken over when the claim was read.
            self.save(Phase::Switching)?;
            let unchanged =
                Preconditions { uid: metadata.uid, resource_version: metadata.resource_version };
            self.api()?.delete::<Claim>(&self.claim, Some(unchanged))?;
        }
        if found.as_ref().and_then(volume_name) != Some(&new) {
            let is_free = found.is_none_or(|it| uid.get() == Some(it.uid()));
            require(is_free, Error::ClaimTaken(new.clone()))?;
            self.replace_claim(&claim)?;
        }
        self.lift_fence()?;
        // The creation has made this command the manager of every field. Helm and other tools that
        // apply on the server could then change none.
        let managers = claim.metadata.managed_fields.as_deref().unwrap_or_default();
        self.patch::<Claim>(&self.claim, &json!({"metadata": {"managedFields": managers}}))?;
        self.wait_for("the new claim to be bound", |_| Ok(is_bound(&self.get(&self.claim)?)))?;
        // An earlier release may have chosen the policy, and knew fewer tools.
        self.set_policy(&new, if is_declared(&claim) { "Retain" } else { &policy })?;
        let succession = self.await_succession();
        self.is_recovering = true;
        self.report(&claim, succession);
        self.delete::<ConfigMap>(&self.name)
    }

    fn replace_claim(&self, claim: &Claim) -> Result<()> {
        // Someone else may have deleted the old claim before the new volume was retained.
        self.set_policy(&self.state.new, "Retain")?;
        self.delete::<Pod>(&self.name)?;
        self.delete_and_wait::<Claim>(&self.name)?;
        self.wait_for("the old claim to be deleted", |_| {
            Ok(self.find::<Claim>(&self.claim)?.is_none())
        })?;
        let reference = json!({"name": self.claim, "uid": null, "resourceVersion": null});
        self.patch_volume(&self.state.new, &json!({"spec": {"claimRef": reference}}))?;
        let mut is_shown = false;
        self.wait_for("the new claim to be admitted", |waited| match self.create(claim) {
            Err(Error::Api(status)) if status.is_forbidden() && waited < QUOTA_DELAY => {
                if !std::mem::replace(&mut is_shown, true) {
                    self.cluster.say(&format!("Trying again: {}", status.message));
                }
                Ok(false)
            }
            created => created.map(|_| true),
        })
    }

    /// Waits until the backup targets of an old Holdfast volume name its successor (ADR 0103).
    fn await_succession(&self) -> Result<()> {
        let State { old, new, .. } = &self.state;
        let csi = self.find::<Volume>(old)?.and_then(|it| it.spec?.csi);
        if csi.is_none_or(|it| it.driver != DRIVER) {
            return Ok(());
        }
        self.cluster.say("The pods can start. Recording the switch in the old volume's backups.");
        self.patch_volume(old, &json!({"metadata": {"annotations": {UNSTORED_SUCCESSOR: new}}}))?;
        self.wait_up_to(SUCCESSION_DELAY, "Holdfast's controller and the backup targets", |_| {
            Ok(!self.get::<Volume>(old)?.has_annotation(UNSTORED_SUCCESSOR))
        })
    }

    fn report(&self, claim: &Claim, succession: Result<()>) {
        let State { old, new, class, .. } = &self.state;
        self.cluster.print(&format!(
            "The claim {self} now uses the Holdfast volume {new}, and its pods can start."
        ));
        self.cluster.print(&match &succession {
            _ if self.state.is_empty => format!("THE CLAIM HAD NO DATA. Keep the old volume {old} if you expected some."),
            Err(_) => format!("The old volume {old} is kept."),
            Ok(()) => format!(
                "The old volume is kept. When you have checked the application, let its provisioner \
                 delete it:\n  kubectl patch persistentvolume {old} {DELETES}"
            ),
        });
        if let Err(cause) = succession {
            self.cluster.say(&format!(
                "WARNING: a restore of the claim from backups may still return the old volume: \
                 {cause}. Back up the new volume, and keep the old one until `kubectl holdfast \
                 backup list -o json` shows its label kubernetes-replaced-by."
            ));
        }
        if is_declared(claim) {
            self.cluster.print(&format!(
                "If a tool declares this claim, set its storageClassName there to {class}. The new \
                 volume has the reclaim policy Retain, in case a tool recreates the claim before that."
            ));
        }
        if claim.has_annotation(FLUX_RECONCILE) {
            self.cluster.print(&format!(
                "Flux ignores the claim. When it has the new manifest, run:\n  kubectl annotate \
                 persistentvolumeclaim {} -n {} {FLUX_RECONCILE}-",
                self.claim, self.namespace
            ));
        }
    }

    /// Touching the claim voids a deletion that is still on its way, from this run or from one that it
    /// took over.
    fn void_commit(&self) -> Result<()> {
        require(self.has_old_claim()? && self.is_old(&self.touch(&self.claim)?), Error::Committed)
    }

    fn turn_back(&mut self) -> Result<()> {
        self.begin_revert()?;
        self.revert()
    }

    fn begin_revert(&mut self) -> Result<()> {
        if self.state.phase == Phase::Switching {
            self.void_commit()?;
        }
        self.save(Phase::Reverting)
    }

    fn revert(&mut self) -> Result<()> {
        self.delete::<Pod>(&self.name)?;
        self.lift_fence()?;
        self.restore_policies()?;
        self.save(Phase::Copying)
    }

    fn restore_policies(&mut self) -> Result<()> {
        if !self.state.new.is_empty() && self.has_old_claim()? {
            self.set_policy(&self.state.old, &self.state.old_policy)?;
            self.set_policy(&self.state.new, &self.state.policy)?;
        }
        self.state.new.clear();
        Ok(())
    }

    fn abort(&mut self) -> Result<()> {
        self.begin_revert()?;
        // The survey precedes the application's start, which would put new files into an emptied source.
        let claim = self.find::<Claim>(&self.name)?;
        let copy = claim.as_ref().and_then(volume_name).map(|it| (it, self.check_copy_is_spare()));
        self.state.source_changed |= matches!(copy, Some((_, Err(Error::SourceChanged(_)))));
        self.save(Phase::Reverting)?;
        self.revert()?;
        match copy {
            None => {}
            Some((new, Ok(()))) => self.set_policy(new, "Delete")?,
            Some((new, Err(cause))) => {
                self.set_policy(new, "Retain")?;
                self.cluster.say(&match self.state.source_changed {
                    true => "The source is gone or has changed.".to_owned(),
                    false => format!("The source may be gone: {cause}"),
                });
                self.cluster.say(&format!(
                    "The copy is kept in the PersistentVolume {new}. It may be incomplete. If the \
                     application has all its data, delete the copy:\n  kubectl patch \
                     persistentvolume {new} {DELETES}"
                ));
            }
        }
        self.delete_and_wait::<Pod>(&self.name)?;
        self.delete_and_wait::<Claim>(&self.name)?;
        self.delete_and_wait::<ConfigMap>(&self.name)?;
        self.cluster.print(&format!("The migration of the claim {self} is aborted."));
        Ok(())
    }

    /// Changes a PersistentVolume, but only one that belongs to this migration.
    fn patch_volume(&self, name: &str, patch: &Value) -> Result<()> {
        let claim = self.get::<Volume>(name)?.spec.and_then(|it| it.claim_ref).unwrap_or_default();
        let is_ours = claim.namespace.as_ref() == Some(&self.namespace)
            && claim.name.is_some_and(|it| it == self.claim || it == self.name);
        require(is_ours, Error::ForeignVolume(name.to_owned()))?;
        self.patch::<Volume>(name, patch).map(drop)
    }

    fn set_policy(&self, volume: &str, policy: &str) -> Result<()> {
        self.patch_volume(volume, &json!({"spec": {"persistentVolumeReclaimPolicy": policy}}))
    }
}
