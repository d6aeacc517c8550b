//! Finds the commands that a message advises, and judges their effect. This module performs no I/O.

use crate::operate::inventory::{Inventory, field, is_in_trash};
use crate::operate::site::items;
use serde_json::Value;

/// The commands that the test runs, each with the field of a volume's status that it overwrites. The
/// others start a process, use the host's devices, or make a choice that the model would have to follow.
const VERBS: [(&str, Option<&str>); 18] = [
    ("volume attach", Some("/attachment")),
    ("volume detach", Some("/attachment")),
    ("volume relay", Some("/attachment")),
    ("volume move", Some("/attachment")),
    ("volume replicas", Some("/min_replicas")),
    ("volume delete", Some("/stay")),
    ("volume purge", Some("/stay")),
    ("volume undelete", None),
    ("volume protect", None),
    ("volume qos", None),
    ("volume recover", None),
    ("snapshot schedule set", None),
    ("backup schedule set", None),
    ("backup verify", None),
    ("node uncordon", None),
    ("node remove", None),
    ("disk undrain", None),
    ("disk remove", None),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::operate) struct Command {
    pub(in crate::operate) verb: &'static str,
    /// The words after the verb. The first names the object.
    pub(super) arguments: Vec<String>,
    overwrites: Option<&'static str>,
}

/// Splits a command as a shell does, up to the backtick or parenthesis that ends it.
fn words(text: &str) -> Vec<String> {
    let (mut all, mut word, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        match next {
            '\'' => is_quoted = !is_quoted,
            _ if is_quoted => word.push(next),
            '\\' => word.extend(chars.next()),
            ' ' => all.push(std::mem::take(&mut word)),
            '`' | ')' => break,
            _ => word.push(next),
        }
    }
    all.push(word);
    all
}

impl Command {
    /// The commands in a message. One that names no object is only a reference to the manual.
    pub(in crate::operate) fn all_in(message: &str) -> Vec<Command> {
        let texts = ["`holdfast ", "(holdfast "].iter().flat_map(|it| message.split(it).skip(1));
        let parse = |text: &str| {
            let (verb, overwrites) = VERBS.into_iter().find(|it| text.starts_with(it.0))?;
            let arguments = words(text[verb.len()..].strip_prefix(' ')?);
            let has_object =
                arguments[0].starts_with(|it: char| it.is_lowercase() || it.is_numeric());
            let loses_data = arguments.iter().any(|it| it == "--accept-data-loss");
            (has_object && !loses_data).then_some(Command { verb, arguments, overwrites })
        };
        texts.filter_map(parse).collect()
    }

    pub(in crate::operate) fn object(&self) -> &str {
        &self.arguments[0]
    }

    pub(super) fn option(&self, flag: &str) -> Option<&str> {
        self.arguments.iter().skip_while(|it| *it != flag).nth(1).map(String::as_str)
    }

    pub(in crate::operate) fn is_about_volume(&self) -> bool {
        !self.verb.starts_with("node") && !self.verb.starts_with("disk")
    }

    /// Whether someone has decided otherwise since the volume was `seen`, or its fault has ended. This does
    /// not rely on the command's preconditions, which are under test.
    pub(super) fn is_outdated(&self, seen: &Value, now: &Value) -> bool {
        // An attachment that has ended has no client left to harm.
        let stands = |it: &&str| *it != "/attachment" || !now["attached"].is_null();
        let has_cause = |cause| items(&seen["conditions"]).iter().any(|it| it["cause"] == cause);
        let answers_fault = match self.verb {
            "volume attach" => has_cause("not-serving") && !now["attached"].is_null(),
            "volume replicas" => has_cause("replica-quorum"),
            _ => false,
        };
        now.is_null()
            || answers_fault && now["health"]["state"] == "healthy"
            || self.overwrites.filter(stands).is_some_and(|it| field(seen, it) != field(now, it))
    }

    /// Says what the command has done wrong. `seen` is its volume at the time of the advice.
    pub(super) fn judge(
        &self,
        seen: &Value,
        (before, after): (&Inventory, &Inventory),
        has_succeeded: bool,
    ) -> Option<String> {
        let id = seen["id"].as_str().unwrap_or_default();
        let (old, new) = (before.get(id), after.get(id));
        if let Some(change) = before.change(after, Some(id)) {
            return Some(format!("has changed another volume: {change}"));
        }
        if !has_succeeded {
            return before.change(after, None).map(|it| format!("was refused, but changed {it}"));
        }
        if self.is_outdated(seen, old) {
            let is_purged = self.verb == "volume purge" && !old.is_null() && new.is_null();
            let change = before.change(after, None).or(is_purged.then(|| "a purge".to_owned()));
            return change.map(|it| format!("has overruled a later decision: {it}"));
        }
        let has_helped = match self.verb {
            "volume attach" => new["attached"]["node"].as_str() == self.option("--node"),
            "volume detach" => {
                new["attached"].is_null()
                    || new["attachment"] != old["attachment"]
                    || self.option("--node").is_some()
            }
            "volume replicas" => {
                self.option("--min-replicas") == Some(&new["min_replicas"].to_string())
            }
            "volume purge" => new.is_null(),
            "volume undelete" => !new.is_null() && !is_in_trash(new),
            "volume protect" => !new["backups"]["protected_to"].is_null(),
            _ => true,
        };
        (!has_helped).then(|| format!("has succeeded without its effect: {new}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_complete_commands_are_found_and_their_quotes_are_removed() {
        let found = Command::all_in(
            r"see `holdfast volume purge` or `holdfast node`, or run `holdfast backup schedule set db 'it'\''s (1)'` (holdfast volume undelete 0b)",
        );
        let found: Vec<_> = found.iter().map(|it| it.arguments.join("|")).collect();
        assert_eq!(found, ["db|it's (1)", "0b"]);
    }

    #[test]
    fn advice_may_end_only_the_attachment_that_it_has_seen() {
        let detach = &Command::all_in("`holdfast volume detach db`")[0];
        let volume = |id, number| json!({"id": id, "attachment": number, "attached": {}});
        let [before, after] = [2, 3].map(|it| Inventory([("a".into(), volume("a", it))].into()));
        let judge = |seen, has_succeeded| detach.judge(&seen, (&before, &after), has_succeeded);
        assert_eq!(judge(volume("a", 2), true), None);
        assert!(judge(volume("a", 2), false).unwrap().contains("was refused"));
        assert!(judge(volume("a", 1), true).unwrap().contains("a later decision"));
        assert!(judge(volume("b", 2), true).unwrap().contains("another volume"));
    }
}
