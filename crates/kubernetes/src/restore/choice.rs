//! Chooses the stored volume of a claim, and its state. The newest date does not choose, because
//! a replaced volume keeps its backup schedule (ADR 0103).

use super::Restore;
use crate::{
    claims,
    record::Record,
    succession::{self, Link},
};
use holdfast_api::types::{StoredVolume, VolumeStatus};

/// Why the user must choose.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Doubt {
    #[error("{0}; choose a cluster with --cluster")]
    Clusters(String),
    #[error(
        "it has had several volumes, and the target does not prove that one of these is the right \
         one: {0}; choose one with --volume ID"
    )]
    Succession(String),
    #[error(
        "the state of its volume dates from before the end of its migration, and may be an \
         unfinished copy; choose among {0} with --volume ID"
    )]
    Unfinished(String),
    #[error("several claims have had a volume of the same name: {0}; choose one with --volume ID")]
    Name(String),
}

/// A restorable state of a stored volume. Without a backup and a time, it is the newest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) time_ms: u64,
    pub(super) backup: Option<String>,
    pub(super) at_ms: Option<u64>,
}

/// A stored volume that has recorded a claim.
pub(super) struct Candidate {
    pub(super) stored: StoredVolume,
    pub(super) record: Record,
    pub(super) state: Option<State>,
    link: Link,
}

impl Candidate {
    pub(super) fn new(stored: StoredVolume, record: Record, at_ms: Option<u64>) -> Self {
        let link = Link::new(&record, &stored.settings.labels, at_ms);
        Self { state: state(&stored, at_ms), stored, record, link }
    }

    /// Whether this volume was bound to the claim after everything that is known of `other`.
    fn outlasts(&self, other: &Self, at_ms: Option<u64>) -> bool {
        let (own, its) = (&self.stored, &other.stored);
        // A restore under another name copies the labels, but does not get the claim.
        let is_copy =
            self.record.volume == other.record.volume && own.settings.name != its.settings.name;
        // If the volumes have existed together, the last holder need not be that of an earlier time.
        let is_in_order = at_ms.is_none() || own.begins_after(its);
        // Before 0.8, the only record of a replacement was that the old volume lost its claim.
        let has_replaced = own.owner == its.owner
            && [own, its].iter().all(|it| it.settings.as_of.is_none())
            && !claims::is_bound(&its.settings.labels)
            && own.newest_ms(u64::MAX) > its.newest_ms(u64::MAX);
        let is_later = own.outlasts(its) || has_replaced;
        claims::is_bound(&own.settings.labels) && is_later && is_in_order && !is_copy
    }

    fn is_before_migration(&self, time_ms: u64) -> bool {
        self.record.migrated_ms.is_some_and(|migrated_ms| time_ms < migrated_ms)
    }
}

fn list<'a>(candidates: impl IntoIterator<Item = &'a Candidate>) -> String {
    let describe = |Candidate { stored, link, .. }: &Candidate| {
        let standing = match &link.successor {
            Some(successor) => format!("replaced by {successor}"),
            None if claims::is_bound(&stored.settings.labels) => "last seen bound".to_owned(),
            None => "released".to_owned(),
        };
        format!("{} ({}, {standing})", stored.id, stored.settings.name)
    };
    Vec::from_iter(candidates.into_iter().map(describe)).join(", ")
}

/// Chooses among the candidates of each claim, of which there is at least one.
pub(super) fn choose_all<'a>(
    request: &Restore,
    claims: &'a [Vec<Candidate>],
) -> Vec<Result<&'a Candidate, Doubt>> {
    let choices: Vec<_> = claims.iter().map(|it| choose(request, it)).collect();
    let alone = |chosen: &'a Candidate| {
        let is_rival = |it: &&Candidate| {
            it.state.is_some() && it.stored.settings.name == chosen.stored.settings.name
        };
        let rivals: Vec<_> = choices.iter().flatten().copied().filter(is_rival).collect();
        if rivals.len() > 1 { Err(Doubt::Name(list(rivals))) } else { Ok(chosen) }
    };
    choices.iter().map(|it| it.clone().and_then(alone)).collect()
}

