//! Authorizes the requests of restricted nodes, and closes their connections when a permission ends
//! (ADR 0115).

use crate::{member::Cluster, peer::restricted::Needs};
use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_io::net::{ShutdownHandle, Stream};
use holdfast_meta::{Catalogue, Node, Volume};
use holdfast_trust::Fingerprint;
use holdfast_types::{AttachmentNo, NodeId, VolumeId};
use parking_lot::Mutex;

/// The limit on one node's connections for requests, and on those for each of its volumes. It keeps
/// one machine from using up the connections of all, and exceeds the queues of any device.
const CONNECTIONS_MAX: usize = 128;

/// The proof that a sender has what its request [needs](Needs).
#[derive(Clone, Copy)]
pub enum Permit<'a> {
    /// The name of the sender's token.
    Token(&'a str),
    Member(&'a Node),
    Holder(&'a Node, &'a Volume),
}

/// Checks a request from the holder of `key`. No refusal reveals whether a volume exists.
pub fn authorize<'a>(
    catalogue: &'a Catalogue,
    key: Fingerprint,
    needs: Needs<'_>,
    now_s: u64,
) -> Result<Permit<'a>, ErrorBody> {
    let member = || {
        let message = "this restricted node has not joined, or was removed or forgotten";
        let unknown = || ErrorBody::new(ErrorCode::Unauthorized, message, "");
        catalogue.restricted_node(key).ok_or_else(unknown)
    };
    match needs {
        Needs::Token(name, token) => {
            let grant = catalogue.grants().of_restricted(token.fingerprint(), name);
            grant.filter(|it| now_s < it.1.until_s).map(|it| Permit::Token(it.0)).ok_or_else(|| {
                let message = format!(
                    "the token is not for the restricted node {name}, has expired, or was revoked"
                );
                let remedy =
                    "create one with `holdfast token create --role restricted --node NAME`";
                ErrorBody::new(ErrorCode::Forbidden, message, remedy)
            })
        }
        Needs::Membership => member().map(Permit::Member),
        Needs::Attachment(name, number) => {
            let node = member()?;
            let holds = |volume: &&Volume| {
                let own = catalogue.attachment_of(volume, node.id);
                own.is_some_and(|own| number.is_none_or(|it| it == own.get()))
            };
            if let Some(volume) = catalogue.find_volume(name).filter(holds) {
                return Ok(Permit::Holder(node, volume));
            }
            let cause =
                format!("volume {name} is not attached to the restricted node {}", node.name);
            // A higher number may come from a newer catalogue.
            Err(match number.filter(|it| *it <= catalogue.last_attachment_no().get()) {
                Some(number) => {
                    let message = format!("attachment {number} of volume {name} is over");
                    ErrorBody::new(ErrorCode::Forbidden, message, "")
                        .because(Reason::OtherAttachment)
                }
                None => {
                    ErrorBody::new(ErrorCode::Forbidden, cause, "attach it from a storage node")
                }
            })
        }
    }
}

/// What a connection depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Basis {
    node: NodeId,
    /// This stands in for the node's key, so that a renewal closes no connection.
    replacements: u64,
    /// The attachment of an NBD connection.
    attachment: Option<(VolumeId, AttachmentNo)>,
    /// Whether the connection leads to another storage node.
    is_tunnel: bool,
}

impl Basis {
    pub fn new(node: &Node, attachment: Option<(VolumeId, AttachmentNo)>) -> Self {
        Self { node: node.id, replacements: node.replacements, attachment, is_tunnel: false }
    }

    pub fn of_tunnel(node: &Node) -> Self {
        Self { is_tunnel: true, ..Self::new(node, None) }
    }

    fn holds(&self, catalogue: &Catalogue, me: NodeId) -> bool {
        let is_served = |(id, number): (VolumeId, AttachmentNo)| {
            catalogue.volume(id).is_some_and(|volume| {
                catalogue.attachment_of(volume, self.node) == Some(number)
                    && volume.attached.is_some_and(|at| at.node == me)
            })
        };
        catalogue
            .node(self.node)
            .is_some_and(|it| it.is_restricted() && it.replacements == self.replacements)
            && self.attachment.is_none_or(is_served)
    }
}

/// The open connections of restricted nodes, oldest first.
#[derive(Debug, Default)]
pub struct RestrictedConnections(Mutex<Vec<(Basis, ShutdownHandle)>>);

impl RestrictedConnections {
    /// Registers a connection. At the limit, this closes the oldest one of its kind.
    pub fn watch(&self, cluster: &Cluster, basis: Basis, stream: &Stream) {
        let mut all = self.0.lock();
        // This node cannot see which volume a tunnel carries.
        let volumes =
            if basis.is_tunnel { cluster.catalogue().volumes_on(basis.node).count() } else { 0 };
        let is_alike = |it: &(Basis, ShutdownHandle)| it.0 == basis && !it.1.is_gone();
        if all.iter().filter(|it| is_alike(it)).count() >= CONNECTIONS_MAX * (1 + volumes)
            && let Some(oldest) = all.iter().position(is_alike)
        {
            all.remove(oldest).1.cut();
        }
        // The catalogue may have changed since the request was authorized.
        match basis.holds(&cluster.catalogue(), cluster.me.id) {
            true => all.push((basis, stream.cutter())),
            false => stream.cutter().cut(),
        }
    }

    /// Closes the connections whose node or attachment has ended, or whose engine has left.
    pub(super) fn disconnect_ended(&self, cluster: &Cluster) {
        let mut all = self.0.lock();
        let catalogue = cluster.catalogue();
        let over = all.extract_if(.., |(basis, cutter)| {
            cutter.is_gone() || !basis.holds(&catalogue, cluster.me.id)
        });
        over.for_each(|(_, cutter)| cutter.cut());
    }
}
