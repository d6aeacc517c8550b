//! `holdfast doctor`: checks whether this host suits a node, with or without a running one.

mod backend;
mod cluster;
mod device;
mod disks;
mod flush;
mod kernel;
mod peers;

use crate::{
    args::DoctorArgs,
    commands::{counted, show},
    failure::{Failure, WARNINGS},
    foreground::node_config,
    stop::Interrupts,
};
use holdfast_types::text::printable;
use serde::Serialize;
use std::{fmt::Write as _, process::ExitCode};

/// How much a finding matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Severity {
    Ok,
    /// An optional feature is missing, or something could not be checked.
    Note,
    /// A node would work, but slowly or at some risk.
    Warning,
    /// A node would not work, or could lose acknowledged writes.
    Failure,
}

/// The outcome of one check.
#[derive(Debug, Serialize)]
struct Verdict {
    severity: Severity,
    message: String,
    /// Absent only if the severity is `ok`.
    remedy: Option<String>,
}

impl Verdict {
    fn ok(message: impl Into<String>) -> Self {
        Self { severity: Severity::Ok, message: message.into(), remedy: None }
    }

    fn note(message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Note, message, remedy)
    }

    fn warning(message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Warning, message, remedy)
    }

    fn failure(message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Failure, message, remedy)
    }

    fn new(severity: Severity, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { severity, message: message.into(), remedy: Some(remedy.into()) }
    }

    /// Splits one of the node's own errors, which have the form "cause; remedy".
    fn of_error(severity: Severity, error: &impl ToString, default_remedy: &str) -> Self {
        let error = error.to_string();
        let (cause, remedy) = error.split_once("; ").unwrap_or((&error, default_remedy));
        Self::new(severity, cause, remedy)
    }

    fn about(self, check: &'static str, subject: impl ToString) -> Finding {
        Finding { check, subject: subject.to_string(), verdict: self }
    }
}

/// A verdict, and what it is about. Scripts can rely on `check`, `subject` and `severity`.
#[derive(Debug, Serialize)]
struct Finding {
    check: &'static str,
    subject: String,
    #[serde(flatten)]
    verdict: Verdict,
}

#[derive(Serialize)]
struct Report {
    /// The highest severity of any finding.
    severity: Severity,
    /// The configuration file that was read.
    config: Option<String>,
    findings: Vec<Finding>,
}

/// Runs all checks and prints the findings.
pub(crate) async fn run(args: DoctorArgs) -> Result<ExitCode, Failure> {
    let file = args.settings.config.as_ref().map(|file| file.display().to_string());
    let config = node_config(args.settings)?;
    // A signal takes effect only between two steps, when no temporary file exists.
    let mut interrupts = Interrupts::new()?;
    let mut findings = kernel::check();
    let (locations, unreadable) = disks::locations(&config);
    let count = disks::count(&locations, &config);
    let shards = holdfast_node::shard_count(&config, count);
    findings.extend(backend::check(config.store.backend, count, shards));
    findings.extend(unreadable);
    for location in locations {
        interrupts.run(async { Ok(()) }).await?;
        findings.extend(disks::division(&location, &config));
        findings.extend(disks::check(location, &config).await);
    }
    let peers = peers::check(&config, &args.peer_api);
    findings.extend(interrupts.run(async { Ok(peers.await) }).await?);
    findings.extend(interrupts.run(async { Ok(cluster::check(&config.data_dir).await) }).await?);
    let severity = findings.iter().map(|it| it.verdict.severity).max().unwrap_or(Severity::Ok);
    show(&Report { severity, config: file, findings }, args.output.output, text)?;
    Ok(match severity {
        Severity::Ok | Severity::Note => ExitCode::SUCCESS,
        Severity::Warning => ExitCode::from(WARNINGS),
        Severity::Failure => ExitCode::FAILURE,
    })
}

fn text(report: &Report) -> String {
    let file = report.config.as_deref().unwrap_or("none");
    let mut out = format!("configuration file: {}\n\n", printable(file));
    // Writing to a String cannot fail.
    for Finding { check, subject, verdict } in &report.findings {
        let label = match verdict.severity {
            Severity::Ok => "ok",
            Severity::Note => "note",
            Severity::Warning => "WARNING",
            Severity::Failure => "FAILURE",
        };
        let (subject, message) = (printable(subject), printable(&verdict.message));
        let _ = writeln!(out, "{label:<8} {check:<14} {subject}: {message}");
        if let Some(remedy) = &verdict.remedy {
            let _ = writeln!(out, "{:<23} remedy: {}", "", printable(remedy));
        }
    }
    let count = |severity, noun| {
        let found = report.findings.iter().filter(|it| it.verdict.severity == severity);
        counted(found.count() as u64, noun)
    };
    let (failures, warnings) =
        (count(Severity::Failure, "failure"), count(Severity::Warning, "warning"));
    format!(
        "{out}\n{failures}, {warnings}. Only a power cut can prove that a disk honours flushes.\n"
    )
}
