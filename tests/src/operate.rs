//! The model-based test of the whole product, which `docs/development/whole-product-test.md` describes.
//!
//! A campaign runs two clusters and a bucket through phases. In each phase, *tenants* operate
//! their volumes concurrently among the faults of [`chaos`] and of the bucket. An [`Event`]
//! follows, and then an audit that compares everything with the model.

mod advice;
mod audit;
mod availability;
mod backups;
mod booted_images;
mod chores;
mod clocks;
mod coverage;
mod damaged_drives;
mod events;
mod expiry;
mod failure;
mod faults;
mod file_systems;
mod guests;
mod images;
mod inventory;
mod journal;
mod large_backup;
mod lasting;
mod layout;
mod membership;
mod model;
mod multipath;
mod overlap;
pub mod preconditions;
mod provisioning;
mod recovery;
mod refusals;
mod reports;
mod restored_images;
mod rollback;
mod scarcity;
mod scenario;
mod separate;
mod sickness;
mod site;
mod snapshots;
mod standby;
mod tenant;
mod trash;
mod volume;
mod world;

pub(crate) use file_systems::file_system_volume;
pub use journal::Totals;
pub use lasting::Pairs;
pub use scenario::{Event, Scenario};
pub use sickness::Sickness;

use crate::chaos::injector::FaultInjector;
use crate::chaos::{self, CampaignOutcome, Stress};
use crate::cluster::Setup;
use crate::{Error, Result};
use failure::Checked;
use journal::Journal;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use tenant::Tenant;
use world::World;

/// The clusters' names. The first has three or five nodes, and the second has one.
const SITES: [&str; 2] = ["east", "west"];
/// The length of a simulated day, so an hour simulates about a year. Schedules run daily.
const DAY_S: u64 = 10;
/// Settings with which several campaigns fit on a small machine.
const SMALL_NODE: &str = "--wal-segment-mib 2 --wal-segments 8 --unapplied-mib 8 --poll-us 0";
const PACED_RAFT: &str = "--heartbeat-ms 300 --election-min-ms 1200 --election-max-ms 2400";
/// Events wait for lost nodes to be replaced.
const REPLACE_SOON: [&str; 2] = ["--replace-after", "10s"];

fn small_node() -> Setup {
    Setup::with_defaults().with(SMALL_NODE.split(' '))
}

/// Runs a campaign with its data below `dir`, prints what it does, and adds that to `totals`.
///
/// # Errors
/// A check has failed, or the clusters could not be set up. The logs are in `dir`.
pub fn run(dir: &Path, scenario: &Scenario, totals: &mut Totals) -> Result<CampaignOutcome> {
    println!("{}", scenario.campaign);
    let mut injectors = Vec::new();
    for (name, campaign) in SITES.iter().zip(scenario.clusters()) {
        let divided = |setup: Setup| Setup { disk_shards: Some(2), ..setup };
        let setup = match (scenario.machine, campaign.paced) {
            (Some(machine), _) => Setup::on(machine).with(REPLACE_SOON),
            (None, true) => divided(small_node().with(PACED_RAFT.split(' ')).with(REPLACE_SOON)),
            (None, false) => divided(Setup::three()),
        };
        let jumping_clocks = scenario.events.contains(&Event::ClockJumps);
        let guests = *name == SITES[0] && scenario.events.contains(&Event::Lasting);
        let setup = Setup { nvme: true, guests, jumping_clocks, ..setup };
        let injector = chaos::prepare(&dir.join(name), &campaign, setup)?;
        (0..campaign.nodes)
            .for_each(|node| injector.cluster.set_program(node, scenario.previous.clone()));
        injectors.push(Arc::new(injector));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Error::io("start a runtime"))?;
    let journal = Rc::new(Journal::new(dir, scenario, totals.clone())?);
    let outcome = tokio::task::LocalSet::new()
        .block_on(&runtime, phases(dir, scenario, &injectors, &journal));
    let mut outcome =
        outcome.inspect_err(|failure| journal.fail(None, failure)).unwrap_or_default();
    *totals = journal.totals();
    for injector in &injectors {
        for (event, count) in chaos::events(&injector.cluster)? {
            *outcome.events.entry(event).or_default() += count;
        }
    }
    let mut failures = journal.failures();
    failures
        .extend((outcome.events.get("panics") > Some(&0)).then(|| "a node panicked".to_owned()));
    match failures.is_empty() {
        true => Ok(outcome),
        false => Err(Error::Tool(format!("{}\n{}", scenario.campaign, failures.join("\n")))),
    }
}

async fn phases(
    dir: &Path,
    scenario: &Scenario,
    injectors: &[Arc<FaultInjector>],
    journal: &Rc<Journal>,
) -> Checked<CampaignOutcome> {
    let (separate, shared): (Vec<_>, Vec<_>) =
        (1..=scenario.campaign.phases).partition(|it| scenario.is_separate(*it));
    let phases = shared.iter().map(|number| scenario.campaign.phase(*number));
    for phase in separate {
        separate::run(dir, scenario, journal, phase).await?;
    }
    if injectors.is_empty() {
        return Ok(CampaignOutcome::default());
    }
    let [east, west] = injectors else {
        let mut stress = Stress::start(&injectors[0]).await?;
        for phase in phases {
            stress.inject(&phase, true).await?;
            stress.check(&phase).await?;
        }
        stress.snapshot_under_a_fault().await?;
        return Ok(stress.finish().await?);
    };
    println!(
        "events: {:?}",
        phases.clone().map(|it| scenario.event(it.number)).collect::<Vec<_>>()
    );
    let world = World::new(dir, scenario, [east, west], journal)?;
    let mut stress = Stress::start(east).await?;
    world.start().await?;
    let mut tenants: Vec<_> =
        scenario.tenants.iter().map(|it| Tenant::new(&world, *it, 1)).collect();
    for phase in phases {
        let event = scenario.event(phase.number);
        let faults = async {
            // The stress client takes no snapshots before a recovery of its cluster, because its
            // model does not cover a rollback of the catalogue.
            let nodes = async { Ok(stress.inject(&phase, event != Event::RecoverEast).await?) };
            tokio::try_join!(
                nodes,
                world.inject(&phase),
                world.chores(&phase),
                world.export(event, &phase)
            )
            .map(drop)
        };
        if matches!(event, Event::Lasting | Event::Overlap) {
            drop(faults);
        } else {
            world.operate_during(&mut tenants, scenario.steps_min, faults).await?;
        }
        world.wait_healthy().await?;
        stress.client.pause().await;
        world.run_event(event, &mut tenants).await?;
        world.wait_healthy().await?;
        Box::pin(world.follow_late_advice()).await?;
        if Some(&phase.number) == shared.last() {
            Box::pin(world.limit_overcommitment()).await?;
        }
        tokio::try_join!(async { Ok(stress.check(&phase).await?) }, world.audit(&mut tenants))?;
        world.wait_quiet(reports::OF_BACKUPS).await?;
    }
    stress.snapshot_under_a_fault().await?;
    world.wait_healthy().await?;
    let outcome = stress.finish().await?;
    world.delete_everything(&mut tenants).await?;
    Ok(outcome)
}
