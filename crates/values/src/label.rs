//! The labels of volumes and snapshots. A value is free text, so one argument is always one label.

use crate::{
    list::is_separator,
    quoted, refusal,
    selector::{self, Selector},
    trim,
};
use std::collections::BTreeMap;

/// Parses `KEY=VALUE`, and trims both. A key of only spaces keeps them, as in release 0.7.
pub fn parse(text: &str) -> Result<(String, String), String> {
    let refuse = |cause: &str| refusal(text, "a label", cause, "KEY=VALUE");
    let (key, value) = text.split_once('=').ok_or_else(|| refuse("it has no ="))?;
    match trim(key) {
        "" if key.is_empty() => Err(refuse("its key is empty")),
        "" => Ok((key.to_owned(), trim(value).to_owned())),
        key => Ok((key.to_owned(), trim(value).to_owned())),
    }
}

/// A label to set or to remove.
#[derive(Clone, Debug)]
pub struct Change {
    /// The trimmed key, with its trimmed value unless it is removed.
    pub clean: (String, Option<String>),
    /// The label as it was typed, if trimming has changed it. Release 0.7 stored this spelling.
    pub padded: Option<(String, String)>,
}

impl Change {
    /// Whether [`resolve`] needs the selectors of the schedules for this change.
    #[must_use]
    pub fn has_other_readings(&self) -> bool {
        self.padded.is_some() || self.separated().is_some()
    }

    /// The labels that a selector makes of this text, if spaces or semicolons separate several.
    fn separated(&self) -> Option<Selector> {
        let (key, value) =
            self.padded.clone().or(Some(self.clean.0.clone()).zip(self.clean.1.clone()))?;
        let text = format!("{key}={value}");
        selector::parse(&text).ok().filter(|labels| labels.len() > 1 && !text.contains(','))
    }

    /// This change, or its separate labels if only those are among the `selectors`. The text never
    /// changes a further label that the volume has `held` already.
    #[must_use]
    pub fn as_selected(
        &self,
        held: &BTreeMap<String, String>,
        selectors: &[Selector],
    ) -> Vec<Self> {
        let (key, value) = &self.clean;
        let is_whole = selectors.iter().any(|it| {
            it.iter().any(|held| trim(held.0) == key && Some(trim(held.1)) == value.as_deref())
        });
        let is_kept = |(other, value): (&String, &String)| {
            other == key || held.get(other).is_none_or(|it| it == value)
        };
        match self.separated() {
            Some(labels)
                if !is_whole
                    && labels.iter().all(is_kept)
                    && selectors.iter().any(|it| selector::selects(&labels, it)) =>
            {
                let change = |(key, value)| Self { clean: (key, Some(value)), padded: None };
                labels.into_iter().map(change).collect()
            }
            _ => vec![self.clone()],
        }
    }
}

/// Parses `KEY=VALUE`, or `KEY-` for a removal.
pub fn change(text: &str) -> Result<Change, String> {
    if let Some(key) = trim(text).strip_suffix('-').filter(|key| !key.contains('=')) {
        return Ok(Change { clean: (trim(key).to_owned(), None), padded: None });
    }
    let (key, value) =
        parse(text).map_err(|error| format!("{error} to set a label, or KEY- to remove it"))?;
    let typed = text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
    let padded = typed.filter(|typed| typed.0 != key || typed.1 != value);
    Ok(Change { clean: (key, Some(value)), padded })
}

/// The literal keys and values that apply `changes` to a volume with the labels `held`.
///
/// The catalogue compares labels literally. A change therefore removes the other spellings of its
/// key that contradict it, and also sets its padded spelling if one of the `selectors` needs that.
/// If a selector has read the same text as several labels, the change sets those instead.
#[must_use]
pub fn resolve(
    changes: &[Change],
    held: &BTreeMap<String, String>,
    selectors: &[Selector],
) -> BTreeMap<String, Option<String>> {
    let mut literal = BTreeMap::<String, Option<String>>::new();
    let changes = changes.iter().flat_map(|it| it.as_selected(held, selectors));
    for Change { clean: (key, value), padded } in &Vec::from_iter(changes) {
        // The last change of a key counts.
        literal.retain(|earlier, _| trim(earlier) != key.as_str());
        for (held_key, held_value) in held {
            if trim(held_key) == key.as_str() && Some(trim(held_value)) != value.as_deref() {
                literal.insert(held_key.clone(), None);
            }
        }
        literal.insert(key.clone(), value.clone());
        if let Some((key, value)) = padded
            && selectors.iter().any(|it| it.get(key) == Some(value))
        {
            literal.insert(key.clone(), Some(value.clone()));
        }
    }
    literal
}

