//! `holdfast node …`

use super::{
    drain::{self, DrainTarget},
    nothing_to_do,
    placement::{moves, warn_of_cost},
    show, unless_gone,
};
use crate::{
    args::{ApiArgs, CallArgs, TagList, values::host_and_port},
    failure::Failure,
    print::remark,
    table::{Table, or_blank},
};
use clap::Subcommand;
use holdfast_api::{
    client::{Client, ClientError},
    types::{ChangeTags, JoinCluster, NodeDuty, NodeRole, NodeStatus, Reason, SetDuty},
};

/// `holdfast node list|join|cordon|uncordon|drain|tag|untag|remove`
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes of the cluster.
    List(CallArgs),
    /// Make the contacted node join a cluster.
    Join {
        /// The --listen or --advertise address of any node in that cluster.
        #[arg(value_name = "HOST:PORT", value_parser = host_and_port)]
        seed: String,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Stop placing new replicas on a node. Its existing replicas stay.
    Cordon {
        /// The node's name or id.
        node: String,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Return a cordoned or draining node to normal use.
    #[command(visible_alias = "undrain")]
    Uncordon {
        /// The node's name or id.
        node: String,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Move a node's replicas and engines to other nodes online, and wait until it can be removed.
    ///
    /// The command fails if a replica or engine cannot move. The node keeps draining after a
    /// failure or an interruption, until `holdfast node uncordon`. Clients that are connected to
    /// the node are not disconnected.
    Drain {
        /// The node's name or id.
        node: String,
        /// Start the drain and return immediately.
        #[arg(long)]
        no_wait: bool,
        /// Show what would move and what cannot, without changing anything.
        #[arg(long, alias = "preview", conflicts_with = "no_wait")]
        dry_run: bool,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Tag a node and all its disks. Volumes can require tags for their replicas.
    Tag {
        /// The node's name or id.
        node: String,
        /// Tags, such as ssd or room-2.
        #[arg(value_name = "TAG", required = true)]
        tags: Vec<TagList>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Remove tags from a node. Replicas of volumes that require them move away.
    Untag {
        /// The node's name or id.
        node: String,
        /// The tags to remove.
        #[arg(value_name = "TAG", required = true)]
        tags: Vec<TagList>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Remove a node from the cluster. It must have no voting replicas and no attached volumes.
    ///
    /// In a secure cluster, this revokes the node's key and all join tokens, because the node may
    /// hold one.
    Remove {
        /// The node's name or id.
        node: String,
        /// The node is permanently lost: also drop its non-voting replicas and, if it is down, purge
        /// the volumes in the trash that only it holds. For a restricted node, detach its volumes.
        #[arg(long)]
        force: bool,
        /// Refuse to remove a node that is running.
        #[arg(long)]
        if_down: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// Runs a subcommand.
pub(crate) async fn run(command: &NodeCommand) -> Result<(), Failure> {
    match command {
        NodeCommand::List(call) => {
            show(&call.client().await?.nodes().await?, call.output, |found| nodes(found))?;
        }
        NodeCommand::Join { seed, call } => {
            let join = JoinCluster { seed: seed.clone() };
            show(&call.client().await?.join(&join).await?, call.output, |found| nodes(found))?;
        }
        NodeCommand::Cordon { node, api } => {
            set_duty(&api.client().await?, node, NodeDuty::Cordoned).await?;
        }
        NodeCommand::Uncordon { node, api } => {
            let client = api.client().await?;
            let before = find(&client, node).await?;
            unless_gone(set_duty(&client, node, NodeDuty::Full).await, &[Reason::NoNode])?;
            if before.is_some_and(|before| before.duty == NodeDuty::Full) {
                nothing_to_do(&format!("node {node} was not cordoned"));
            }
        }
        NodeCommand::Drain { node, dry_run: true, call, .. } => {
            let plan = call.client().await?.preview_drain(node).await?;
            show(&plan, call.output, moves)?;
        }
        NodeCommand::Drain { node, no_wait, call, .. } => {
            let client = call.client().await?;
            warn_of_cost(client.preview_drain(node).await.ok());
            let drains = set_duty(&client, node, NodeDuty::Draining).await?;
            if !no_wait {
                drain::wait(&client, DrainTarget::Node(&drains.name, &drains.id)).await?;
            }
        }
        NodeCommand::Tag { node, tags, api } => {
            let change = ChangeTags { add: words(tags), remove: Vec::new() };
            api.client().await?.tag_node(node, &change).await?;
        }
        NodeCommand::Untag { node, tags, api } => {
            let change = ChangeTags { add: Vec::new(), remove: words(tags) };
            let client = api.client().await?;
            let before = find(&client, node).await?;
            unless_gone(client.tag_node(node, &change).await, &[Reason::NoNode])?;
            if let Some(before) = before {
                report_missing_tags(&format!("node {node}"), &before.tags, &change);
            }
        }
        NodeCommand::Remove { node, force, if_down, api } => {
            let client = api.client().await?;
            if *if_down && let Some(it) = find(&client, node).await?.filter(|it| it.online) {
                return Err(format!("node {} is running, so it was not removed", it.name).into());
            }
            let removed = client.remove_node(node, *force).await;
            if unless_gone(removed, &[Reason::NoNode])?.is_some() {
                remark(&format!("removed node {node} from the cluster"));
            }
        }
    }
    Ok(())
}

async fn set_duty(client: &Client, node: &str, duty: NodeDuty) -> Result<NodeStatus, ClientError> {
    client.set_scheduling_state(node, &SetDuty { duty }).await
}

/// The node with this name or id.
async fn find(client: &Client, node: &str) -> Result<Option<NodeStatus>, Failure> {
    Ok(client.nodes().await?.into_iter().find(|it| it.name == node || it.id == node))
}

/// Reports the tags that were to be removed from a node or disk that did not have them.
pub(super) fn report_missing_tags(owner: &str, had: &[String], change: &ChangeTags) {
    for tag in change.remove.iter().filter(|tag| !had.contains(tag)) {
        nothing_to_do(&format!("{owner} did not have the tag {tag}"));
    }
}

/// Converts tags to the strings that the API takes.
pub(super) fn words(tags: &[TagList]) -> Vec<String> {
    tags.iter().flat_map(|list| list.0.iter().cloned()).collect()
}

/// A row for each node.
pub(super) fn nodes(nodes: &[NodeStatus]) -> String {
    let role = |node: &NodeStatus| match node.role {
        NodeRole::Leader => "leader",
        NodeRole::Voter => "voter",
        NodeRole::Learner => "learner",
        NodeRole::None if node.restricted => "restricted",
        NodeRole::None if node.compute => "compute",
        NodeRole::None => "none",
    };
    let mut text = Table::of(nodes)
        .text("NODE", |it| &it.name)
        .text("ZONE", |it| &it.zone)
        .text("TAGS", |it| it.tags.join(","))
        .text("ROLE", role)
        .text("STATE", state)
        .text("VERSION", |it| or_blank(&it.version))
        .text("PEER", |it| &it.peer)
        .text("API", |it| &it.api)
        .text("NBD", |it| &it.nbd)
        .text("ISCSI", |it| &it.iscsi)
        .text("ID", |it| &it.id)
        .to_string();
    for node in nodes {
        for error in node.error.iter().chain(&node.metadata_fault) {
            text += &format!("{}: {error}\n", node.name);
        }
    }
    text + &or_blank(voter_warning(nodes))
}

/// Returns a warning if any voter of the metadata group is not working.
fn voter_warning(nodes: &[NodeStatus]) -> Option<String> {
    let voters = nodes.iter().filter(|n| matches!(n.role, NodeRole::Leader | NodeRole::Voter));
    let (all, work) = (voters.clone().count(), voters.filter(|node| works(node)).count());
    let need = all / 2 + 1;
    (work < all).then(|| {
        format!("{work} of {all} voters of the metadata group are working; changes need {need} of them\n")
    })
}

fn works(node: &NodeStatus) -> bool {
    node.online && node.metadata_fault.is_none()
}

fn state(node: &NodeStatus) -> String {
    let online = match node.online {
        true if works(node) => "online",
        true => "online, metadata fault",
        false => "offline",
    };
    let online =
        if node.tie_breaker { format!("{online}, tie-breaker") } else { online.to_owned() };
    match node.duty {
        NodeDuty::Full => online,
        NodeDuty::Cordoned => format!("{online}, cordoned"),
        NodeDuty::Draining => format!("{online}, draining"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(role: NodeRole, online: bool, metadata_fault: Option<&str>) -> NodeStatus {
        let text = String::new;
        NodeStatus {
            compute: false,
            tie_breaker: false,
            restricted: false,
            id: text(),
            name: "n".to_owned(),
            zone: text(),
            peer: text(),
            api: text(),
            nbd: text(),
            iscsi: text(),
            role,
            duty: NodeDuty::Full,
            online,
            error: None,
            silent_ms: None,
            metadata_fault: metadata_fault.map(str::to_owned),
            version: None,
            tags: Vec::new(),
        }
    }

    #[test]
    fn failed_voters_are_reported() {
        let works = node(NodeRole::Voter, true, None);
        let all = [node(NodeRole::Leader, true, None), works.clone(), works];
        assert_eq!(voter_warning(&all), None);
        let [leader, works, _] = all;
        let faulty = node(NodeRole::Voter, true, Some("no room"));
        let gone = node(NodeRole::Learner, false, None);
        let text = nodes(&[leader, works, faulty, gone]);
        assert!(text.contains("online, metadata fault") && text.contains("n: no room"), "{text}");
        assert!(text.contains("2 of 3 voters of the metadata group are working"), "{text}");
    }
}
