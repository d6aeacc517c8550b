//! `holdfast share`: exports a volume over NFS, as its server or as a standby.

use crate::{
    args::{ShareArgs, ShareServerArgs, SharedFs},
    failure::Failure,
    stop::StopSignals,
};
use holdfast_api::client::ApiEndpoint;
use holdfast_device::Fs;
use holdfast_share::{Access, FloatingAddress, Role, Server, Settings, Share};
use rustix::net::sockopt::set_ip_freebind;
use std::{
    io,
    net::{IpAddr, SocketAddr, TcpListener},
    time::Duration,
};
use tokio::{net::TcpSocket, sync::watch};

/// A server probes its volume twice a second, and stops after two thirds of `--gone-after`.
const GONE_AFTER_MIN: Duration = Duration::from_secs(3);
const BACKLOG: u32 = 128;

/// Serves or stands by until SIGTERM or Ctrl-C.
pub(crate) async fn run(args: ShareArgs) -> Result<(), Failure> {
    let address = match (args.interface, args.listen.ip()) {
        (None, _) => None,
        (Some(interface), IpAddr::V4(ip)) if !ip.is_unspecified() => {
            Some(FloatingAddress { ip, interface })
        }
        _ => {
            return Err(Failure::usage("--interface needs an IPv4 address in --listen"));
        }
    };
    holdfast_device::needs_root()?;
    let settings = settings(&args.server).await?;
    let volume = settings.client.volume(args.name.as_str()).await?;
    let share = Share {
        volume: volume.name,
        volume_id: volume.id,
        fs: if args.fs == SharedFs::Xfs { Fs::Xfs } else { Fs::Ext4 },
        make_options: Vec::new(),
        mount_options: Vec::from_iter(args.mount_options),
    };
    let listener = listen(args.listen, address.is_some())
        .map_err(|error| format!("cannot listen on {}: {error}", args.listen))?;
    let (_, access) = watch::channel(Access { networks: args.allow, any_port: args.any_port });
    let mut stop = StopSignals::new()?;
    let server = Server { settings, share, listener, access, address };
    server.run(async || Ok(Role::Standby), stop.next()).await.map_err(|error| error.to_string())?;
    Ok(())
}

pub(crate) async fn settings(args: &ShareServerArgs) -> Result<Settings, Failure> {
    let gone_after = Duration::from_millis(args.gone_after.0);
    if !(GONE_AFTER_MIN..=Duration::from_hours(24)).contains(&gone_after) {
        return Err(Failure::usage("--gone-after must be between 3s and 1d for shares"));
    }
    let client = args.api.client().await?;
    // Standbys detect a failed server by the liveness of its node, so that node must be local.
    if matches!(client.target(), ApiEndpoint::Tcp(_)) {
        return Err(Failure::usage("a share needs the unix socket of the node on this machine"));
    }
    Ok(Settings {
        client,
        devices: args.device_kind.into(),
        lease_s: args.lease_seconds,
        gone_after,
    })
}

/// Binds the listener. `IP_FREEBIND` lets a standby bind a floating address that it does not hold.
fn listen(address: SocketAddr, is_floating: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    set_ip_freebind(&socket, is_floating)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}
