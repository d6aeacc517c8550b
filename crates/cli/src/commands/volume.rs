//! `holdfast volume …`

use super::{duration, nothing_to_do, placement::moves, recover, show, text_of, unless_gone};
use crate::{
    args::{Output, OutputArg, VolumeCommand, ZonesArg},
    failure::Failure,
    print::{print_more, remark},
    size,
    table::Table,
};
use holdfast_api::client::ClientError;
use holdfast_api::types::{
    AttachVolume, Changed, CreateVolume, FillStatus, HealthState, MoveVolume, Placement, Reason,
    RebalanceCluster, RelayVolume, ResizeVolume, ScrubStatus, SetPlacement, SetReplicas,
    StrayVolume, VolumePhase, VolumeStatus, ZoneRule,
};
use std::{
    fmt::Write,
    io::{self, IsTerminal as _},
    process::ExitCode,
    time::Duration,
};

/// Between two looks at a volume that is watched.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Asks, and shows the volume after the change.
pub(crate) async fn run(command: &VolumeCommand) -> Result<ExitCode, Failure> {
    match command {
        VolumeCommand::Create(args) => {
            args.size.notice().iter().for_each(|notice| remark(notice));
            let create = CreateVolume {
                name: args.name.to_string(),
                size_bytes: args.size.bytes,
                logical_block_bytes: Some(args.block_size),
                replicas: args.replicas,
                min_replicas: Some(args.min_replicas),
                tags: args.tags.as_ref().map(|tags| tags.0.clone()).unwrap_or_default(),
                zones: (args.zones == ZonesArg::Hard).then_some(ZoneRule::Hard),
                near: None,
                encrypted: args.encrypted,
            };
            changed(args.api.client().await?.create_volume(&create).await?, &args.output)?;
        }
        VolumeCommand::List { wide, api, output } => {
            let found = api.client().await?.volumes().await?;
            show(&found, output.output, |found| volumes(found, *wide))?;
        }
        VolumeCommand::Show { name, watch, wide, api, output } => {
            let client = api.client().await?;
            // Home, and clear what is below (ECMA-48: CUP, ED).
            let anew = *watch && output.output == Output::Table && io::stdout().is_terminal();
            let anew = if anew { "\x1b[H\x1b[J" } else { "" };
            loop {
                let found = client.volume(name.as_str()).await?;
                let text =
                    anew.to_owned() + &text_of(&found, output.output, |it| volume(it, *wide))?;
                let read = print_more(|out| out.write_all(text.as_bytes()))?;
                if !watch || read.is_break() {
                    break;
                }
                tokio::time::sleep(WATCH_EVERY).await;
            }
        }
        VolumeCommand::Delete { name, expect, api } => {
            let (client, expect) = (api.client().await?, expect.expect());
            // With an id, the API succeeds silently when that volume is gone.
            let gone = match &expect.if_id {
                Some(id) => {
                    client.volumes().await?.iter().all(|it| it.id != *id).then(|| id.clone())
                }
                None => None,
            };
            let deleted = client.expecting(expect).delete_volume(name.as_str()).await;
            unless_gone(deleted, &[Reason::NoVolume])?;
            if let Some(id) = gone {
                nothing_to_do(&format!("there is no volume {name} with the id {id}"));
            }
        }
        VolumeCommand::Resize(args) => {
            args.size.notice().iter().for_each(|notice| remark(notice));
            let resize = ResizeVolume { size_bytes: args.size.bytes };
            let client = args.api.client().await?.expecting(args.expect.expect());
            changed(client.resize_volume(args.name.as_str(), &resize).await?, &args.output)?;
        }
        VolumeCommand::Replicas { name, replicas, min_replicas, api, output } => {
            let set = SetReplicas { replicas: *replicas, min_replicas: *min_replicas };
            changed(api.client().await?.set_replicas(name.as_str(), &set).await?, output)?;
        }
        VolumeCommand::Place(args) => {
            let tags = args.tags.as_ref().map(|tags| tags.0.clone());
            let set = SetPlacement { tags, zones: args.zones.map(Into::into), local: args.local };
            let client = args.api.client().await?;
            changed(client.set_placement(args.name.as_str(), &set).await?, &args.output)?;
        }
        VolumeCommand::Rebalance(args) => {
            let volume = args.name.as_ref().map(ToString::to_string);
            let wanted = RebalanceCluster { volume, preview: args.preview };
            let plan = args.api.client().await?.rebalance(&wanted).await?;
            show(&plan, args.output.output, moves)?;
            if !args.preview && !plan.moves.is_empty() {
                remark("replicas move a few at a time; see `holdfast events`");
            }
        }
        VolumeCommand::Recover(args) => {
            if let Some(recovered) = recover::run(args).await? {
                changed(recovered, &args.output)?;
            }
        }
        VolumeCommand::Adopt { volume: Some(volume), api, output } => {
            changed(api.client().await?.adopt_volume(volume).await?, output)?;
        }
        VolumeCommand::Adopt { volume: None, api, output } => {
            show(&api.client().await?.orphans().await?, output.output, |found| {
                orphans_table(found)
            })?;
        }
        VolumeCommand::Scrub { name, api, output } => {
            changed(api.client().await?.scrub_volume(name.as_str()).await?, output)?;
        }
        VolumeCommand::Attach { name, node, read_only, expect, api, output } => {
            let attach = AttachVolume { node: node.clone(), read_only: *read_only };
            let client = api.client().await?.expecting(expect.expect());
            changed(client.attach_volume(name.as_str(), &attach).await?, output)?;
        }
        VolumeCommand::Move { name, node, api, output } => {
            let wanted = MoveVolume { node: node.clone() };
            changed(api.client().await?.move_volume(name.as_str(), &wanted).await?, output)?;
        }
        VolumeCommand::Relay { name, node, end, api, output } => {
            let wanted = RelayVolume { node: node.clone(), relays: !end };
            let gone: &[_] = if *end { &[Reason::NoVolume, Reason::NoNode] } else { &[] };
            match api.client().await?.relay_volume(name.as_str(), &wanted).await {
                // This call has no conditions, so the reason means that the volume is detached.
                Err(ClientError::Refused(error))
                    if *end && error.reason == Reason::AttachedElsewhere =>
                {
                    nothing_to_do(&format!("volume {name} is not attached, so it has no relays"));
                }
                answer => unless_gone(answer, gone)?.map_or(Ok(()), |it| changed(it, output))?,
            }
        }
        VolumeCommand::Detach { name, node, expect, api, output } => {
            let (name, expect) = (name.as_str(), expect.expect());
            // An unknown node in a condition is an error, because the volume stays attached.
            let gone: &[_] = match expect.if_node {
                Some(_) => &[Reason::NoVolume],
                None => &[Reason::NoVolume, Reason::NoNode],
            };
            let client = api.client().await?.expecting(expect);
            let answer = match node {
                Some(node) => client.release_volume(name, node).await,
                None => client.detach_volume(name).await,
            };
            unless_gone(answer, gone)?.map_or(Ok(()), |it| changed(it, output))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn changed(changed: Changed, output: &OutputArg) -> Result<(), Failure> {
    if let Some(notice) = &changed.notice {
        remark(notice);
    }
    show(&changed.volume, output.output, |it| volume(it, false))
}

/// A row for each volume that only its replicas know.
fn orphans_table(strays: &[StrayVolume]) -> String {
    let mut table = Table::new(&["VOLUME", "SIZE", "REPLICAS", "FOUND ON", "ID"], &[1, 2]);
    for stray in strays {
        table.row([
            stray.name.clone().unwrap_or_default(),
            size::show(stray.size_bytes),
            stray.replicas.map(|replicas| replicas.to_string()).unwrap_or_default(),
            stray.nodes.join(", "),
            stray.id.clone(),
        ]);
    }
    table.to_string()
}

/// A row for each volume; `wide` adds its epoch and LSNs.
pub(super) fn volumes(volumes: &[VolumeStatus], wide: bool) -> String {
    let headings = [
        "VOLUME",
        "SIZE",
        "USED",
        "STATE",
        "NODE",
        "REPLICAS",
        "CLIENTS",
        "HEALTH",
        "EPOCH",
        "COMMITTED",
        "APPLIED",
    ];
    let mut table = Table::new(&headings, &[1, 2, 5, 6, 8, 9, 10]);
    for volume in volumes {
        table.row([
            volume.name.clone(),
            size::show(volume.size_bytes),
            used_bytes(volume).map(size::show).unwrap_or_default(),
            state(volume),
            volume.attached.as_ref().map(|attached| attached.node.clone()).unwrap_or_default(),
            replicas(volume),
            volume.sessions.to_string(),
            volume.health.state.as_str().to_owned(),
            volume.epoch.to_string(),
            volume.commit_lsn.to_string(),
            volume.applied_lsn.to_string(),
        ]);
    }
    if !wide {
        table.drop_last_columns(3);
    }
    table.to_string()
}

/// The estimated disk space of the largest replica, if any node reports one.
fn used_bytes(volume: &VolumeStatus) -> Option<u64> {
    volume.replicas.iter().filter_map(|replica| replica.used_bytes).max()
}

fn state(volume: &VolumeStatus) -> String {
    match volume.phase {
        VolumePhase::Active => volume.state.clone(),
        VolumePhase::Deleting => "deleting".to_owned(),
    }
}

/// Those that count, of those that are wanted.
fn replicas(volume: &VolumeStatus) -> String {
    let voters = volume.replicas.iter().filter(|replica| replica.voter).count();
    format!("{voters}/{}", volume.replicas_wanted)
}

/// How far a replica is, and how long it still takes.
fn filled(fill: &FillStatus) -> String {
    let (copied, speed) = (size::show(fill.copied_bytes), size::show(fill.bytes_per_s));
    let left = fill.left_s.map(|left| format!(", about {} left", duration(left)));
    format!("{} % done, {copied} copied at {speed}/s{}", fill.percent, left.unwrap_or_default())
}

/// When replicas were read and compared, and what came of it.
fn scrubbed(scrub: &ScrubStatus) -> String {
    let last = match scrub.age_s {
        Some(age) => format!("done {} ago", duration(age)),
        None => "not yet run on this node".to_owned(),
    };
    let mut text = match scrub.percent {
        Some(percent) => format!("{percent} % done; previous scrub {last}"),
        None => last,
    };
    if scrub.mended > 0 {
        text += &format!(", {} bad blocks repaired", scrub.mended);
    }
    if scrub.different > 0 {
        text += &format!(", REPLICAS DIFFER in {} blocks", scrub.different);
    }
    text
}

/// Where replicas may be, if not anywhere.
fn describe_placement(placement: &Placement) -> Option<String> {
    let tags = placement.tags.join(", ");
    let mut parts = Vec::new();
    if !tags.is_empty() {
        parts.push(format!("disks tagged {tags}"));
    }
    if placement.zones == ZoneRule::Hard {
        parts.push("one replica per zone".to_owned());
    }
    if placement.local {
        parts.push("one replica on the attached node".to_owned());
    }
    if let Some(problem) = &placement.problem {
        parts.push(format!("NOT SATISFIED: {problem}"));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// One volume and its replicas; `wide` adds the epoch, the generation and LSNs.
fn volume(volume: &VolumeStatus, wide: bool) -> String {
    let mut out = String::new();
    let attached = match &volume.attached {
        None => "nowhere".to_owned(),
        Some(attached) => {
            let uri = attached.uri.as_ref().map(|uri| format!(" at {uri}")).unwrap_or_default();
            let read_only = if attached.read_only { ", read-only" } else { "" };
            let iscsi = attached.iscsi.as_ref().map(|url| format!("\n           and {url}"));
            format!("on {}{uri}{read_only}{}", attached.node, iscsi.unwrap_or_default())
        }
    };
    let (size, block) = (size::show(volume.size_bytes), volume.logical_block_bytes);
    // Writing to a String cannot fail.
    let _ = writeln!(out, "volume     {} ({})", volume.name, volume.id);
    let _ = writeln!(out, "size       {size} ({} bytes) in blocks of {block}", volume.size_bytes);
    if let Some(bytes) = used_bytes(volume) {
        let _ = writeln!(out, "used       about {} per replica", size::show(bytes));
    }
    let _ = writeln!(out, "state      {}", state(volume));
    if let Some(key) = &volume.wrapped_by {
        let _ = writeln!(out, "encrypted  its key is wrapped by {key}");
    }
    let health = &volume.health;
    if health.state != HealthState::Unknown {
        let reason = if health.reason.is_empty() { "" } else { ": " };
        let _ = writeln!(out, "health     {}{reason}{}", health.state.as_str(), health.reason);
    }
    for (replica, fill) in volume.replicas.iter().filter_map(|one| Some((one, one.fill.as_ref()?)))
    {
        let _ = writeln!(out, "rebuilding {}: {}", replica.node, filled(fill));
    }
    if let Some(places) = describe_placement(&volume.placement) {
        let _ = writeln!(out, "placement  {places}");
    }
    for (replica, to) in volume.replicas.iter().filter_map(|r| Some((r, r.moves_to.as_ref()?))) {
        let to = if *to == replica.node { "another disk of that node" } else { to };
        let _ = writeln!(out, "moving     the replica on {} to {to}", replica.node);
    }
    if let Some(scrub) = &volume.scrub {
        let _ = writeln!(out, "scrub      {}", scrubbed(scrub));
    }
    let _ = writeln!(out, "attached   {attached}");
    if volume.attached.is_some() && volume.attachment > 0 {
        let _ = writeln!(out, "attachment {}", volume.attachment);
    }
    if let Some(to) = &volume.moves_to {
        let _ = writeln!(out, "engine     moving to {to}, while clients stay connected");
    }
    if let Some(attached) = volume.attached.as_ref().filter(|attached| attached.shared) {
        let users: Vec<&str> = attached.users.keys().map(String::as_str).collect();
        let _ = writeln!(out, "shared     by {}", users.join(", "));
    }
    for (node, uri) in volume.attached.iter().flat_map(|attached| &attached.readers) {
        let uri = uri.as_ref().map(|uri| format!(" at {uri}")).unwrap_or_default();
        let _ = writeln!(out, "read-only  on {node}{uri}");
    }
    if !volume.relays.is_empty() {
        let _ = writeln!(out, "relayed    by {}", volume.relays.join(", "));
    }
    let in_sync = volume.replicas.iter().filter(|replica| replica.holds_all()).count();
    let (wanted, minimum) = (volume.replicas_wanted, volume.min_replicas);
    let _ = writeln!(out, "replicas   {in_sync} of {wanted} in sync (minimum {minimum})");
    if wide {
        let _ = writeln!(out, "generation {}", volume.generation);
        let _ = writeln!(
            out,
            "log        epoch {}, committed LSN {}, applied LSN {}",
            volume.epoch, volume.commit_lsn, volume.applied_lsn
        );
    }
    let _ = writeln!(out, "clients    {}, {} in flight", volume.sessions, volume.in_flight);
    for client in &volume.clients {
        let (machine, count) = (&client.machine, client.connections);
        let present = duration(client.present_s);
        let through = client.through.as_ref().map(|node| format!(" through {node}"));
        let through = through.unwrap_or_default();
        let _ =
            writeln!(out, "           {count} from {machine}{through}, the first {present} ago");
    }
    for note in &volume.notes {
        let _ = writeln!(out, "note       {note}");
    }
    let headings =
        ["REPLICA ON", "ROLE", "STATE", "USED", "LAG", "DISK", "ID", "LAST LSN", "APPLIED LSN"];
    let mut table = Table::new(&headings, &[3, 4, 7, 8]);
    let number = |value: Option<u64>| value.map(|value| value.to_string()).unwrap_or_default();
    for replica in &volume.replicas {
        table.row([
            replica.node.clone(),
            if replica.voter { "voter" } else { "learner" }.to_owned(),
            replica.state.clone(),
            replica.used_bytes.map(size::show).unwrap_or_default(),
            number(replica.lag),
            replica.disk.clone(),
            replica.id.clone(),
            number(replica.last_lsn),
            number(replica.applied_lsn),
        ]);
    }
    if !wide {
        table.drop_last_columns(2);
    }
    let _ = write!(out, "\n{table}");
    out
}
