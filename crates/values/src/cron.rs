//! Cron expressions as they are copied from a crontab or a manifest. `holdfast-calendar` evaluates
//! the fields.

use crate::{refusal, trim};

/// The second, minute, hour, day, month and weekday.
const FIELDS_MAX: usize = 6;

/// Returns the fields with single spaces between them, and without quotes or a trailing comment.
pub fn expression(text: &str) -> Result<String, String> {
    let fields = trim(text).split_whitespace().take_while(|it| !it.starts_with('#'));
    let fields = fields.map(|it| it.trim_matches(['"', '\'', '“', '”']));
    let fields: Vec<&str> = fields.filter(|it| !it.is_empty()).collect();
    let has_command = fields.len() > FIELDS_MAX
        || fields
            .get(FIELDS_MAX - 1)
            .is_some_and(|it| it.starts_with('/') && it.contains(char::is_alphabetic))
        || fields.len() > 1 && fields[0].starts_with('@');
    let cause = match fields.first() {
        None => "it has no fields",
        Some(first) if first.contains("TZ=") => "the time zone is a separate setting",
        Some(_) if has_command => "a year, a user or a command follows its fields",
        Some(_) => return Ok(fields.join(" ")),
    };
    let form = "only the minute, hour, day, month and weekday, such as \"30 2 * * MON-FRI\"";
    Err(refusal(text, "a cron expression", cause, form))
}
