//! `holdfast cluster recover`: lets a stopped node continue after the loss of its metadata group.

use crate::{
    failure::Failure,
    offline,
    print::print,
    table::{Table, or_blank},
};
use holdfast_local::DataDir;
use holdfast_meta::Volume;
use holdfast_node::recover::{RecoverySurvey, SearchPaths, VoterStatus, survey};
use std::{collections::BTreeSet, fmt::Write, os::unix::fs::MetadataExt as _, path::Path, ptr};

/// Prints what has survived. With `execute`, it also creates a new metadata group from that state.
pub(crate) async fn run(
    dir: &Path,
    search_paths: SearchPaths<'_>,
    execute: bool,
) -> Result<(), Failure> {
    // The new files are readable only by their owner, who must therefore be the node's user.
    let owner = dir.join(holdfast_local::data_dir::MARKER).metadata().or_else(|_| dir.metadata());
    let owner = owner.ok().map(|it| it.uid());
    if let Some(uid) = owner.filter(|uid| execute && *uid != rustix::process::geteuid().as_raw()) {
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
    Ok(())
}

fn describe(survey: &RecoverySurvey) -> String {
    let export = survey.export();
    let catalogue = export.catalogue();
    let name = |id| match catalogue.node(id) {
        Some(node) => node.name.clone(),
        None => id.to_string(),
    };
    let used = survey.sources.first();
    let sources = Table::of(&survey.sources)
        .text("", |it| if used.is_some_and(|used| ptr::eq(used, it)) { "->" } else { "" })
        .text("FOUND", |it| &it.location)
        .number("CHANGES", |it| or_blank(it.found.iter().map(|export| export.log_index)))
        .text("WRITTEN", |it| {
            it.found.as_ref().map_or_else(ToString::to_string, |it| it.written.clone())
        });
    let state = |voter: &VoterStatus| match voter {
        VoterStatus::Here => "this node",
        VoterStatus::Works => "reachable, and has a leader",
        VoterStatus::Answers => "reachable, and has no leader",
        VoterStatus::Silent => "unreachable",
    };
    let voters: Vec<_> = survey.voters.iter().map(|(id, (at, it))| (name(*id), at, it)).collect();
    let voters = Table::of(&voters)
        .text("VOTER", |(name, ..)| name)
        .text("PEER", |(_, at, _)| at)
        .text("STATE", |(.., voter)| state(voter));
    let replicas_on = |volume: &Volume| {
        let mut seen = BTreeSet::new();
        let nodes = volume.voters().map(|it| it.node).filter(|node| seen.insert(*node));
        nodes.map(name).collect::<Vec<_>>().join(", ")
    };
    let volumes = Table::of(catalogue.volumes().filter(|it| !it.is_internal()))
        .text("VOLUME", |it| &it.name)
        .size("SIZE", |it| it.size_bytes)
        .number("EPOCH", |it| it.epoch)
        .text("ATTACHED", |it| or_blank(it.attached.map(|attached| name(attached.node))))
        .text("REPLICAS ON", replicas_on);
    let uncertain: String = survey.uncertain.iter().map(|what| format!("- {what}\n")).collect();
    let title = format!("cluster {}, as node {} knows it", export.cluster, name(survey.node));
    format!("{title}\n\n{sources}\n{voters}\n{volumes}\nUncertain:\n{uncertain}")
}