fn choose<'a>(request: &Restore, all: &'a [Candidate]) -> Result<&'a Candidate, Doubt> {
    if let (Some(_), [named]) = (&request.volume, all) {
        return Ok(named);
    }
    let at_ms = request.at_ms;
    if let Some(clusters) = StoredVolume::ambiguity(all.iter().map(|it| &it.stored), None, at_ms) {
        return Err(Doubt::Clusters(clusters));
    }
    // Retention may have deleted a volume's early states, so its migration also shows that it existed.
    let had_claim = |it: &&Candidate| match it.record.migrated_ms {
        Some(_) => at_ms.is_none_or(|at_ms| !it.is_before_migration(at_ms)),
        None => it.stored.began_by(at_ms),
    };
    let held: Vec<_> = all.iter().filter(had_claim).collect();
    let links: Vec<_> = held.iter().map(|it| it.link.clone()).collect();
    let chosen = match succession::last(&links, |a, b| held[a].outlasts(held[b], at_ms)) {
        Some(index) => held[index],
        // Each candidate has either no state at that time, or an unfinished one.
        None if held.is_empty() => &all[0],
        None => return Err(Doubt::Succession(list(all))),
    };
    match &chosen.state {
        Some(state) if chosen.is_before_migration(state.time_ms) => {
            Err(Doubt::Unfinished(list(all)))
        }
        _ => Ok(chosen),
    }
}

/// The candidate that the claim has in this cluster already, so that a repeated restore needs no choice.
pub(super) fn in_use<'a>(all: &'a [Candidate], existing: &[VolumeStatus]) -> Option<&'a Candidate> {
    let Record { namespace, claim, .. } = &all.first()?.record;
    let bound = existing.iter().find(|it| claims::of(it) == Some((namespace, claim)))?;
    all.iter().find(|it| it.stored.settings.name == bound.name)
}

