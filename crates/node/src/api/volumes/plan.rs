//! Plans the creation of a volume. Planning changes nothing, so it also serves as a rehearsal.

use super::disks::{choose_healthy, healthy_disks};
use crate::{
    api::{
        default_replicas, errors, placement_rules, provisioning, qos, stripes,
        trash::room::{self, Opening, Wanted},
    },
    context::NodeContext,
    security::volume_keys,
};
use holdfast_api::types::{CreateVolume, ErrorBody, ErrorCode, Reason};
use holdfast_meta::{
    Catalogue, Command, Creation, Drive, FeatureLevel, InitialSetting, NewVolume, PartRef,
    PlacementRules, SchedulingState, VolumeName, VolumeSource, placement,
};
use holdfast_types::{HistoryId, VolumeId};

/// A request to create a volume, whose values have been parsed.
pub(super) struct Request {
    pub(super) create: CreateVolume,
    pub(super) name: VolumeName,
    pub(super) rules: PlacementRules,
    pub(super) source: VolumeSource,
    stripes: u8,
    settings: Vec<InitialSetting>,
}

/// The volume that a request would create.
pub(super) struct Plan {
    pub(super) new: Creation,
    /// The number of replicas that it starts with.
    pub(super) replicas: u8,
    /// The number of replicas and the minimum that it should have in the end.
    pub(super) wanted: (u8, u8),
}

impl Request {
    pub(super) async fn parse(
        context: &NodeContext,
        create: CreateVolume,
        source: VolumeSource,
        mut settings: Vec<InitialSetting>,
    ) -> Result<Self, ErrorBody> {
        let name: VolumeName = errors::parse(&create.name)?;
        super::check_size(create.size_bytes)?;
        let stripes = stripes::count(&context.cluster, create.stripes).await?;
        let zones = placement_rules::zones(create.zones.unwrap_or_default());
        let rules = PlacementRules { tags: placement_rules::tags(&create.tags)?, zones };
        settings.extend(provisioning::initial(&context.cluster, &create).await?);
        Ok(Self { create, name, rules, source, stripes, settings })
    }

