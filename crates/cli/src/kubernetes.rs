//! `holdfast kubernetes …`: what the chart runs beside nodes and driver.

use crate::{
    args::{CheckArg, ControlArgs, KubernetesCommand, LostNodes, PrepareArgs},
    failure::Failure,
    print::print,
    stop::StopSignals,
};
use holdfast_kubernetes::{Check, Error, EvictionMethod, FailoverConfig, Guards, Prepare};
use std::{process::ExitCode, time::Duration};

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        error.to_string().into()
    }
}

pub(crate) async fn run(command: KubernetesCommand) -> Result<ExitCode, Failure> {
    match command {
        KubernetesCommand::Control(args) => control(*args).await?,
        KubernetesCommand::Prepare(args) => {
            let PrepareArgs { name, ip, peer_port, api_port, selector, config_map, lot, devices } =
                *args;
            let asked =
                Prepare { name, ip, peer_port, api_port, selector, config_map, lot, devices };
            let text = holdfast_kubernetes::prepare(&asked).await?;
            print(|out| out.write_all(text.as_bytes()))?;
        }
        KubernetesCommand::Check { what, api } => {
            let check = match what {
                CheckArg::Level => Check::Level,
                CheckArg::Healthy => Check::Healthy,
                CheckArg::Empty => Check::Empty,
            };
            check.ask(&api.client().await?).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn control(args: ControlArgs) -> Result<(), Failure> {
    let means = match args.lost_nodes {
        LostNodes::OutOfService => Some(EvictionMethod::OutOfService),
        LostNodes::OutOfServiceAlways => Some(EvictionMethod::OutOfServiceAlways),
        LostNodes::Pods => Some(EvictionMethod::Pods),
        LostNodes::Leave => None,
    };
    let client = args.api.given_or_found().await?;
    let gone_after = Duration::from_millis(args.gone_after.0);
    let lost = means.map(|means| FailoverConfig { client, gone_after, means });
    let guards = args.guards.zip(args.nodes);
    let guards = guards.map(|(deployment, daemon_set)| Guards { deployment, daemon_set });
    let mut stop = StopSignals::new()?;
    tokio::select! {
        ended = holdfast_kubernetes::control(lost, guards) => match ended? {},
        () = stop.next() => Ok(()),
    }
}