/// Returns a warning if a label was probably meant as a list or as a selector, or lacks its key.
#[must_use]
pub fn notice(key: &str, value: &str) -> Option<String> {
    if !key.is_empty() && trim(key).is_empty() {
        return Some("the label's key has only spaces; check for an unset variable".to_owned());
    }
    let is_doubtful = split_next(value).is_some()
        || value.ends_with(is_separator)
        || value.starts_with('=')
        || key.contains([',', ';', '!']);
    is_doubtful.then(|| {
        let (key, value) = (quoted(key), quoted(value));
        format!(
            "this is one label, with the key {key} and the value {value}; for several labels, give \
             each KEY=VALUE as its own argument, without commas"
        )
    })
}

/// Splits the text after an `=` into the value and a further `KEY=…`, if there is one.
pub(crate) fn split_next(text: &str) -> Option<(&str, &str)> {
    let is_in_key = |it: char| it.is_alphanumeric() || matches!(it, '-' | '_' | '.' | '/');
    text.match_indices('=').find_map(|(at, _)| {
        let with_key = text[..at].trim_end_matches('!').trim_end();
        let value = with_key.trim_end_matches(is_in_key);
        (value.len() < with_key.len() && value.ends_with(is_separator))
            .then(|| (value.trim_end_matches(is_separator), &text[value.len()..]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_that_a_selector_splits_changes_no_other_label() {
        let text = "owner=Jo id=7";
        let (changes, selectors) = ([change(text).unwrap()], [selector::parse(text).unwrap()]);
        let keys = |held: &[(&str, &str)]| {
            let held = held.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
            resolve(&changes, &held, &selectors).into_keys().collect::<Vec<_>>()
        };
        assert_eq!(keys(&[]), ["id", "owner"]);
        assert_eq!(keys(&[("id", "8")]), ["owner"]);
    }

    /// Release 0.7 selected every volume that was labelled with the parts between a selector's commas.
    #[test]
    fn a_selector_selects_its_own_text_whichever_is_set_first() {
        let words = ["a=b", "c=d", "a=c", "e", " ", ";", ",", "="];
        let mut texts = vec![String::new()];
        for _ in 0..5 {
            let longer = texts.iter().flat_map(|text| words.map(|word| format!("{text}{word}")));
            texts = longer.chain([String::new()]).collect();
        }
        texts.retain(|text| selector::parse_literally(text).is_some());
        assert!(texts.iter().any(|it| it == "a=b c=d"));
        for text in &texts {
            let parsed = selector::parse(text).unwrap();
            let changes = Vec::from_iter(text.split(',').map(|it| change(it.trim()).unwrap()));
            let label = |selectors: &[Selector]| -> Selector {
                let set = resolve(&changes, &BTreeMap::new(), selectors).into_iter();
                set.map(|(key, value)| (key, value.unwrap())).collect()
            };
            for first in selector::readings(text) {
                let held = label(std::slice::from_ref(&first));
                assert!(selector::selects(&first, &held), "{text:?} as {first:?} misses {held:?}");
            }
            for held in [label(&[]), selector::parse_literally(text).unwrap(), parsed] {
                let later = selector::reading_in_use(text, std::slice::from_ref(&held), &[]);
                assert!(later.is_some(), "{text:?} misses {held:?}");
            }
        }
    }

    #[test]
    fn a_change_reaches_the_stored_spellings_of_its_label() {
        let one = |key: &str, value: &str| Selector::from([(key.to_owned(), value.to_owned())]);
        let (held, selectors) = (one("x ", " y"), [one("x ", " y"), one("v", " w")]);
        for (typed, expected) in [
            ("x = y", r#"{"x": Some("y"), "x ": Some(" y")}"#),
            ("x=y", r#"{"x": Some("y")}"#),
            ("x = z", r#"{"x": Some("z"), "x ": None}"#),
            ("x-", r#"{"x": None, "x ": None}"#),
            ("x -", r#"{"x": None, "x ": None}"#),
            ("v= w", r#"{"v": Some(" w")}"#),
            ("a = b", r#"{"a": Some("b")}"#),
            (" =b", r#"{" ": Some("b")}"#),
        ] {
            let literal = resolve(&[change(typed).unwrap()], &held, &selectors);
            assert_eq!(format!("{literal:?}"), expected, "{typed}");
        }
    }
}