fn now_ms() -> u64 {
    k8s_openapi::jiff::Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

/// The state at `at_ms`, or else the last one before it. Returns `None` for a time in a gap of the
/// log, because the user expects the exact state of a protected volume.
fn state(stored: &StoredVolume, at_ms: Option<u64>) -> Option<State> {
    let newest_ms = stored.newest_ms(at_ms.map_or_else(now_ms, |_| u64::MAX))?;
    match at_ms {
        Some(time_ms) if stored.has(None, at_ms) => Some(State { time_ms, at_ms, backup: None }),
        Some(at_ms) if at_ms < newest_ms => {
            if stored.restorable.iter().any(|span| span.from_ms <= at_ms)
                && stored.restorable.iter().any(|span| span.until_ms >= at_ms)
            {
                return None;
            }
            let backups = stored.backups.iter().map(|it| State {
                time_ms: it.taken_ms,
                backup: Some(it.name.clone()),
                at_ms: None,
            });
            let ends = stored.restorable.iter().map(|it| State {
                time_ms: it.until_ms,
                backup: None,
                at_ms: Some(it.until_ms),
            });
            backups.chain(ends).filter(|it| it.time_ms <= at_ms).max_by_key(|it| it.time_ms)
        }
        _ => Some(State { time_ms: newest_ms, ..State::default() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::LABEL;
    use holdfast_api::types::{BackupStatus, CataloguePosition, TimeSpan};

    fn stored(name: &str, claim: &str, backups: &[u64], spans: &[(u64, u64)]) -> StoredVolume {
        let backup = |&taken_ms| BackupStatus {
            name: format!("b{taken_ms}"),
            taken_ms,
            ..Default::default()
        };
        let mut stored = StoredVolume {
            backups: backups.iter().map(backup).collect(),
            restorable: spans
                .iter()
                .map(|&(from_ms, until_ms)| TimeSpan { from_ms, until_ms })
                .collect(),
            ..StoredVolume::default()
        };
        stored.settings.name = name.to_owned();
        if let Some((namespace, claim)) = claim.split_once('/') {
            let record =
                serde_json::json!({"namespace": namespace, "claim": claim, "volume": name});
            stored.settings.labels.insert(LABEL.to_owned(), record.to_string());
        }
        stored
    }

    #[test]
    fn no_state_is_later_than_the_time_or_hides_a_gap() {
        let volume = stored("a", "", &[10, 20, 35, 90], &[(30, 40), (50, 60)]);
        let found = |at_ms| state(&volume, at_ms).map(|it| (it.time_ms, it.backup, it.at_ms));
        assert_eq!(found(Some(5)), None);
        assert_eq!(found(Some(25)), Some((20, Some("b20".to_owned()), None)));
        assert_eq!(found(Some(36)), Some((36, None, Some(36))));
        assert_eq!(found(Some(45)), None);
        assert_eq!(found(Some(70)), Some((60, None, Some(60))));
        assert_eq!(
            [found(Some(99)), found(None)],
            [Some((90, None, None)), Some((90, None, None))]
        );
    }

    /// The name and cluster of each claim's volume, or the kind of doubt.
    fn chosen(request: &Restore, all: &[StoredVolume]) -> String {
        let claims = request.candidates(all.to_vec()).0;
        let shown = choose_all(request, &claims).into_iter().map(|choice| match choice {
            Ok(it) => format!("{}{}", it.stored.settings.name, it.stored.owner),
            Err(doubt) => format!("{doubt:?}").split('(').next().unwrap().to_owned(),
        });
        Vec::from_iter(shown).join(" ")
    }

    fn at(at_ms: u64) -> Restore {
        Restore { at_ms: Some(at_ms), ..Restore::default() }
    }

    #[test]
    fn a_claim_of_two_clusters_needs_a_choice() {
        let of = |owner: &str, at| StoredVolume {
            owner: owner.to_owned(),
            ..stored("a", "shop/data", &[at], &[])
        };
        let all = [of("@real", 10), of("@drill", 20)];
        assert_eq!(chosen(&Restore::default(), &all), "Clusters");
        assert_eq!(chosen(&at(15), &all), "a@real");
        assert_eq!(
            chosen(&Restore { cluster: Some("@real".into()), ..Restore::default() }, &all),
            "a@real"
        );
    }

    #[test]
    fn dates_do_not_choose_between_volumes() {
        let all = [
            stored("old", "shop/data", &[10, u64::MAX], &[]),
            stored("new", "shop/data", &[], &[(20, 30)]),
            stored("other", "blog/data", &[10], &[]),
            stored("plain", "", &[10], &[]),
        ];
        assert_eq!(chosen(&Restore::default(), &all), "other Succession");
        assert_eq!(Restore::default().candidates(all.to_vec()).1[0].subject, "volume plain");
        assert_eq!(chosen(&Restore { namespace: Some("shop".into()), ..at(15) }, &all), "old");
        assert_eq!(chosen(&Restore { volume: Some("new".into()), ..at(25) }, &all), "new");
        let namesakes =
            [stored("a", "shop/data", &[10], &[]), stored("a", "blog/data", &[20], &[])];
        assert_eq!(chosen(&Restore::default(), &namesakes), "Name Name");
    }

    #[test]
    fn a_recreated_claim_gets_the_volume_that_the_catalogue_had_last() {
        let bound = |name, taken_ms, sequence: &str, index| {
            let mut it = stored(name, "shop/data", &[taken_ms], &[]);
            it.settings.labels.insert("kubernetes-claim".into(), "data".into());
            it.settings.as_of =
                Some(CataloguePosition { sequence: sequence.into(), index, ..Default::default() });
            it
        };
        let newest = |other| chosen(&Restore::default(), &[bound("old", 90, "a", 1), other]);
        let mut new = bound("new", 10, "a", 2);
        assert_eq!(newest(new.clone()), "new");
        assert_eq!(newest(bound("new", 10, "recovered", 2)), "Succession");
        new.settings.name = "copy".into();
        assert_eq!(
            chosen(&Restore::default(), &[bound("new", 5, "a", 1), new.clone()]),
            "Succession"
        );
        new.settings.labels.remove("kubernetes-claim");
        assert_eq!(newest(new), "Succession");
    }

    #[test]
    fn volumes_of_earlier_releases_need_a_choice_only_if_their_records_disagree() {
        let of = |name, is_bound: bool, backups: &[u64]| {
            let mut it = stored(name, "shop/data", backups, &[]);
            it.settings.labels.extend(is_bound.then(|| ("kubernetes-claim".into(), "data".into())));
            it
        };
        let newest = |old| chosen(&Restore::default(), &[old, of("new", true, &[20, 40])]);
        assert_eq!(newest(of("old", true, &[10])), "new");
        assert_eq!(newest(of("old", false, &[10, 30])), "new");
        assert_eq!(newest(of("old", true, &[10, 30])), "Succession");
        assert_eq!(newest(of("old", false, &[10, 50])), "Succession");
    }

    #[test]
    fn a_migrated_claim_gets_the_volume_that_it_had_at_the_time() {
        let mut all =
            [stored("old", "shop/data", &[10, 90], &[]), stored("new", "", &[20, 40], &[])];
        let successor = r#"{"volume": "new", "releasedMs": 30}"#;
        let record = r#"{"namespace": "shop", "claim": "data", "volume": "new", "migratedMs": 30}"#;
        all[0].settings.labels.insert(succession::LABEL.into(), successor.into());
        all[1].settings.labels.insert(LABEL.into(), record.into());
        assert_eq!(chosen(&Restore::default(), &all), "new");
        assert_eq!([25, 35, 95].map(|ms| chosen(&at(ms), &all)), ["old", "Unfinished", "new"]);
        // The new volume has no backups.
        assert_eq!([25, 95].map(|ms| chosen(&at(ms), &all[..1])), ["old", "Succession"]);
        assert_eq!(chosen(&Restore { volume: Some("old".into()), ..at(95) }, &all), "old");
    }
}
