//! Where replicas are to be: tags, rules of volumes, limits of disks, and what moves for that.

use super::{failure, volumes};
use crate::{
    abilities::all_move_disks,
    caretaker::Caretaker,
    member::{Member, PROPOSE_MAX},
    node::name_of,
    readers::TAG_PREFIX,
};
use holdfast_api::types::{
    ChangeTags, ErrorBody, ErrorCode, MovePlan, PlannedMove, RebalanceCluster, SetDiskLimits,
    SetPlacement, StuckReplica, ZoneRule,
};
use holdfast_meta::{
    Carrier, Catalogue, Command, Disk, FillLimits, PlaceRules, Tags, Volume, Zones,
    caretaker::{Move, Why, preview},
    placement,
};
use holdfast_types::{DiskId, NodeId};

/// Words that are to be tags.
pub(super) fn tags(words: &[String]) -> Result<Tags, ErrorBody> {
    let tags = words.iter().map(|word| word.parse());
    tags.collect::<Result<_, _>>().map_err(|bad: holdfast_meta::BadTag| {
        ErrorBody::new(ErrorCode::Invalid, bad.to_string(), "")
    })
}

pub(super) fn zones(rule: ZoneRule) -> Zones {
    match rule {
        ZoneRule::Soft => Zones::Soft,
        ZoneRule::Hard => Zones::Hard,
    }
}

/// Has the metadata group agree on something that earlier releases do not know.
async fn propose(member: &Member, command: Command) -> Result<(), ErrorBody> {
    failure::check_abilities(member).await?;
    member.propose(command).await.map_err(|error| failure::refused(member, error))?;
    Ok(())
}

async fn change_tags(
    member: &Member,
    carrier: Carrier,
    change: &ChangeTags,
) -> Result<(), ErrorBody> {
    if let Some(tag) = change.add.iter().chain(&change.remove).find(|it| it.starts_with(TAG_PREFIX))
    {
        let message = format!("the tag {tag:?} has the reserved prefix {TAG_PREFIX}");
        return Err(ErrorBody::new(ErrorCode::Invalid, message, "choose another tag"));
    }
    let (add, remove) = (tags(&change.add)?, tags(&change.remove)?);
    propose(member, Command::GiveTags { carrier, add, remove }).await
}

/// Tags a node, by name or id.
pub(super) async fn tag_node(
    member: &Member,
    node: &str,
    change: &ChangeTags,
) -> Result<NodeId, ErrorBody> {
    failure::catch_up(member).await?;
    let node = failure::node(member, Some(node))?;
    change_tags(member, Carrier::Node(node), change).await?;
    Ok(node)
}

/// Tags a disk.
pub(super) async fn tag_disk(
    member: &Member,
    disk: &str,
    change: &ChangeTags,
) -> Result<DiskId, ErrorBody> {
    failure::catch_up(member).await?;
    let disk = failure::disk(member, disk)?.id;
    change_tags(member, Carrier::Disk(disk), change).await?;
    Ok(disk)
}

/// Says how full a disk may get.
pub(super) async fn set_limits(
    member: &Member,
    disk: &str,
    set: SetDiskLimits,
) -> Result<DiskId, ErrorBody> {
    let disk = failure::disk(member, disk)?.id;
    let held = member.catalogue().fill_limits(disk).unwrap_or(member.rules.fill_limits);
    let SetDiskLimits { nearly_full, full } = set;
    let limits = (nearly_full.is_some() || full.is_some()).then(|| FillLimits {
        nearly_full: nearly_full.unwrap_or(held.nearly_full),
        full: full.unwrap_or(held.full),
    });
    propose(member, Command::SetFillLimits { disk, limits }).await?;
    Ok(disk)
}

/// Whether there could be so many replicas of a volume under its rules, if it has any.
pub(super) fn check_places(
    member: &Member,
    volume: &Volume,
    replicas: u8,
    rules: &PlaceRules,
) -> Result<(), ErrorBody> {
    if *rules == PlaceRules::default() {
        return Ok(());
    }
    let catalogue = member.catalogue();
    let request = placement::Request { replicas, size_bytes: volume.size_bytes, rules };
    let usable = |disk: &Disk| placement::is_open(&catalogue, volume, disk);
    let places = placement::places(&catalogue, request, &usable);
    places.map_err(|rejected| failure::refused(member, rejected.into()))?;
    Ok(())
}

