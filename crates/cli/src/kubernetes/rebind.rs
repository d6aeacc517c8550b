//! `holdfast kubernetes rebind` and `undelete`

use crate::{
    args::RebindArgs,
    failure::Failure,
    print::{print, remark},
};
use holdfast_kubernetes::{ExistingObjects, Rebind, Rebound};
use holdfast_types::text::printable_lines;
use std::{
    io::{self, IsTerminal as _},
    process::ExitCode,
};

/// Which volumes get their claims back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Survivors,
    Trash,
}

/// Prints one object on each line, and the outcomes on standard error. If there are no objects, as in
/// a dry run, it prints the outcomes instead.
pub(super) async fn run(args: RebindArgs, source: Source) -> Result<ExitCode, Failure> {
    let RebindArgs { namespace, claim, volume, dry_run, api } = args;
    let (command, list) = match source {
        Source::Survivors => ("kubectl holdfast rebind", "`kubectl holdfast volume list`"),
        Source::Trash => ("kubectl holdfast undelete", "`kubectl holdfast volume list --deleted`"),
    };
    let existing = read_objects().map_err(|error| {
        Failure::usage(format!(
            "standard input is not the output of `kubectl get pv,pvc -A -o json` ({error}); run \
             `{command}`"
        ))
    })?;
    let rebind = Rebind { namespace, claim, volume, dry_run };
    let client = api.client().await?;
    let outcomes = match source {
        Source::Survivors => rebind.run(&client, &existing).await?,
        Source::Trash => rebind.undelete(&client, &existing, remark).await?,
    };
    let is_empty = outcomes.iter().all(|(_, it)| matches!(it, Ok(Rebound::NoClaim)));
    let (mut lines, mut missing, mut code) = (Vec::new(), Vec::new(), ExitCode::SUCCESS);
    let verb = if dry_run { "would be" } else { "is being" };
    for (subject, outcome) in outcomes {
        let outcome = match outcome {
            Ok(Rebound::Bind { objects, detached }) => {
                missing.extend(objects);
                match detached.is_empty() {
                    true if source == Source::Trash => format!("{verb} undeleted and bound again"),
                    true => format!("{verb} bound again"),
                    false => {
                        format!("{verb} detached from {} and bound again", detached.join(", "))
                    }
                }
            }
            Ok(Rebound::Exists) => "has a PersistentVolume already, and is left as it is".into(),
            Ok(Rebound::NoClaim) => "has no recorded claim, and is left as it is".into(),
            Ok(Rebound::Replaced(by)) => {
                format!("was replaced by {by}, and is left as it is unless --volume names it")
            }
            Err(cause) => {
                code = ExitCode::FAILURE;
                format!("cannot be bound: {cause}")
            }
        };
        lines.push(format!("{subject} {outcome}"));
    }
    if dry_run || missing.is_empty() {
        print(|out| lines.iter().try_for_each(|line| writeln!(out, "{}", printable_lines(line))))?;
    } else {
        for line in &lines {
            remark(line);
        }
        print(|out| missing.iter().try_for_each(|object| writeln!(out, "{object}")))?;
    }
    if is_empty {
        let cause = format!("no volume has a matching claim; see {list}");
        return Err(cause.into());
    }
    Ok(code)
}

fn read_objects() -> io::Result<ExistingObjects> {
    if io::stdin().is_terminal() {
        return Err(io::Error::other("it is a terminal"));
    }
    Ok(ExistingObjects::parse(&io::read_to_string(io::stdin())?)?)
}
