//! `holdfast csi`: runs the CSI driver until a signal stops it.

use crate::{
    args::{CsiArgs, CsiPart},
    failure::Failure,
    stop::StopSignals,
};
use holdfast_csi::{Config, serve};
use holdfast_kubernetes::SlowDevice;
use std::time::Duration;

/// Serves until SIGTERM or Ctrl-C.
pub(crate) async fn run(args: &CsiArgs) -> Result<(), Failure> {
    let mounts = args.part != CsiPart::Controller;
    if mounts {
        holdfast_device::needs_root()?;
    }
    let shares =
        if args.shares { Some(holdfast_kubernetes::Shares::connect().await?) } else { None };
    let claims =
        if args.claims { Some(holdfast_kubernetes::ClaimReader::connect().await?) } else { None };
    let config = Config {
        shares,
        claims,
        socket: args.endpoint.0.clone(),
        client: args.api.client().await?,
        controls: args.part != CsiPart::Node,
        mounts,
        node_name: args.node_name.clone(),
        needs_supervisor: args.supervisor,
        devices: args.device_kind.into(),
        trim_every: args.trim_every.finite(),
        gone_after: Duration::from_millis(args.gone_after.0),
    };
    let socket = config.socket.display().to_string();
    let mut stop = StopSignals::new()?;
    let report = async {
        let node = args.node_name.as_ref().filter(|_| args.report_fallback)?;
        Some(holdfast_kubernetes::report_fallback(node, slow_devices).await)
    };
    let served = tokio::select! {
        served = serve(config, async move { stop.next().await }) => served,
        Some(ended) = report => match ended? {},
    };
    served.map_err(|error| format!("cannot serve on {socket}: {error}"))?;
    Ok(())
}

fn slow_devices() -> Vec<SlowDevice> {
    holdfast_device::fallbacks()
        .map(|(volume, kind, why)| SlowDevice { volume, kind: kind.as_str(), why })
        .collect()
}
