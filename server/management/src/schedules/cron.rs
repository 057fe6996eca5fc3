//! Parses cron expressions, and names the field that is wrong.

use croner::Cron;
use croner::errors::CronError;
use croner::parser::{CronParser, FixedTimeRule};

const ADVICE: &str = "give minute, hour, day of the month, month and day of the week, such as `30 2 * * MON-FRI`";

/// One of the five fields.
struct Field {
    name: &'static str,
    allowed: &'static str,
    /// How many values it has. A step starts over after that many.
    values: u32,
    /// How often the field matches if its step is longer than that.
    period: &'static str,
}

const FIELDS: [Field; 5] = [
    Field { name: "minute", allowed: "0-59", values: 60, period: "hour" },
    Field { name: "hour", allowed: "0-23", values: 24, period: "day" },
    Field { name: "day of the month", allowed: "1-31 or L", values: 31, period: "month" },
    Field { name: "month", allowed: "1-12 or JAN-DEC", values: 12, period: "year" },
    Field { name: "day of the week", allowed: "0-7 or SUN-SAT", values: 7, period: "week" },
];

/// Parses five fields, or a name such as `@daily`. The error says what is wrong and what is allowed.
pub(super) fn parse(expression: &str) -> Result<Cron, String> {
    let fields: Vec<&str> = expression.split_whitespace().collect();
    let is_every_hour = match fields[..] {
        [_, hour, _, _, _] => hour == "*",
        [nickname] if nickname.starts_with('@') => nickname.eq_ignore_ascii_case("@hourly"),
        _ => return Err(format!("must have 5 fields, not {}; {ADVICE}", fields.len())),
    };
    // At a change of the clocks, only a schedule for every hour follows elapsed time. By default, so would any whose
    // minute or hour is a list, and `0 2,14 * * *` would fire twice or not at all.
    let rule = if is_every_hour { FixedTimeRule::SingleValue } else { FixedTimeRule::All };
    let parser = CronParser::builder().fixed_time_rule(rule).sloppy_ranges(true).build();
    parser.parse(expression).map_err(|error| {
        let in_field = (fields.len() == FIELDS.len()).then(|| describe_wrong_field(&parser, &fields)).flatten();
        in_field.unwrap_or_else(|| format!("{}; {ADVICE}", cause(&error)))
    })
}

/// Finds the first field that does not parse by itself.
fn describe_wrong_field(parser: &CronParser, fields: &[&str]) -> Option<String> {
    fields.iter().zip(&FIELDS).enumerate().find_map(|(index, (text, field))| {
        let alone = format!("{}{text}{}", "* ".repeat(index), " *".repeat(FIELDS.len() - 1 - index));
        let error = parser.parse(&alone).err()?;
        let hint = if text.contains('-') { ", and a range must ascend, as in 22-23,0-2" } else { "" };
        Some(format!("the {} `{text}` is invalid ({}); use {}{hint}", field.name, cause(&error), field.allowed))
    })
}

fn cause(error: &CronError) -> String {
    error.to_string().trim_start_matches("Component error: ").trim_end_matches('.').to_owned()
}

/// Explains the first step that is longer than its field, such as `*/90` minutes. Cron has no such intervals.
pub(super) fn describe_long_step(expression: &str) -> Option<String> {
    expression.split_whitespace().zip(&FIELDS).find_map(|(text, Field { name, values, period, .. })| {
        let steps = text.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
        let step = steps.max().filter(|step| step > values)?;
        Some(format!(
            "the step {step} in the {name} `{text}` is larger than {values}, so it matches once per {period}, because \
             a step starts over with each {period}; use a smaller step, or several schedules"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_its_field() {
        for (expression, expected) in [
            ("60 * * * *", "the minute `60`"),
            ("0 22-2 * * *", "the hour `22-2`"),
            ("0 0 0 * *", "the day of the month `0`"),
            ("0 0 1 JANUARY *", "the month `JANUARY`"),
            ("0 0 * * 8", "the day of the week `8`"),
            ("*/0 * * * *", "the minute `*/0`"),
            ("* * * *", "must have 5 fields"),
        ] {
            let error = parse(expression).unwrap_err();
            assert!(error.starts_with(expected), "{expression}: {error}");
        }
    }

    #[test]
    fn only_a_step_beyond_its_field_is_reported() {
        for expression in ["*/90 * * * *", "0 */36 * * *", "0 0 1,*/45 * *", "0 0 1 */18 *", "0 0 * * 1/14"] {
            assert!(parse(expression).is_ok() && describe_long_step(expression).is_some(), "{expression}");
        }
        for expression in ["*/60 * * * *", "0 */24 * * *", "5/15 * * * *", "0 0 1 */12 *", "@daily"] {
            assert_eq!(describe_long_step(expression), None, "{expression}");
        }
    }
}