    fn placement(&self, replicas: u8) -> placement::PlacementRequest<'_> {
        let size_bytes = self.create.size_bytes.div_ceil(self.stripes.into());
        placement::PlacementRequest { replicas, size_bytes, rules: &self.rules }
    }

    /// The replicas that the volume wants, its minimum, and whether it may start with fewer.
    fn counts(&self, context: &NodeContext, catalogue: &Catalogue) -> (u8, u8, bool) {
        let create = &self.create;
        let wanted =
            create.replicas.unwrap_or_else(|| default_replicas::wanted(context, catalogue));
        let least = create.min_replicas.unwrap_or(1);
        // Invalid counts go to the catalogue unchanged, which refuses them.
        let may_degrade = create.allow_degraded
            && (1..=wanted).contains(&least)
            && usize::from(wanted) <= holdfast_meta::MEMBERS_MAX;
        (wanted, least, may_degrade)
    }

    /// The disks on which the trash must give way, and the plan for when it has. It returns `None` if
    /// no purge would help, and fails if the volume would be refused for another reason.
    pub(super) async fn opening(
        &self,
        context: &NodeContext,
    ) -> Result<Option<(Opening, Plan)>, ErrorBody> {
        let (wanted, least, may_degrade) = self.counts(context, &context.cluster.catalogue());
        let fewest = if may_degrade || self.create.replicas.is_none() { least } else { wanted };
        let wanted = Wanted { request: self.placement(wanted), fewest };
        let Some(opening) = room::opening(context, wanted).await else { return Ok(None) };
        match self.rehearse(context, &opening.catalogue).await {
            Ok(plan) if opening.covers(&context.cluster, &plan.new).await => {
                Ok(Some((opening, plan)))
            }
            Err(error) if error.reason != Reason::NoPlace => Err(error),
            _ => Ok(None),
        }
    }

    /// Like [`Self::plan`], and also fails if `catalogue` would refuse the plan.
    pub(super) async fn rehearse(
        &self,
        context: &NodeContext,
        catalogue: &Catalogue,
    ) -> Result<Plan, ErrorBody> {
        let plan = self.plan(context, catalogue).await?;
        let applied = catalogue.clone().apply(&Command::CreateVolume(Box::new(plan.new.clone())));
        applied.map_err(|rejected| errors::refused(&context.cluster, rejected.into()))?;
        Ok(plan)
    }

    /// Lets the trash give way if the volume needs that, and then plans it.
    pub(super) async fn make_room_and_plan(
        &self,
        context: &NodeContext,
    ) -> Result<Plan, ErrorBody> {
        let catalogue = match self.opening(context).await? {
            Some((opening, plan)) => {
                opening
                    .make(context, (&self.name, &self.settings), self.placement(plan.replicas))
                    .await
            }
            None => context.cluster.catalogue(),
        };
        self.plan(context, &catalogue).await
    }

    async fn plan(&self, context: &NodeContext, catalogue: &Catalogue) -> Result<Plan, ErrorBody> {
        let Self { create, source, stripes: count, .. } = self;
        let (wanted, least, may_degrade) = self.counts(context, catalogue);
        let (request, count) = (|replicas| self.placement(replicas), *count);
        let is_schedulable = |drive: &&Drive| {
            catalogue.scheduling_state(drive.node) == SchedulingState::Full && !drive.draining
        };
        let open = |disk: PartRef<'_>| {
            placement::accepts(catalogue, disk, false)
                && catalogue.disk_totals(disk.id).volumes < holdfast_replica::REPLICAS_PER_DISK_MAX
        };
        let replicas = if may_degrade {
            let healthy = healthy_disks(&context.cluster, context.cluster.node_ids()).await;
            let usable = |disk: PartRef<'_>| healthy.contains(&disk.id) && open(disk);
            let fits = |count| placement::check(catalogue, request(count), &usable).is_ok();
            default_replicas::degraded(wanted, least, catalogue.storage_nodes().count(), fits)
        } else {
            create.replicas.unwrap_or(default_replicas::available(catalogue).min(wanted))
        };
        // Level 1 cannot add replicas later, so the volume keeps the count that it starts with.
        let cannot_grow =
            replicas < wanted && context.cluster.meta.feature_level() < FeatureLevel::V2;
        let wanted = if cannot_grow && create.replicas.is_none() { replicas } else { wanted };
        if replicas < wanted {
            errors::require_level(&context.cluster, FeatureLevel::V2).await?;
        }
        let request = request(replicas);
        let near =
            create.near.as_deref().and_then(|near| errors::node(&context.cluster, Some(near)).ok());
        let group = provisioning::group(create.spread_group.as_deref())?;
        let wishes = placement::Wishes { near, group: group.as_ref(), reserve: create.reserve };
        let mut further = choose_healthy(context, catalogue, request, count, wishes, open)
            .await
            .map_err(|rejected| {
                let refused = errors::refused(&context.cluster, rejected.into());
                let full = catalogue
                    .drives()
                    .filter(is_schedulable)
                    .filter(|it| !it.parts().any(open))
                    .count();
                match full {
                    0 => refused,
                    full => ErrorBody {
                        remedy: format!(
                            "{full} disks are too full for a new replica; see `holdfast disk list`"
                        ),
                        ..refused
                    },
                }
            })?;
        let members = further.remove(0);
        let volume = VolumeId::random().with_stripes(count);
        let (size_bytes, history) = (create.size_bytes, HistoryId::random());
        let logical_block_bytes = create.logical_block_bytes;
        let logical_block_bytes =
            logical_block_bytes.unwrap_or(crate::VolumeConfig::LOGICAL_BLOCK_BYTES_DEFAULT);
        let has_default_minimum =
            create.min_replicas.is_none() && catalogue.defaults_to_two_copies();
        let least = match has_default_minimum {
            true => holdfast_meta::default_minimum(wanted, replicas.into()),
            false => least,
        };
        // Cap a valid minimum at the initial count. Pass an invalid one on for the catalogue to reject.
        let min_replicas = if least <= wanted { least.min(replicas) } else { least };
        // Lower the minimum if the cluster is too small to meet it, because writes would block.
        let least = if may_degrade { min_replicas } else { least };
        let is_atomic = source.inflow().is_some()
            || volume.is_striped()
            || replicas < wanted && context.cluster.meta.feature_level() >= FeatureLevel::V3;
        let wrapped_key = match create.encrypted {
            true => volume_keys::generate(&context.security, volume).await.map(Some),
            false => Ok(None),
        };
        let wrapped_key = wrapped_key
            .map_err(|cause| ErrorBody::new(ErrorCode::Conflict, cause.to_string(), ""))?;
        let counts = if is_atomic { (wanted, least) } else { (replicas, min_replicas) };
        let new = NewVolume {
            id: volume,
            name: self.name.clone(),
            size_bytes,
            logical_block_bytes,
            history,
            members,
            replicas: counts.0,
            min_replicas: counts.1,
        };
        let mut settings = self.settings.clone();
        settings.extend(has_default_minimum.then_some(InitialSetting::DefaultMinimum));
        settings.extend(qos::initial(create.qos));
        let new = Creation {
            volume: new,
            further,
            rules: self.rules.clone(),
            wrapped_key,
            degraded: is_atomic,
            source: source.clone(),
            settings,
        };
        Ok(Plan { new, replicas, wanted: (wanted, least) })
    }
}
