//! `holdfast volume recover`

use super::show;
use crate::{
    commands::volume::{RecoverArgs, changed},
    failure::Failure,
    table::{Table, or_blank},
};
use holdfast_api::types::{RecoverVolume, Recovery, RemainingReplica, VolumeStatus};
use holdfast_types::advice;
use std::fmt::Write;

/// Prints a volume's surviving replicas, or recovers the volume from one and prints its new state.
pub(super) async fn run(args: &RecoverArgs) -> Result<(), Failure> {
    let (client, name) = (args.call.client().await?, args.name.as_str());
    match (&args.from, args.accept_data_loss) {
        (Some(from), true) => {
            let recover = RecoverVolume {
                accept_data_loss: true,
                from: from.clone(),
                accept_mixed_stripes: args.accept_mixed_stripes.clone(),
            };
            let client = client.expecting(args.expect.expect());
            changed(client.recover_volume(name, &recover).await?, args.call.output)
        }
        _ => {
            // The volume is read first, so a change between the two requests invalidates the advice.
            let volume = client.volume(name).await?;
            show(&client.recovery(name).await?, args.call.output, |it| table(it, &volume))
        }
    }
}

fn table(recovery: &Recovery, volume: &VolumeStatus) -> String {
    let log = |replica: &RemainingReplica| {
        replica.log_whole.map(|whole| match whole {
            _ if replica.diverged => "diverged",
            _ if replica.rolled_back => "rolled-back",
            true => "intact",
            false => "damaged",
        })
    };
    let role = |replica: &RemainingReplica| match (replica.voter, replica.unlisted) {
        (true, _) => "voter",
        (false, false) => "learner",
        (false, true) => "unlisted",
    };
    let table = Table::of(&recovery.replicas)
        .text("REPLICA ON", |it| &it.node)
        .text("ROLE", role)
        .text("REACHABLE", |it| if it.error.is_none() { "yes" } else { "no" })
        .number("EPOCH", |it| or_blank(it.last_epoch))
        .number("LAST LSN", |it| or_blank(it.last_lsn))
        .number("COMMITTED", |it| or_blank(it.commit_lsn))
        .text("LOG", |it| or_blank(log(it)))
        .text("DISK", |it| &it.disk)
        .text("ID", |it| &it.id);
    let mut out = format!("{table}\nvolume {}: {}\n", recovery.volume, recovery.reason);
    // Writing to a String cannot fail.
    for replica in &recovery.replicas {
        let _ = writeln!(out, "  {}: {}", replica.node, describe_outcome(replica, recovery));
    }
    let best = recovery.best.as_ref().filter(|_| recovery.needed);
    if let Some(best) = recovery.replicas.iter().find(|replica| Some(&replica.id) == best) {
        let _ = writeln!(
            out,
            "\nNothing was changed. If the missing replicas return, no data is lost.\nIf they are permanently lost, recover from the \
             most up-to-date replica.\nAll other replicas are then discarded, even if they return:\n\n  \
             {}",
            command(recovery, volume, best)
        );
    }
    if recovery.replicas.iter().any(|replica| replica.diverged) {
        out +=
            "\nNothing was changed. Choose the history to keep; the other one is then discarded.\n";
        for diverged in [true, false] {
            let usable = recovery.replicas.iter().filter(|it| it.loss.is_some());
            let side = usable.filter(|it| it.diverged == diverged);
            // An unlisted replica that has not diverged may belong to an abandoned history.
            if let Some(best) =
                side.max_by_key(|it| (diverged || !it.unlisted, it.last_epoch, it.last_lsn))
            {
                let command = command(recovery, volume, best);
                let limit = match best.mixed_stripes.is_empty() {
                    true => "",
                    false => " on only some stripes, which can corrupt a file system",
                };
                let _ =
                    writeln!(out, "\nTo keep the history on {}{limit}:\n  {command}", best.node);
            }
        }
    }
    out
}

/// The command that recovers the volume from `replica`.
fn command(recovery: &Recovery, volume: &VolumeStatus, replica: &RemainingReplica) -> String {
    let on_node = recovery.replicas.iter().filter(|other| other.node == replica.node);
    let from = if on_node.count() == 1 { &replica.node } else { &replica.id };
    let (id, seen) = (&volume.id, &volume.current_attachment());
    match replica.mixed_stripes.is_empty() {
        true => advice::recover_from(&recovery.volume, from, id, seen),
        false => advice::recover_mixed(&recovery.volume, from, &replica.mixed_stripes, id, seen),
    }
}

/// Describes the outcome of recovering from this replica.
fn describe_outcome(replica: &RemainingReplica, recovery: &Recovery) -> String {
    match (&replica.error, &replica.loss) {
        (Some(error), _) => format!("state unknown: {error}"),
        (None, Some(loss)) => format!("data lost by recovering from this replica: {loss}"),
        (None, None) if recovery.needed => {
            "cannot be used for recovery: its rebuild was incomplete, so its data is inconsistent"
                .to_owned()
        }
        (None, None) => "available".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(node: &str, error: Option<&str>, loss: Option<&str>) -> RemainingReplica {
        let known = error.is_none().then_some(7);
        RemainingReplica {
            id: format!("id-{node}"),
            node: node.to_owned(),
            disk: "d".to_owned(),
            voter: true,
            unlisted: false,
            error: error.map(str::to_owned),
            last_epoch: known,
            last_lsn: known,
            commit_lsn: known,
            log_whole: known.map(|_| true),
            loss: loss.map(str::to_owned),
            rolled_back: false,
            diverged: false,
            mixed_stripes: Vec::new(),
        }
    }

    #[test]
    fn the_command_is_named_only_when_it_is_needed() {
        let volume = VolumeStatus { id: "1".to_owned(), ..VolumeStatus::default() };
        let mut recovery = Recovery {
            volume: "db".to_owned(),
            needed: true,
            reason: "1 of 3".to_owned(),
            best: Some("id-b".to_owned()),
            replicas: vec![replica("a", Some("away"), None), replica("b", None, Some("unknown"))],
        };
        let text = table(&recovery, &volume);
        assert!(
            text.ends_with(
                "holdfast volume recover db --accept-data-loss --from b --if-id 1 --if-free\n"
            ),
            "{text}"
        );
        assert!(text.contains("a: state unknown: away"), "{text}");
        assert!(text.contains("b: data lost by recovering from this replica: unknown"), "{text}");
        recovery.needed = false;
        recovery.replicas[1].loss = None;
        let text = table(&recovery, &volume);
        assert!(!text.contains("accept-data-loss") && text.contains("b: available"), "{text}");
    }
}
