//! Creates a volume on disks of its own. This module gathers the facts and applies the result, and
//! `plan` decides.

use super::{
    Request, both, default_replicas,
    disks::{healthy_disks, survey},
    plan::{self, Facts, Need, Survey, Unplanned},
    proposal,
    request::check_completion,
    required_level, wait_ready,
};
use crate::{
    overcommit, settings,
    trash::room::{self, Opening, Wanted},
};
use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode, Expect, Reason};
use holdfast_cluster::{
    Cluster,
    api::errors,
    security::{Security, volume_keys},
};
use holdfast_meta::{Catalogue, Creation, SettingsPatch, Volume, VolumeSettings};
use holdfast_types::{HistoryId, VolumeId};
use std::time::{Duration, Instant};

/// How long a creation chooses disks again, if concurrent requests take the space that it chose.
const REPLAN_MAX: Duration = Duration::from_secs(10);

/// Creates the volume unless it exists, and returns any warning for the caller.
pub async fn create_from(
    cluster: &Cluster,
    security: &Security,
    request: &Request,
) -> ApiResult<Option<String>> {
    let began = Instant::now();
    loop {
        let settings = admit(cluster, request).await?;
        // The admission has caught up. An older catalogue may count freed space, and hide that it was taken.
        let before = cluster.catalogue();
        let result = Box::pin(try_create(cluster, security, request, &settings)).await;
        let may_retry = result.as_ref().is_err_and(|it| it.reason == Reason::NoPlace)
            && began.elapsed() < REPLAN_MAX;
        let is_current = may_retry && errors::catch_up(cluster).await.is_ok();
        if !is_current || !plan::was_space_taken(&before, &cluster.catalogue()) {
            return result;
        }
    }
}

/// The dry run of [`create_from`]: the entry that it would propose now, or its refusal.
pub async fn rehearse(
    cluster: &Cluster,
    security: &Security,
    request: &Request,
) -> ApiResult<Creation> {
    let settings = admit(cluster, request).await?;
    match plan_without_trash(cluster, security, request, &settings).await? {
        Some((_, new)) => Ok(new),
        None => observe_and_plan(cluster, security, request, &settings, &cluster.catalogue()).await,
    }
}

async fn try_create(
    cluster: &Cluster,
    security: &Security,
    request: &Request,
    settings: &VolumeSettings,
) -> ApiResult<Option<String>> {
    if let Some(held) = cluster.catalogue().by_name(&request.name) {
        return repeat(cluster, request, held).await;
    }
    let catalogue = match plan_without_trash(cluster, security, request, settings).await? {
        Some((opening, _)) => {
            let stripe = plan::stripe(request, settings, settings.replicas);
            opening.make(cluster, (&request.name, &request.extras), stripe).await
        }
        None => cluster.catalogue(),
    };
    let created = async {
        let new = observe_and_plan(cluster, security, request, settings, &catalogue).await?;
        let started = (new.volume.id, new.volume.members.len());
        proposal::propose(cluster, new, request.has_default_count()).await.map(|()| started)
    };
    match (created.await, cluster.catalogue().by_name(&request.name)) {
        (Ok((id, count)), _) => report(cluster, id, count).await,
        // A concurrent request has taken the name, perhaps for an identical volume.
        (Err(error), Some(held)) if error.reason == Reason::Exists => {
            repeat(cluster, request, held).await
        }
        (Err(error), _) => Err(error),
    }
}

/// Checks the request against the current catalogue, and returns the volume's settings.
async fn admit(cluster: &Cluster, request: &Request) -> ApiResult<VolumeSettings> {
    // Invalid values are refused even if the metadata group is unavailable.
    let settings = || {
        let catalogue = cluster.catalogue();
        let settings = request.settings(&catalogue, default_replicas::wanted(cluster, &catalogue));
        settings.map_err(|refusal| refusal.answer(cluster))
    };
    errors::require_level(cluster, required_level(&settings()?, request.stripes())).await?;
    errors::catch_up(cluster).await?;
    settings()
}

