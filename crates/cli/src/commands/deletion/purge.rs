//! `holdfast volume purge`

use super::{needs_trash, table};
use crate::{
    args::CallArgs,
    commands::{counted, nothing_to_do, show, unless_gone},
    failure::Failure,
    print::remark,
};
use clap::Args;
use holdfast_api::{
    client::{Client, ClientError},
    types::{DeletedVolume, ErrorCode, PurgeVolume, Reason},
};
use holdfast_meta::VolumeName;
use holdfast_types::advice;
use holdfast_values::selector::{self, Selector};

/// The protocol of the first release that checks the precondition of a purge.
const STAY_PROTOCOL: u16 = 9;

#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// Name or id of the deleted volume, as `holdfast volume list --deleted` prints it.
    #[arg(required_unless_present_any = ["selector", "dry_run"])]
    name: Option<VolumeName>,
    /// Purge every volume in the trash that has all these labels, such as kubernetes-namespace=ci.
    /// Held volumes stay.
    #[arg(long, value_name = "LABELS", conflicts_with_all = ["name", "if_stay"], value_parser = selector::parse)]
    selector: Option<Selector>,
    /// List the volumes that --selector would purge, and purge nothing.
    #[arg(long, conflicts_with_all = ["name", "if_stay"], requires = "selector")]
    dry_run: bool,
    /// Require this stay in the trash, which rules out a later deletion of the same volume
    #[arg(long, value_name = "N")]
    if_stay: Option<u32>,
    #[command(flatten)]
    call: CallArgs,
}

pub(super) async fn run(args: &PurgeArgs) -> Result<(), Failure> {
    let client = args.call.client().await?;
    let is_conditional = args.if_stay.is_some() || args.selector.is_some();
    if is_conditional && client.version().await?.protocol < STAY_PROTOCOL {
        let message = "this node's release would ignore the precondition that --if-stay and \
                       --selector need; ask an upgraded node";
        return Err(message.into());
    }
    match (&args.name, &args.selector) {
        (Some(name), _) => {
            let wanted = PurgeVolume { if_stay: args.if_stay };
            let purged = client.purge_deleted_volume(name.as_str(), wanted).await;
            unless_gone(purged.map_err(needs_trash), &[Reason::NoVolume]).map(drop)
        }
        (None, Some(wanted)) => purge_selected(&client, wanted, args).await,
        (None, None) => unreachable!("the parser requires a name or a selector"),
    }
}

/// Prints the volumes that were purged, also if a failure has ended the work.
async fn purge_selected(
    client: &Client,
    wanted: &Selector,
    args: &PurgeArgs,
) -> Result<(), Failure> {
    selector::notice(wanted).iter().for_each(|it| remark(it));
    let (selected, held) = select(client.deleted_volumes().await?, wanted);
    for DeletedVolume { name, id, stay, .. } in &held {
        remark(&format!(
            "volume {name} is held, so a selector does not purge it; `{}` does",
            advice::purge(&id, stay)
        ));
    }
    if selected.is_empty() && held.is_empty() {
        nothing_to_do(&format!("no volume in the trash has the labels {}", selector::show(wanted)));
    }
    let (purged, outcome) = match args.dry_run {
        true => (selected, Ok(())),
        false => purge_each(client, selected).await,
    };
    show(&purged, args.call.output, |it| if it.is_empty() { String::new() } else { table(it) })?;
    if !purged.is_empty() {
        let verb = if args.dry_run { "would purge" } else { "purged" };
        remark(&format!("{verb} {}", counted(purged.len() as u64, "volume")));
    }
    outcome
}

/// Returns the selected volumes that have a term, and those that are held. A held volume may be one
/// that was undeleted, so only its name or id purges it.
fn select(
    trash: Vec<DeletedVolume>,
    wanted: &Selector,
) -> (Vec<DeletedVolume>, Vec<DeletedVolume>) {
    assert!(!wanted.is_empty(), "the parser refuses an empty selector");
    let selected = trash.into_iter().filter(|it| selector::selects(wanted, &it.labels));
    selected.partition(|it| it.expires_ms.is_some())
}

/// Purges each volume in the stay in which it was listed, and returns those that were purged.
async fn purge_each(
    client: &Client,
    selected: Vec<DeletedVolume>,
) -> (Vec<DeletedVolume>, Result<(), Failure>) {
    let (mut purged, mut outcome) = (Vec::new(), Ok(()));
    for volume in selected {
        let Some(stay) = volume.stay else {
            return (purged, Err("the node has listed no stays; ask an upgraded node".into()));
        };
        match client.purge_deleted_volume(&volume.id, PurgeVolume { if_stay: Some(stay) }).await {
            Ok(()) => purged.push(volume),
            Err(ClientError::Refused(error)) if error.reason == Reason::NoVolume => {
                nothing_to_do(&format!("volume {} has left the trash meanwhile", volume.name));
            }
            Err(ClientError::Refused(error)) if error.code == ErrorCode::Conflict => {
                remark(&error.message);
                outcome = Err("some volumes were not purged, as reported above".into());
            }
            Err(error) => return (purged, Err(error.into())),
        }
    }
    (purged, outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_needs_all_its_labels_and_leaves_held_volumes() {
        let volume = |labels, expires_ms| DeletedVolume {
            labels: selector::parse(labels).unwrap(),
            expires_ms,
            ..DeletedVolume::default()
        };
        let (full, held) = (volume("a=1,b=2,c=3", Some(1)), volume("a=1,b=2", None));
        let trash =
            vec![volume("a=1", Some(1)), full.clone(), held.clone(), volume("a=1,b=3", None)];
        assert_eq!(select(trash, &selector::parse("a=1,b=2").unwrap()), (vec![full], vec![held]));
    }
}
