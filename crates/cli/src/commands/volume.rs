//! `holdfast volume …`

mod args;
mod preconditions;

pub(crate) use args::{RecoverArgs, VolumeCommand, VolumeOptions};

use super::{
    backup::{self, summary},
    nothing_to_do,
    placement::moves,
    recover, show, text_of, transfer, unless_gone,
    volume_tables::{orphans_table, volume, volumes},
};
use crate::{
    args::{DataSource, MarkArgs, Output, VolumeSize},
    failure::Failure,
    print::{print_more, remark},
};
use args::VolumeOnNodeArgs;
use holdfast_api::{
    client::{Client, ClientError},
    types::{
        AttachVolume, Changed, CreateVolume, MoveVolume, Reason, RebalanceCluster, RelayVolume,
        ResizeVolume, ResolveVolume, SetPlacement, SetReplicas, VolumePatch, VolumeSource,
    },
};
use std::{
    io::{self, IsTerminal as _},
    process::ExitCode,
    time::Duration,
};

/// The refresh interval of `volume show --watch`.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// Runs a subcommand. One that changes a volume prints its new state.
pub(crate) async fn run(command: &VolumeCommand) -> Result<ExitCode, Failure> {
    match command {
        VolumeCommand::Create(args) => {
            args.size.notice().iter().for_each(|notice| remark(notice));
            let mut create = args.options.request(&args.name, args.size.bytes);
            mark(&mut create, &args.marks);
            changed(args.call.client().await?.create_volume(&create).await?, args.call.output)?;
        }
        VolumeCommand::Clone(args) => {
            args.size.iter().filter_map(VolumeSize::notice).for_each(|notice| remark(&notice));
            let client = args.call.client().await?;
            if matches!(args.source, DataSource::Volume(_)) {
                // The API would return an earlier clone, which lacks the source's current data.
                check_name_is_free(&client, args.name.as_str()).await?;
            }
            let mut create = CreateVolume {
                name: args.name.to_string(),
                size_bytes: args.size.as_ref().map_or(0, |size| size.bytes),
                stripes: args.stripes,
                settings: VolumePatch { replicas: args.replicas, ..args.settings.patch() },
                source: Some(match &args.source {
                    DataSource::Volume(name) => VolumeSource::Volume(name.to_string()),
                    DataSource::Snapshot(name) => VolumeSource::Snapshot(name.to_string()),
                }),
                ..CreateVolume::default()
            };
            mark(&mut create, &args.marks);
            changed(client.create_volume(&create).await?, args.call.output)?;
        }
        VolumeCommand::Import(args) => transfer::import(args).await?,
        VolumeCommand::Export(args) => transfer::export(args).await?,
        VolumeCommand::Restore(args) => return backup::restore(args).await,
        VolumeCommand::Protect(args) => backup::protect(args).await?,
        VolumeCommand::Protection { name, call } => backup::protection(name.as_str(), call).await?,
        VolumeCommand::Resolve { name, ended, only, api, .. } => {
            let resolve = ResolveVolume { ended: *ended };
            let client = api.client().await?.expecting(only.expect());
            client.resolve_volume(name.as_str(), &resolve).await?;
        }
        VolumeCommand::Labels(command) => super::labels::run(command).await?,
        VolumeCommand::Unprotect { name, api } => backup::unprotect(name.as_str(), api).await?,
        VolumeCommand::List { deleted: true, call, .. } => super::deletion::list(call).await?,
        VolumeCommand::List { wide, call, .. } => {
            let client = call.client().await?;
            let found = client.volumes().await?;
            let transfers = summary::transfers(&client, &found, call.output).await;
            show(&found, call.output, |found| volumes(found, &transfers, *wide))?;
        }
        VolumeCommand::Show { name, watch, wide, call } => {
            let client = call.client().await?;
            // This moves the cursor home and clears the screen (ECMA-48: CUP, ED).
            let redraws = *watch && call.output == Output::Table && io::stdout().is_terminal();
            let clear_screen = if redraws { "\x1b[H\x1b[J" } else { "" };
            loop {
                let found = client.volume(name.as_str()).await?;
                let one = std::slice::from_ref(&found);
                let transfers = summary::transfers(&client, one, call.output).await;
                let text = clear_screen.to_owned()
                    + &text_of(&found, call.output, |it| volume(it, &transfers, *wide))?;
                let read = print_more(|out| out.write_all(text.as_bytes()))?;
                if !watch || read.is_break() {
                    break;
                }
                tokio::time::sleep(WATCH_EVERY).await;
            }
        }
        VolumeCommand::Deletion(command) => super::deletion::run(command).await?,
        VolumeCommand::Resize(args) => {
            args.size.notice().iter().for_each(|notice| remark(notice));
            let resize = ResizeVolume { size_bytes: args.size.bytes };
            let client = args.call.client().await?.expecting(args.expect.expect());
            let resized = Box::pin(client.resize_volume(args.name.as_str(), &resize));
            changed(super::delays::explained(&args.call.api, resized).await?, args.call.output)?;
        }
        VolumeCommand::Replicas {
            name,
            replicas,
            min_replicas,
            if_min_replicas,
            if_below_minimum,
            expect,
            call,
        } => {
            let client = call.client().await?.expecting(expect.expect());
            if if_min_replicas.is_some() || *if_below_minimum {
                let volume = client.volume(name.as_str()).await?;
                if Some(volume.min_replicas) != *min_replicas {
                    preconditions::minimum(&volume, *if_min_replicas, *if_below_minimum)?;
                }
            }
            let replicas = match replicas {
                Some(count) => *count,
                None => client.volume(name.as_str()).await?.replicas_wanted,
            };
            let set = SetReplicas { replicas, min_replicas: *min_replicas };
            changed(client.set_replicas(name.as_str(), &set).await?, call.output)?;
        }
        VolumeCommand::Place(args) => {
            let tags = args.tags.as_ref().map(|tags| tags.0.clone());
            let set = SetPlacement {
                tags,
                zones: args.zones,
                local: args.local,
                spread_group: args.spread_group.clone(),
                reserve: args.reserve,
            };
            let client = args.call.client().await?.expecting(args.expect.expect());
            changed(client.set_placement(args.name.as_str(), &set).await?, args.call.output)?;
        }
        VolumeCommand::Qos { name, qos, expect, call } => {
            let client = call.client().await?.expecting(expect.expect());
            changed(client.set_qos(name.as_str(), &(*qos).into()).await?, call.output)?;
        }
        VolumeCommand::Rebalance(args) => {
            let volume = args.name.as_ref().map(ToString::to_string);
            let wanted = RebalanceCluster { volume, preview: args.dry_run };
            let plan = args.call.client().await?.rebalance(&wanted).await?;
            show(&plan, args.call.output, moves)?;
            if !args.dry_run && !plan.moves.is_empty() {
                remark("replicas move a few at a time; see `holdfast events`");
            }
        }
        VolumeCommand::Recover(args) => recover::run(args).await?,
        VolumeCommand::Adopt { volume: Some(volume), call } => {
            changed(call.client().await?.adopt_volume(volume).await?, call.output)?;
        }
        VolumeCommand::Adopt { volume: None, call } => {
            let orphans = call.client().await?.orphans().await?;
            show(&orphans, call.output, |found| orphans_table(found))?;
        }
        VolumeCommand::Scrub { name, call } => {
            changed(call.client().await?.scrub_volume(name.as_str()).await?, call.output)?;
        }
        VolumeCommand::Attach { name, node, read_only, if_unserved, expect, call } => {
            let attach = AttachVolume { node: node.clone(), read_only: *read_only };
            let client = call.client().await?.expecting(expect.expect());
            if *if_unserved {
                preconditions::unserved(&client.volume(name.as_str()).await?, node.as_deref())?;
            }
            changed(client.attach_volume(name.as_str(), &attach).await?, call.output)?;
        }
        VolumeCommand::Move(args) => {
            let client = args.call.client().await?.expecting(args.expect.expect());
            let wanted = MoveVolume { node: args.node() };
            changed(client.move_volume(args.name.as_str(), &wanted).await?, args.call.output)?;
        }
        VolumeCommand::Relay { args, .. } | VolumeCommand::Unrelay(args) => {
            let VolumeOnNodeArgs { name, expect, call, .. } = args;
            let expect = expect.expect();
            let relays = matches!(command, VolumeCommand::Relay { end: false, .. });
            let wanted = RelayVolume { node: args.node(), relays };
            let gone: &[_] = if relays { &[] } else { &[Reason::NoVolume, Reason::NoNode] };
            // Without preconditions, `AttachedElsewhere` means that the volume is detached.
            let may_be_detached = !relays && expect.is_empty();
            match call.client().await?.expecting(expect).relay_volume(name.as_str(), &wanted).await
            {
                Err(ClientError::Refused(error))
                    if may_be_detached && error.reason == Reason::AttachedElsewhere =>
                {
                    nothing_to_do(&format!("volume {name} is not attached, so it has no relays"));
                }
                answer => {
                    unless_gone(answer, gone)?.map_or(Ok(()), |it| changed(it, call.output))?
                }
            }
        }
        VolumeCommand::Detach { name, node, expect, call } => {
            let (name, expect) = (name.as_str(), expect.expect());
            // An unknown node in a condition is an error, because the volume stays attached.
            let gone: &[_] = match expect.if_node {
                Some(_) => &[Reason::NoVolume],
                None => &[Reason::NoVolume, Reason::NoNode],
            };
            let client = call.client().await?.expecting(expect);
            let answer = match node {
                Some(node) => client.release_volume(name, node).await,
                None => client.detach_volume(name).await,
            };
            unless_gone(answer, gone)?.map_or(Ok(()), |it| changed(it, call.output))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn mark(create: &mut CreateVolume, marks: &MarkArgs) {
    marks.labels.iter().for_each(|(key, value)| super::labels::remark_doubtful(key, value));
    marks.add_to(&mut create.settings);
}

pub(super) fn changed(changed: Changed, output: Output) -> Result<(), Failure> {
    if let Some(notice) = &changed.notice {
        remark(notice);
    }
    show(&changed.volume, output, |it| volume(it, &[], false))
}

/// Fails if the volume exists. Creating a volume is idempotent, so it would succeed with old data.
pub(super) async fn check_name_is_free(client: &Client, name: &str) -> Result<(), Failure> {
    match client.volume(name).await {
        Err(ClientError::Refused(error)) if error.reason == Reason::NoVolume => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) => Err(name_taken(name)),
    }
}

pub(super) fn name_taken(name: &str) -> Failure {
    format!("volume {name} already exists; delete it or choose another name").into()
}