/// Plans the volume in `catalogue`, and gathers each fact that the plan asks for.
async fn observe_and_plan(
    cluster: &Cluster,
    security: &Security,
    request: &Request,
    settings: &VolumeSettings,
    catalogue: &Catalogue,
) -> ApiResult<Creation> {
    let id = VolumeId::random().with_stripes(request.stripes());
    let mut facts = Facts {
        catalogue,
        fill_limits: cluster.rules.fill_limits,
        near: request.create.near.as_deref().and_then(|it| errors::node(cluster, Some(it)).ok()),
        ids: (id, HistoryId::random()),
        working_disks: None,
        survey: Survey::default(),
        room: None,
        wrapped_key: None,
    };
    loop {
        let need = match plan::plan(request, settings, &facts) {
            Ok(new) => return Ok(new),
            Err(Unplanned::Refused(refusal)) => return Err(refusal.answer(cluster)),
            Err(Unplanned::Needs(need)) => need,
        };
        match need {
            Need::WorkingDisks => {
                facts.working_disks = Some(healthy_disks(cluster, cluster.node_ids()).await);
            }
            Need::Survey(nodes) => survey(cluster, nodes, &mut facts.survey).await,
            Need::Room => facts.room = Some(Box::pin(room::observe(cluster, &[], true)).await),
            Need::Key => {
                let key = volume_keys::generate(security, id).await;
                let key = key.map_err(|it| ErrorBody::new(ErrorCode::Conflict, it.to_string(), ""));
                facts.wrapped_key = Some(key?);
            }
        }
    }
}

/// The disks on which the trash must give way, and the plan for when it has. It returns `None` if no
/// purge would help, and fails if the volume would be refused for another reason.
async fn plan_without_trash(
    cluster: &Cluster,
    security: &Security,
    request: &Request,
    settings: &VolumeSettings,
) -> ApiResult<Option<(Opening, Creation)>> {
    let wanted = Wanted {
        request: plan::stripe(request, settings, settings.replicas),
        fewest: plan::fewest_replicas(request, settings),
        stripes: request.stripes(),
        reserve: settings.reserve,
    };
    let Some(opening) = room::opening(cluster, wanted).await else { return Ok(None) };
    match observe_and_plan(cluster, security, request, settings, &opening.catalogue).await {
        Ok(new) => Ok(Some((opening, new))),
        Err(error) if ![Reason::NoPlace, Reason::Exists].contains(&error.reason) => Err(error),
        _ => Ok(None),
    }
}

async fn repeat(cluster: &Cluster, request: &Request, held: &Volume) -> ApiResult<Option<String>> {
    complete(cluster, held, request.repeat(held).map_err(|it| it.answer(cluster))?).await
}

/// Answers a repeated creation: gives the volume the settings that it is `lacking`, and waits for it.
pub async fn complete(
    cluster: &Cluster,
    held: &Volume,
    lacking: SettingsPatch,
) -> ApiResult<Option<String>> {
    let level = cluster.meta.feature_level();
    check_completion(held, &lacking, level).map_err(|it| it.answer(cluster))?;
    settings::apply(cluster, held, &Expect::default(), lacking).await?;
    wait_ready(cluster, held.id).await
}

/// Waits for a volume that has started with `count` replicas, and returns the warnings about it.
async fn report(cluster: &Cluster, id: VolumeId, count: usize) -> ApiResult<Option<String>> {
    let missing = wait_ready(cluster, id).await?;
    let Some(volume) = cluster.volume(id) else { return Ok(missing) };
    let wanted = volume.settings.replicas;
    let degraded = (count < wanted.into()).then(|| {
        format!(
            "the volume starts degraded, with {count} of {wanted} replicas, because too few nodes \
             accept replicas now; the rest is built when more nodes do"
        )
    });
    let overcommit = overcommit::overcommit_warning(cluster, id, volume.size_bytes);
    Ok(both(degraded, both(overcommit, missing)))
}
