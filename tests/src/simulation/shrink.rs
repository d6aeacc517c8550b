//! Looks for a smaller campaign that fails in the same way. This does no I/O.

use crate::operate::{Event, Scenario};

/// Each scenario that lacks something of this one, with the largest cuts first.
fn smaller(scenario: &Scenario) -> Vec<Scenario> {
    let Scenario { events, sicknesses, tenants, campaign, .. } = scenario;
    let with_events = |events: Vec<Event>| {
        let sicknesses =
            if events.contains(&Event::Lasting) { sicknesses.clone() } else { Vec::new() };
        Scenario { events, ..scenario.clone() }.holding(sicknesses)
    };
    let mut all = Vec::new();
    if events.len() > 1 {
        // The lasting faults come last, and take longest.
        all.extend(events.iter().map(|it| with_events(vec![*it])));
    }
    if events.len() > 2 {
        all.extend(
            (0..events.len())
                .rev()
                .map(|at| with_events([&events[..at], &events[at + 1..]].concat())),
        );
    }
    if sicknesses.len() > 1 {
        all.extend(sicknesses.iter().map(|it| scenario.clone().holding(vec![*it])));
    }
    if tenants.len() > 1 {
        all.extend(tenants.iter().map(|it| Scenario { tenants: vec![*it], ..scenario.clone() }));
    }
    if campaign.nodes > 3 {
        all.push(Scenario {
            campaign: crate::chaos::Campaign { nodes: 3, ..campaign.clone() },
            ..scenario.clone()
        });
    }
    all
}

/// Asks `fails` about at most `attempts` scenarios. Each that fails is smaller than the one before.
pub(super) fn shrink(
    scenario: &Scenario,
    attempts: usize,
    mut fails: impl FnMut(&Scenario) -> bool,
) {
    let mut candidates = smaller(scenario).into_iter();
    for _ in 0..attempts {
        let Some(candidate) = candidates.next() else { return };
        if fails(&candidate) {
            candidates = smaller(&candidate).into_iter();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_failure_needs_remains() {
        let needed = [Event::Upkeep, Event::Balance];
        let events = vec![Event::Images, needed[0], Event::FullDisks, needed[1], Event::Lasting];
        let mut smallest = Scenario { events, ..Scenario::draw(1, 1) };
        shrink(&smallest.clone(), 100, |it| {
            let fails =
                needed.iter().all(|event| it.events.contains(event)) && it.tenants.contains(&3);
            if fails {
                smallest = it.clone();
            }
            fails
        });
        assert_eq!(
            (smallest.events, smallest.tenants, smallest.sicknesses),
            (needed.to_vec(), vec![3], vec![])
        );
        assert_eq!((smallest.campaign.phases, smallest.campaign.nodes), (2, 3));
    }
}
