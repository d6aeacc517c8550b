//! `holdfast kubernetes …`: the commands that the chart runs besides the nodes and the CSI driver.

mod rebind;
mod standby;
mod update_files;

use crate::{
    args::{ClaimRestoreArgs, ControlArgs, DurationArg, KubernetesCommand, LostNodes, time},
    commands::connect_to_target,
    failure::Failure,
    print::{print, remark},
    stop::{Interrupts, StopSignals},
};
use holdfast_kubernetes::{
    Error, EvictionMethod, FailoverConfig, Guards, LostMount, Machines, NodeData, Outcome, Restore,
    SharePlacement, Spread, Targets, TokenStore, TrashDefault,
};
use holdfast_types::text::printable_lines;
use std::{collections::BTreeSet, path::Path, process::ExitCode, time::Duration};

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        error.to_string().into()
    }
}

pub(crate) async fn run(command: KubernetesCommand) -> Result<ExitCode, Failure> {
    match command {
        KubernetesCommand::Control(args) => control(*args).await?,
        KubernetesCommand::Prepare { name, pod } => {
            let text = holdfast_kubernetes::prepare(&name, &pod, inspect).await?;
            print(|out| out.write_all(text.as_bytes()))?;
        }
        KubernetesCommand::Standby(args) => standby::run(*args).await?,
        KubernetesCommand::AwaitStandby { timeout, api } => {
            let (client, limit) = (api.client().await?, Duration::from_millis(timeout.0));
            holdfast_kubernetes::await_standby(&client, &api.dir.data_dir, limit).await?;
        }
        KubernetesCommand::UpdateFiles { source, target } => update_files::update(&source, &target)
            .map_err(|error| {
                format!("cannot update {} from {}: {error}", target.display(), source.display())
            })?,
        KubernetesCommand::RestartPods { name, pod_logs } => {
            let restart =
                holdfast_kubernetes::restart_pods(&name, pod_logs.as_deref(), lost_mounts);
            StopSignals::new()?.run(restart).await.transpose()?;
        }
        KubernetesCommand::Shares { pod, trim_every, server } => {
            if let Some(interval) = trim_every.finite() {
                std::thread::spawn(move || {
                    holdfast_device::trim_every(interval, |device, _| holdfast_share::owns(device))
                });
            }
            let (mut stop, settings) =
                (StopSignals::new()?, crate::share::settings(&server).await?);
            holdfast_kubernetes::serve_shares(&pod, &settings, stop.next()).await?;
        }
        KubernetesCommand::Tokens { secret, join_token_file, api } => {
            let mut stop = StopSignals::new()?;
            let tokens = TokenStore { secret, join_file: join_token_file };
            stop.run(tokens.maintain(&api.client().await?)).await.transpose()?;
        }
        KubernetesCommand::RequestToken { node, join_token_file, data_dir } => {
            let has_joined = holdfast_local::data_dir::has_joined_as_restricted(&data_dir);
            let request = holdfast_kubernetes::request_token(&node, &join_token_file, has_joined);
            Interrupts::new()?.run(async { request.await.map_err(Failure::from) }).await?;
        }
        KubernetesCommand::Targets { target, secrets, ready_file, api } => {
            let mut stop = StopSignals::new()?;
            let targets = Targets { declared: target, secrets, ready_file };
            stop.run(targets.maintain(&api.client().await?)).await;
        }
        KubernetesCommand::Migrate(args) => return Ok(holdfast_migrate::run(*args).await),
        KubernetesCommand::Restore(args) => return restore(*args).await,
        KubernetesCommand::Rebind(args) => {
            return rebind::run(*args, rebind::Source::Survivors).await;
        }
        KubernetesCommand::Undelete(args) => {
            return rebind::run(*args, rebind::Source::Trash).await;
        }
        KubernetesCommand::Check { what, api } => what.ask(&api.client().await?).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints one object on each line, and the outcomes on standard error. A dry run has no objects, and
/// prints the outcomes instead.
async fn restore(args: ClaimRestoreArgs) -> Result<ExitCode, Failure> {
    let at = args.at.resolve().map_err(Failure::usage)?;
    let at_ms = at.inspect(|(_, how)| remark(how)).map(|(at_ms, _)| at_ms);
    let (client, target) = connect_to_target(&args.api, args.from.from.as_deref()).await?;
    let cluster = args.cluster.map(|id| id.to_string());
    let ClaimRestoreArgs { namespace, claim, volume, dry_run, overrides, .. } = args;
    let overrides = overrides.request();
    let restore = Restore { target, cluster, at_ms, namespace, claim, volume, dry_run, overrides };
    let (claims, mut code) = (restore.run(&client).await?, ExitCode::SUCCESS);
    for claim in &claims {
        let verb = if dry_run { "would be restored" } else { "is being restored" };
        let outcome = match &claim.outcome {
            Outcome::Restored(time_ms) => format!("{verb} as of {}", time::show(*time_ms)),
            Outcome::Exists => {
                "has its volume in this cluster already, which is left as it is".into()
            }
            Outcome::NoClaim => "has no recorded claim; see `holdfast backup restore`".into(),
            Outcome::Failed(cause) => {
                code = ExitCode::FAILURE;
                format!("cannot be restored: {cause}")
            }
        };
        claim.warning.iter().for_each(|warning| remark(warning));
        let line = format!("{} {outcome}", claim.subject);
        if dry_run {
            print(|out| writeln!(out, "{}", printable_lines(&line)))?;
        } else {
            remark(&line);
            print(|out| claim.objects.iter().try_for_each(|object| writeln!(out, "{object}")))?;
        }
    }
    if claims.iter().all(|claim| claim.outcome == Outcome::NoClaim) {
        return Err(format!("target {} has no volume of a matching claim", restore.target).into());
    }
    Ok(code)
}

fn lost_mounts() -> BTreeSet<LostMount> {
    let mut mounts = BTreeSet::new();
    for device in holdfast_device::lost() {
        let Some(cause) = device.loss() else { continue };
        let paths = device.mounted.iter().cloned().chain(holdfast_device::bound(device.top()));
        mounts.extend(paths.map(|path| LostMount {
            path,
            volume: device.record.order.source.volume.clone(),
            cause: cause.to_owned(),
        }));
    }
    mounts
}

fn inspect(dir: &Path) -> Result<NodeData, String> {
    let found = holdfast_local::DataDir::inspect(dir).map_err(|error| error.to_string())?;
    Ok(NodeData {
        node: found.node.map(|id| id.to_string()),
        place: found.place.display().to_string(),
        disks: found.disks.into_iter().map(|(path, id)| (path, id.to_string())).collect(),
    })
}

async fn control(args: ControlArgs) -> Result<(), Failure> {
    let means = match args.lost_nodes {
        LostNodes::OutOfService => Some(EvictionMethod::OutOfService),
        LostNodes::OutOfServiceAlways => Some(EvictionMethod::OutOfServiceAlways),
        LostNodes::Pods => Some(EvictionMethod::Pods),
        LostNodes::Leave => None,
    };
    let client = args.api.client().await?;
    let gone_after = Duration::from_millis(args.gone_after.0);
    let lost = means.map(|means| FailoverConfig { client: client.clone(), gone_after, means });
    let trash = TrashDefault { declared_s: args.trash, config_map: args.config_map.clone() };
    let guards = args.guards.zip(args.nodes.clone());
    let guards = guards.map(|(deployment, daemon_set)| Guards { deployment, daemon_set });
    let machines = (guards.is_some() || args.config_map.is_some()).then(|| Machines {
        client: client.clone(),
        guards,
        config_map: args.config_map,
        forget_after: args.forget_after.and_then(DurationArg::finite),
    });
    let spread = args.controllers.zip(args.nodes);
    let spread = spread.map(|(deployment, daemon_set)| Spread { deployment, daemon_set });
    let shares = args.shares.then(|| SharePlacement { client: client.clone(), gone_after });
    let mut stop = StopSignals::new()?;
    tokio::select! {
        ended = holdfast_kubernetes::control(&client, lost, machines, spread, shares, trash, args.restricted) => match ended? {},
        () = stop.next() => Ok(()),
    }
}
