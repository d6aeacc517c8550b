//! Selectors: the labels that a volume must all have.

use crate::{label, list, quoted, refusal, trim};
use std::collections::{BTreeMap, BTreeSet};

/// The required value of each key.
pub type Selector = BTreeMap<String, String>;

/// Parses labels that are separated by commas, or by spaces or semicolons before a further `KEY=`.
/// Other spaces belong to a value. `==` means `=`, as in Kubernetes.
pub fn parse(text: &str) -> Result<Selector, String> {
    let form = "KEY=VALUE with each key once, such as tier=gold,env=prod";
    let refuse = |cause: &str| refusal(text, "a selector", cause, form);
    let mut selector = Selector::new();
    for mut rest in list::items(text) {
        while !rest.is_empty() {
            let pair = rest.split_once('=').filter(|(key, _)| !trim(key).is_empty());
            let Some((key, after)) = pair else {
                return Err(refuse(&format!("{} is not KEY=VALUE", quoted(trim(rest)))));
            };
            let (key, after) = (trim(key), after.strip_prefix('=').unwrap_or(after));
            let (value, next) = label::split_next(after).unwrap_or((after, ""));
            if key.ends_with('!') {
                return Err(refuse("!= is not supported"));
            }
            if selector.insert(key.to_owned(), trim(value).to_owned()).is_some() {
                return Err(refuse(&format!("it has the key {} twice", quoted(key))));
            }
            rest = next;
        }
    }
    if selector.is_empty() { Err(refuse("it has no label")) } else { Ok(selector) }
}

/// Parses what a schedule applies to: either a volume's name, which the caller checks, or a selector.
pub fn scope(text: &str) -> Result<(Option<String>, Selector), String> {
    let name = trim(text);
    if name.contains(['=', ':', '(']) {
        Ok((None, parse(text)?))
    } else if name.contains(list::is_separator) {
        let form = "one name, or labels that the volumes share, such as tier=gold";
        Err(refusal(text, "a volume", "it is a list", form))
    } else {
        Ok((Some(name.to_owned()), Selector::new()))
    }
}

fn pairs(selector: &Selector) -> impl Iterator<Item = String> {
    selector.iter().map(|(key, value)| format!("{key}={value}"))
}

/// Formats a selector as `env=prod,tier=gold`.
#[must_use]
pub fn show(selector: &Selector) -> String {
    pairs(selector).collect::<Vec<_>>().join(",")
}

/// Whether `text` spells out a stored selector literally. The API and earlier releases can store
/// keys and values that [`parse`] would trim or split.
#[must_use]
pub fn is_literally(text: &str, stored: &Selector) -> bool {
    let typed: BTreeSet<String> = list::items(text).map(|it| trim(it).to_owned()).collect();
    typed == pairs(stored).map(|it| trim(&it).to_owned()).collect::<BTreeSet<String>>()
}
