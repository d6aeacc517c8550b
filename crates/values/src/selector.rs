//! Selectors: the labels that a volume must all have.

use crate::{label, list, quoted, refusal, trim};
use std::collections::{BTreeMap, BTreeSet};

/// The required value of each key.
pub type Selector = BTreeMap<String, String>;

/// Parses labels that are separated by commas, or by spaces or semicolons before a further `KEY=`.
/// Other spaces belong to a value. `==` means `=`, as in Kubernetes.
///
/// If that fails, only commas separate, as in release 0.7. `a=b a=c` is thus one label.
pub fn parse(text: &str) -> Result<Selector, String> {
    parse_separated(text).or_else(|refusal| parse_literally(text).ok_or(refusal))
}

/// Parses a selector as release 0.7 did: only commas separate, and inner spaces count.
#[must_use]
pub fn parse_literally(text: &str) -> Option<Selector> {
    let mut selector = Selector::new();
    for part in text.split(',') {
        let (key, value) = part.trim().split_once('=')?;
        let is_label = !key.is_empty() && !key.ends_with('!') && !value.starts_with('=');
        if !is_label || selector.insert(key.to_owned(), value.to_owned()).is_some() {
            return None;
        }
    }
    Some(selector)
}

/// Whether `labels` include all those of `selector`.
#[must_use]
pub fn selects(selector: &Selector, labels: &BTreeMap<String, String>) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// What `text` can mean, beginning with the result of [`parse`]. `a=b c=d` is either two labels or one.
#[must_use]
pub fn readings(text: &str) -> Vec<Selector> {
    let literal = parse_literally(text);
    let trimmed = literal.as_ref().map(|it| {
        it.iter().map(|(key, value)| (trim(key).to_owned(), trim(value).to_owned())).collect()
    });
    [parse(text).ok(), trimmed, literal].into_iter().flatten().collect()
}

/// The first of the [`readings`] that one of the `volumes` has as its labels, or else that one of the
/// `selectors` of other schedules has.
#[must_use]
pub fn reading_in_use(
    text: &str,
    volumes: &[BTreeMap<String, String>],
    selectors: &[Selector],
) -> Option<Selector> {
    let used_by = |all: &[Selector]| {
        readings(text).into_iter().find(|it| all.iter().any(|labels| selects(it, labels)))
    };
    used_by(volumes).or_else(|| used_by(selectors))
}

/// Whether `text` can stand for a stored selector.
#[must_use]
pub fn can_mean(text: &str, stored: &Selector) -> bool {
    is_literally(text, stored) || readings(text).contains(stored)
}

/// Returns a warning if one of the values was probably meant as further labels.
#[must_use]
pub fn notice(selector: &Selector) -> Option<String> {
    let (key, value) = selector.iter().find(|(_, value)| label::split_next(value).is_some())?;
    Some(format!(
        "{} is one value of the key {}; a selector takes each key once, with commas between the \
         labels, and does not support !=",
        quoted(value),
        quoted(key)
    ))
}

fn parse_separated(text: &str) -> Result<Selector, String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_selectors_stay_accepted_with_a_warning() {
        for value in ["b a=c", "b;a=c", "b c!=d"] {
            let selector = parse(&format!("a={value}, e=f")).unwrap();
            assert_eq!(show(&selector), format!("a={value},e=f"));
            assert!(notice(&selector).unwrap().contains(value));
        }
        assert_eq!(notice(&parse("a=b c d=e").unwrap()), None);
    }
}
