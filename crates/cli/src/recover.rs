//! `holdfast cluster recover`: lets a stopped node continue after the loss of its metadata group.

use crate::{failure::Failure, offline, print::print, table::Table};
use holdfast_local::DataDir;
use holdfast_node::{
    recover::RecoverySurvey, recover::SearchPaths, recover::VoterStatus, recover::survey,
};
use holdfast_types::size;
use std::{fmt::Write, os::unix::fs::MetadataExt as _, path::Path, process::ExitCode};

/// Prints what has survived. With `execute`, it also creates a new metadata group from that state.
pub(crate) async fn run(
    dir: &Path,
    search_paths: SearchPaths<'_>,
    execute: bool,
) -> Result<ExitCode, Failure> {
    // The new files are readable only by their owner, who must therefore be the node's user.
    let owner = dir
        .join(holdfast_local::data_dir::MARKER)
        .metadata()
        .or_else(|_| dir.metadata())
        .map(|it| it.uid());
    if let Some(uid) =
        owner.ok().filter(|uid| execute && *uid != rustix::process::geteuid().as_raw())
    {
        return Err(format!(
            "{} belongs to another user; run this command as the node's user (sudo -u '#{uid}')",
            dir.display()
        )
        .into());
    }
    let data = match dir.exists() || search_paths.disks.is_empty() {
        true => offline::open_dir(dir)?,
        // The data directory is lost, and only the disks remain.
        false => DataDir::open_or_create(dir).map_err(|error| error.to_string())?,
    };
    let survey = survey(&data, search_paths).await.map_err(|error| error.to_string())?;
    let mut text = describe(&survey);
    let refusal = survey.refusal();
    // Writing to a String cannot fail.
    let _ = match (&refusal, execute) {
        (Some(refusal), false) => writeln!(text, "\nThere is nothing to recover: {refusal}."),
        (None, false) => writeln!(
            text,
            "\nNothing was changed. If the missing voters are permanently lost, add --majority-is-lost."
        ),
        (_, true) => Ok(()),
    };
    print(|out| out.write_all(holdfast_types::text::printable_lines(&text).as_bytes()))?;
    if execute {
        survey.execute(&data).map_err(|error| error.to_string())?;
        let dir = dir.display();
        print(|out| {
            writeln!(
                out,
                "\nDone: this node is now the only voter of the metadata group. Start it as before ({dir}). Running nodes rejoin \
                 automatically, and the others when they start. Then check the schedules and the protection of the volumes, and run \
                 `holdfast volume confirm-settings`."
            )
        })?;
    }
    Ok(ExitCode::SUCCESS)
}

fn describe(survey: &RecoverySurvey) -> String {
    let export = survey.export();
    let catalogue = export.catalogue();
    let name = |id| match catalogue.node(id) {
        Some(node) => node.name.clone(),
        None => id.to_string(),
    };
    let mut out = format!("cluster {}, as node {} knows it\n\n", export.cluster, name(survey.node));
    let mut sources = Table::new(&["", "FOUND", "CHANGES", "WRITTEN"], &[2]);
    for (at, source) in survey.sources.iter().enumerate() {
        let used = if at == 0 { "->" } else { "" };
        let (changes, written) = match &source.found {
            Ok(export) => (export.log_index.to_string(), export.written.clone()),
            Err(error) => (String::new(), error.to_string()),
        };
        sources.row([used.to_owned(), source.location.clone(), changes, written]);
    }
    let mut voters = Table::new(&["VOTER", "PEER", "STATE"], &[]);
    for (id, (at, voter)) in &survey.voters {
        let state = match voter {
            VoterStatus::Here => "this node",
            VoterStatus::Works => "reachable, and has a leader",
            VoterStatus::Answers => "reachable, and has no leader",
            VoterStatus::Silent => "unreachable",
        };
        voters.row([name(*id), at.clone(), state.to_owned()]);
    }
    let headings = ["VOLUME", "SIZE", "EPOCH", "ATTACHED", "REPLICAS ON"];
    let mut volumes = Table::new(&headings, &[1, 2]);
    for volume in catalogue.volumes().filter(|it| !it.is_internal()) {
        let mut seen = std::collections::BTreeSet::new();
        let on: Vec<String> =
            volume.voters().filter(|it| seen.insert(it.node)).map(|copy| name(copy.node)).collect();
        volumes.row([
            volume.name.to_string(),
            size::show(volume.size_bytes),
            volume.epoch.to_string(),
            volume.attached.map(|attached| name(attached.node)).unwrap_or_default(),
            on.join(", "),
        ]);
    }
    // Writing to a String cannot fail.
    let _ = write!(out, "{sources}\n{voters}\n{volumes}\nUncertain:\n");
    for what in &survey.uncertain {
        let _ = writeln!(out, "- {what}");
    }
    out
}
