//! Cron expressions as they are copied from a crontab or a manifest. `holdfast-calendar` evaluates
//! the fields.

use crate::{refusal, trim};

/// The second, minute, hour, day, month and weekday.
const FIELDS_MAX: usize = 6;
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// Whether a sixth field is a year, a user or a command, and thus cannot be the weekday.
fn is_surplus(field: &str) -> bool {
    let field = field.to_ascii_lowercase();
    let has_word = field.contains(|it: char| it.is_alphabetic() && it != 'l');
    let has_weekday = WEEKDAYS.into_iter().any(|day| field.contains(day));
    let is_year = field.parse::<u16>().is_ok_and(|number| number >= 1970);
    is_year || has_word && (field.starts_with('/') || !has_weekday)
}

/// Returns the fields with single spaces between them, and without quotes or a trailing comment.
pub fn expression(text: &str) -> Result<String, String> {
    let fields = trim(text).split_whitespace().take_while(|it| !it.starts_with('#'));
    let fields = fields.map(|it| it.trim_matches(['"', '\'', '“', '”']));
    let fields: Vec<&str> = fields.filter(|it| !it.is_empty()).collect();
    let has_command = fields.len() > FIELDS_MAX
        || fields.get(FIELDS_MAX - 1).is_some_and(|it| is_surplus(it))
        || fields.len() > 1 && fields[0].starts_with('@');
    let has_split_field = fields.iter().take(FIELDS_MAX).any(|it| it.ends_with(',') || *it == "-");
    let cause = match fields.first() {
        None => "it has no fields",
        Some(first) if first.contains("TZ=") => "the time zone is a separate setting",
        Some(&"@every") => "an interval is a separate setting",
        Some(_) if has_split_field => "a space or nothing follows a comma or a dash",
        Some(_) if has_command => "a year, a user or a command follows its fields",
        Some(_) => return Ok(fields.join(" ")),
    };
    let form = "only the minute, hour, day, month and weekday, such as \"30 2 * * MON-FRI\"";
    Err(refusal(text, "a cron expression", cause, form))
}
