//! Checks settings against the machine, without opening the data directory or the disks.

use super::listeners::{advertised_peer, listen_tcp};
use holdfast_io::{BackendChoice, net::Address, open_disk};
use holdfast_local::{
    Config, NodeError,
    disks::log_disk,
    listen::{listen, open_to_group},
};
use holdfast_serving::access_files;

/// Checks that a node could start with these settings, while its predecessor still has the data
/// directory. The predecessor must listen on other TCP addresses, as it does in another pod.
///
/// # Errors
/// A file, directory, group, address or I/O backend that the settings name cannot be used.
pub async fn check_settings(config: &Config) -> Result<(), NodeError> {
    check_client_files(config)?;
    log_disk(&config.store)?;
    advertised_peer(config, config.listen)?;
    if matches!(config.store.backend, BackendChoice::Uring | BackendChoice::UringUnregistered) {
        // A ring needs a directory as its disk, but opens no file in it.
        open_disk("/proc".as_ref(), BackendChoice::UringUnregistered, &[]).map_err(|source| {
            NodeError::System { what: "io_uring is unavailable (--backend)", source }
        })?;
    }
    // The listeners stay open until the end, which detects two settings with the same port.
    let _listeners = [
        listen_tcp(config.listen, "--listen").await?,
        listen_tcp(config.api, "--api").await?,
        listen_tcp(config.nbd, "--nbd").await?,
        listen_tcp(config.iscsi.listen, "--iscsi").await?,
        listen_tcp(config.nvme.listen, "--nvme").await?,
    ];
    if config.nbd_socket.is_some() || config.socket_group.is_some() {
        // The predecessor may have the socket itself, so this binds one beside it.
        let socket = config.nbd_socket.clone().unwrap_or_else(|| config.data_dir.join("nbd"));
        let beside = listen(&Address::Unix(socket.with_extension("next")), "--nbd-socket").await?;
        config.socket_group.iter().try_for_each(|group| open_to_group(group, &[&beside]))?;
    }
    Ok(())
}

/// Validates the iSCSI secrets and NVMe hosts files, so that an invalid one fails at startup
/// instead of at the first login.
pub(super) fn check_client_files(config: &Config) -> Result<(), NodeError> {
    if let Some(file) = &config.iscsi.secrets {
        access_files::credentials(file)
            .map_err(|error| NodeError::Secrets { reason: error.to_string() })?;
    }
    if let Some(file) = &config.nvme.hosts {
        access_files::hosts(file)
            .map_err(|error| NodeError::NvmeHosts { reason: error.to_string() })?;
    }
    Ok(())
}