/// Says where a volume's replicas may be.
pub(super) async fn set_placement(
    member: &Member,
    name: &str,
    set: SetPlacement,
) -> Result<(), ErrorBody> {
    let volume = volumes::current(member, name).await?;
    let mut rules = member.catalogue().place_rules(volume.id).clone();
    if let Some(words) = &set.tags {
        rules.tags = tags(words)?;
    }
    rules.zones = set.zones.map_or(rules.zones, zones);
    check_places(member, &volume, volume.replicas, &rules)?;
    if let Some(local) = set.local {
        propose(member, Command::KeepLocal { volume: volume.id, local }).await?;
    }
    propose(member, Command::SetPlaceRules { volume: volume.id, rules }).await
}

/// Has disks evened out, or only says what would move.
pub(super) async fn rebalance(
    member: &Member,
    wanted: RebalanceCluster,
) -> Result<MovePlan, ErrorBody> {
    let barrier = member.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| failure::refused(member, error))?;
    let volume = wanted.volume.map(|name| failure::volume(member, &name)).transpose()?;
    let volume = volume.map(|volume| volume.id);
    let catalogue = member.catalogue();
    let sight = Caretaker::see(member, &catalogue).await;
    let moves = preview::rebalance(&catalogue, &sight, member.rules, volume);
    if !wanted.preview && !moves.is_empty() {
        propose(member, Command::Rebalance { volume, wanted: true }).await?;
    }
    Ok(MovePlan { moves: shown(member, &catalogue, &moves), stuck: Vec::new() })
}

/// What draining a node would move.
pub(super) async fn preview_drain(member: &Member, node: &str) -> Result<MovePlan, ErrorBody> {
    Ok(drain_plan(member, Carrier::Node(failure::node(member, Some(node))?)).await)
}

/// What draining a disk would move.
pub(super) async fn preview_disk_drain(member: &Member, disk: &str) -> Result<MovePlan, ErrorBody> {
    Ok(drain_plan(member, Carrier::Disk(failure::disk(member, disk)?.id)).await)
}

/// Starts or cancels the drain of a disk.
pub(super) async fn drain_disk(
    member: &Member,
    disk: &str,
    draining: bool,
) -> Result<DiskId, ErrorBody> {
    failure::catch_up(member).await?;
    let disk = failure::disk(member, disk)?.id;
    if member.catalogue().is_draining(disk) != draining {
        all_move_disks(member).await.map_err(|cause| ErrorBody {
            remedy: "start every node with this release, or remove nodes that are gone".to_owned(),
            ..failure::old_release(cause)
        })?;
        let drained = member.propose(Command::DrainDisk { disk, draining }).await;
        drained.map_err(|error| failure::refused(member, error))?;
    }
    Ok(disk)
}

async fn drain_plan(member: &Member, target: Carrier) -> MovePlan {
    let catalogue = member.catalogue();
    let sight = Caretaker::see(member, &catalogue).await;
    let drain = preview::drain(&catalogue, &sight, member.rules, target);
    let name = |volume| {
        let known = catalogue.volume(volume);
        known.map_or_else(|| volume.to_string(), |volume| volume.name.to_string())
    };
    let stuck = drain.stuck.into_iter();
    let stuck = stuck.map(|(volume, reason)| StuckReplica { volume: name(volume), reason });
    MovePlan { moves: shown(member, &catalogue, &drain.moves), stuck: stuck.collect() }
}

fn shown(member: &Member, catalogue: &Catalogue, moves: &[Move]) -> Vec<PlannedMove> {
    let node = |disk| {
        let disk = catalogue.disk(disk);
        disk.map_or_else(String::new, |disk| name_of(member, disk.node))
    };
    let shown = |step: &Move| PlannedMove {
        volume: catalogue.volume(step.volume).map_or_else(String::new, |v| v.name.to_string()),
        from: node(step.from),
        from_disk: step.from.to_string(),
        to: node(step.to),
        to_disk: step.to.to_string(),
        bytes: step.bytes,
        why: why(step.why).to_owned(),
    };
    moves.iter().map(shown).collect()
}

fn why(why: Why) -> &'static str {
    match why {
        Why::Drained => "its node is being drained",
        Why::DiskDrained => "its disk is being drained",
        Why::Rules => "it violates the volume's placement rules",
        Why::Full => "its disk is full",
        Why::Zone => "the target zone has fewer replicas",
        Why::Near => "the target node uses the volume",
        Why::Even => "the target disk is less full",
    }
}
