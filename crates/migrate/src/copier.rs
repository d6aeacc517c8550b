//! Drives the pod that copies and verifies the data.

use crate::{
    cluster::Cluster,
    error::{Error, Result, require},
    migration::Migration,
    objects::{Claim, Object as _, has_finished, node_name},
    report::{Report, Survey},
    source::{Admitted, Source},
};
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::ListParams;
use std::time::Duration;

/// The interval at which the warnings of a pod that does not start are shown.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// The time that a kubelet may take to report that a container has ended.
const STATUS_DELAY: Duration = Duration::from_secs(3);
/// The longest wait of an abort for a pod. It is short, because the application may be stopped.
const ABORT_DELAY: Duration = Duration::from_secs(120);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Copier {
    Absent,
    Starting,
    Running,
    /// The pod has failed, or cannot be reached, or is on the wrong node.
    Unusable,
    Ended(Report),
}

impl Copier {
    pub(crate) fn is_spent(&self) -> bool {
        matches!(self, Self::Unusable | Self::Ended(_))
    }
}

impl<C: Cluster> Migration<C> {
    pub(crate) fn copier(&self, source: &Source) -> Result<Copier> {
        let Some(pod) = self.find::<Pod>(&self.name)? else { return Ok(Copier::Absent) };
        let is_misplaced = source.node_name().zip(node_name(&pod)).is_some_and(|(a, b)| a != b);
        let status = pod.status.clone().unwrap_or_default();
        let is_ready =
            status.conditions.iter().flatten().any(|it| it.type_ == "Ready" && it.status == "True");
        let container =
            status.container_statuses.into_iter().flatten().find(|it| it.name == "copy");
        let state = container.and_then(|it| it.state).unwrap_or_default();
        Ok(match state.terminated {
            _ if is_misplaced || pod.is_deleted() => Copier::Unusable,
            Some(end) => match end.message.as_deref().and_then(Report::parse) {
                Some(Report::Verified { .. }) if end.exit_code != 0 => Copier::Unusable,
                report => report.map_or(Copier::Unusable, Copier::Ended),
            },
            None if has_finished(&pod) => Copier::Unusable,
            None if state.running.is_none() => Copier::Starting,
            None if is_ready => Copier::Running,
            None => Copier::Unusable,
        })
    }

    /// Creates the temporary claim and the pod unless they exist, and waits until the pod has started.
    pub(crate) fn start_copier(&self, source: &Source) -> Result<()> {
        if self.find::<Claim>(&self.name)?.is_none() {
            // A pod that has outlived its claim has verified another volume.
            self.delete_and_wait::<Pod>(&self.name)?;
            self.create(&self.temporary_claim(&source.claim))?;
        }
        if self.copier(source)? == Copier::Absent {
            self.create(&self.copy_pod(source)?)?;
        }
        let mut next_report = REPORT_INTERVAL;
        let warnings = ListParams::default()
            .fields(&format!("involvedObject.name={},type=Warning", self.name));
        self.wait_for(&format!("the pod {} to start", self.name), |waited| {
            if waited >= next_report {
                next_report += REPORT_INTERVAL;
                let events = self.api()?.list::<Event>(&warnings).unwrap_or_default();
                let latest = events.into_iter().rev().take(2);
                latest.filter_map(|it| it.message).for_each(|it| self.cluster.say(&it));
            }
            Ok(self.copier(source)? != Copier::Starting)
        })
    }

    pub(crate) fn survey(&self) -> Result<Option<Survey>> {
        Survey::parse(&self.ask(&["await", "--survey"])?)
    }

    /// Replaces the pod, whose mount may show a directory that the path no longer leads to.
    pub(crate) fn restart_copier(&mut self, source: &Source) -> Result<()> {
        self.delete::<Pod>(&self.name)?;
        self.wait_up_to(ABORT_DELAY, "the pod that copies to stop", |_| {
            Ok(self.copier(source)? == Copier::Absent)
        })?;
        // The application may be running, and the pod of an offline copy would relabel its files.
        let offline = std::mem::take(&mut self.state.offline);
        let pod = self.copy_pod(source);
        self.state.offline = offline;
        self.create(&pod?)?;
        self.wait_up_to(ABORT_DELAY, "a pod to mount the old volume", |_| {
            Ok(self.copier(source)? != Copier::Starting)
        })
    }

    pub(crate) fn ask(&self, args: &[&str]) -> Result<String> {
        self.api()?.copy(&self.name, args).map_err(|cause| Error::Copy(Box::new(cause)))
    }

    fn request_pass(&self, _: Admitted, args: &[&str]) -> Result<()> {
        self.ask(args).map(drop)
    }

    /// Copies while the application runs, until a further pass would gain little.
    pub(crate) fn catch_up(&mut self, source: &Source) -> Result<()> {
        let admitted = self.admit(source)?;
        self.request_pass(admitted, &["catch-up"])?;
        loop {
            let answer = self.ask(&["await"]);
            self.show_log();
            let copier = self.copier(source)?;
            if let Copier::Ended(Report::Refused(survey)) = &copier {
                self.check_survey(source, survey)?;
            }
            require(copier == Copier::Running, Error::CopierLost)?;
            if answer? == "ready" {
                return Ok(());
            }
        }
    }

    /// Copies the rest, and compares both volumes under the fence with these UIDs.
    pub(crate) fn verify(&mut self, source: &Source, fence: &str) -> Result<()> {
        let mut copier = self.copier(source)?;
        if copier == Copier::Running {
            match self.admit(source).and_then(|it| self.request_pass(it, &["finish", fence])) {
                // The pod may be ending at an earlier run's request, which Kubernetes shows late.
                Err(Error::Copy(_)) if self.ends_soon(source)? => {}
                asked => asked?,
            }
        }
        while copier == Copier::Running {
            self.cluster.pause();
            copier = self.copier(source)?;
        }
        self.show_log();
        match copier {
            Copier::Ended(Report::Verified { fence: under, totals }) => {
                match totals {
                    Some(totals) => self.state.is_empty = totals.bytes == 0,
                    None => self.check_unsurveyed(source)?,
                }
                require(under == fence, Error::FenceBroken)
            }
            Copier::Ended(Report::Refused(survey)) => {
                self.check_survey(source, &survey).and(Err(Error::Unverified))
            }
            _ => Err(Error::Unverified),
        }
    }

    fn ends_soon(&self, source: &Source) -> Result<bool> {
        let mut has_ended = false;
        self.wait_for("the pod's status", |waited| {
            has_ended = self.copier(source)? != Copier::Running;
            Ok(has_ended || waited > STATUS_DELAY)
        })?;
        Ok(has_ended)
    }

    /// Shows the new lines of the log, except for rsync's notes on files that were deleted meanwhile.
    fn show_log(&self) {
        let Ok(log) = self.api().and_then(|it| it.log(&self.name)) else { return };
        let new = log.lines().skip(self.lines_shown.replace(log.lines().count()));
        new.filter(|it| !it.contains(" vanished"))
            .for_each(|it| self.cluster.say(&format!("  {it}")));
    }
}
