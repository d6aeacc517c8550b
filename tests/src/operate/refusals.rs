//! Checks that the text of each answer is meant for people, and that each volume, node and disk that a
//! refusal names can be shown (ADR 0117).

mod wording;

use super::failure::Failure;
use super::site::{NONE, Site};
use serde_json::Value;

/// The refusals of requests with these words can name what exists only in a bucket or another cluster.
const OF_BUCKETS: [&str; 3] = ["backup-targets", "promote", "protection"];

/// The objects that a message names, each with the word for its kind.
fn names(message: &str) -> Vec<(&'static str, String)> {
    let outside_parentheses: String = message.split(['(', ')']).step_by(2).collect();
    let text = outside_parentheses.replace(" ,", ",");
    let list = text.split_once("holds replicas of ").and_then(|it| it.1.split(';').next());
    let listed =
        list.into_iter().flat_map(|it| it.split(", ")).filter_map(|it| it.split(' ').next());
    let mut found: Vec<_> = listed.map(|it| ("volume", it.to_owned())).collect();
    for kind in ["volume", "node", "disk"] {
        let pairs = text.split(' ').zip(text.split(' ').skip(1));
        let next = pairs.filter(|it| it.0 == kind).map(|it| it.1.trim_end_matches([',', ';', ':']));
        // Ids and the tenants' names have a digit, which tells them from other words.
        let is_name = |word: &&str| {
            word.contains(|it: char| it.is_ascii_digit())
                && word.chars().all(|it| it.is_ascii_alphanumeric() || "-@".contains(it))
        };
        found.extend(next.filter(is_name).map(|it| (kind, it.to_owned())));
    }
    found.sort();
    found.dedup();
    found
}

impl Site {
    /// Reports each kind of flaw once in a campaign.
    pub(super) fn check_words(&self, request: &str, answer: &Value) {
        let mut noted = self.journal.unshown.borrow_mut();
        // The events and the errors that an earlier release has stored outlast the upgrade.
        let earlier_release = (String::new(), String::new());
        if self.injector.cluster.has_other_release() {
            noted.insert(earlier_release.clone());
        }
        let flaws = match noted.contains(&earlier_release) {
            true => wording::of_error(answer),
            false => wording::of_answer(answer),
        };
        for (flaw, words) in flaws {
            if noted.insert((String::new(), flaw.clone())) {
                let what = format!("an answer {flaw}: {request} says: {words}");
                self.journal.fail(None, &Failure::Truth(what));
            }
        }
        self.journal.count("answers whose words were checked");
    }

    /// An object may be deleted just after a refusal, so a name is wrong only if it is given again.
    pub(super) async fn check_names(&self, node: usize, request: &str, message: &str) {
        if OF_BUCKETS.iter().any(|it| request.contains(it)) {
            return;
        }
        let get = async |path: &str| self.injector.cluster.request(node, "GET", path, &NONE).await;
        for (kind, name) in names(message).into_iter().filter(|it| !request.contains(&it.1)) {
            let is_unknown = match kind {
                "volume" => {
                    get(&format!("/v1/volumes/{name}")).await.is_err_and(|it| it.status == 404)
                }
                _ => get(&format!("/v1/{kind}s"))
                    .await
                    .is_ok_and(|it| !it.to_string().contains(&name)),
            };
            self.journal.count("names in refusals");
            let key = (request.to_owned(), name.clone());
            if is_unknown && !self.journal.unshown.borrow_mut().insert(key) {
                let what = format!("{kind} {name} cannot be shown, but {request} says: {message}");
                self.journal.fail(None, &Failure::Truth(what));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_are_found_in_lists_and_after_their_kind() {
        let found = super::names(
            "it holds replicas of 0b-1 (formerly a, in the trash), web and others; the volume is on node n2",
        );
        let found: Vec<_> = found.iter().map(|(kind, name)| format!("{kind} {name}")).collect();
        assert_eq!(found, ["node n2", "volume 0b-1", "volume web"]);
    }
}
