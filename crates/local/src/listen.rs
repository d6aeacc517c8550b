//! How a node is reached: its listening sockets and its host's name.

use crate::error::NodeError;
use holdfast_io::{
    group_id,
    net::{Address, Listener},
};

pub async fn listen(address: &Address, option: &'static str) -> Result<Listener, NodeError> {
    Listener::bind(address).await.map_err(|source| NodeError::Listen { source, option })
}

/// Lets the members of a group use unix sockets.
pub fn open_to_group(group: &str, sockets: &[&Listener]) -> Result<(), NodeError> {
    let Some(id) = group_id(group).map_err(|source| NodeError::Groups { source })? else {
        return Err(NodeError::NoGroup { group: group.to_owned() });
    };
    sockets.iter().try_for_each(|socket| {
        socket.open_to_group(id).map_err(|source| NodeError::SocketGroup {
            socket: socket.local_addr().to_string(),
            group: group.to_owned(),
            source,
        })
    })
}

pub(crate) fn host_name() -> Result<String, NodeError> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname");
    name.map(|name| name.trim().to_owned()).map_err(|source| NodeError::System {
        what: "cannot read the host's name; name the node with --name",
        source,
    })
}
