//! The `schedules` list of the configuration.

use std::collections::BTreeMap;

use kubemq_formats::Policy;
use kubemq_management::schedules::{Schedule, ScheduleError, ScheduleSpec, ScheduledMessage, check_file_schedules};
use kubemq_schema::quantities;
use serde_json::{Map, Value};

use super::key::Key;
use super::keys;
use super::list::ListItem;

/// The dotted key that is wrong, and what is allowed.
type Problem = (String, String);

impl ListItem for Schedule {
    fn key() -> &'static Key {
        &keys::SCHEDULES
    }

    fn parse(fields: Map<String, Value>) -> Result<Self, Problem> {
        let allowed = ["name", "cron", "zone", "kind", "channel", "message", "paused"];
        let mut section = Section::new("", fields, &allowed)?;
        let name = section.required("name")?;
        let spec = ScheduleSpec {
            cron: section.required("cron")?,
            zone: section.text("zone")?,
            kind: section.text("kind")?,
            channel: section.required("channel")?,
            message: message(section.object("message")?.unwrap_or_default())?,
            paused: match section.text("paused")? {
                None => false,
                Some(text) => match Key::flag("paused", "").parse(&text) {
                    Ok(value) => value.to_string() == "true",
                    Err(_) => return Err(section.problem("paused", "must be true or false")),
                },
            },
        };
        Self::new(&name, spec).map_err(|ScheduleError { key, problem }| (key.to_owned(), problem))
    }

    fn check_all(schedules: &[Self]) -> Result<(), (usize, String)> {
        check_file_schedules(schedules)
    }
}

/// Returns what is probably a mistake in a valid schedule.
pub(super) fn warning(schedule: &Schedule) -> Option<String> {
    Some(format!("the schedule {}: {}", schedule.name(), schedule.cron_warning()?))
}

fn message(fields: Map<String, Value>) -> Result<ScheduledMessage, Problem> {
    let mut section = Section::new("message.", fields, &["body", "bodyBase64", "metadata", "tags", "policy"])?;
    let tags = section.object("tags")?.unwrap_or_default().into_iter().map(|(name, value)| match value {
        Value::String(text) => Ok((name, text)),
        _ => Err((format!("message.tags.{name}"), "must be text".to_owned())),
    });
    Ok(ScheduledMessage {
        tags: tags.collect::<Result<_, _>>()?,
        metadata: section.text("metadata")?.unwrap_or_default(),
        body: section.text("body")?,
        body_base64: section.text("bodyBase64")?,
        policy: section.object("policy")?.map(policy).transpose()?,
    })
}

fn policy(fields: Map<String, Value>) -> Result<Policy, Problem> {
    let allowed = ["expirationSeconds", "delaySeconds", "maxReceiveCount", "deadLetterQueue"];
    let mut section = Section::new("message.policy.", fields, &allowed)?;
    Ok(Policy {
        expiration_seconds: section.number("expirationSeconds", "seconds")?,
        delay_seconds: section.number("delaySeconds", "seconds")?,
        max_receive_count: section.number("maxReceiveCount", "times")?,
        dead_letter_queue: section.text("deadLetterQueue")?.unwrap_or_default(),
    })
}

/// The keys of one level of a schedule. As everywhere in the file, their letter case does not matter.
struct Section {
    prefix: &'static str,
    values: BTreeMap<&'static str, Value>,
}

impl Section {
    fn new(prefix: &'static str, fields: Map<String, Value>, allowed: &[&'static str]) -> Result<Self, Problem> {
        let mut section = Self { prefix, values: BTreeMap::new() };
        for (written, value) in fields {
            let Some(&key) = allowed.iter().find(|key| key.eq_ignore_ascii_case(&written)) else {
                return Err(section.problem(&written, &format!("is not one of {}", allowed.join(", "))));
            };
            if section.values.insert(key, value).is_some() {
                return Err(section.problem(&written, "is given twice"));
            }
        }
        Ok(section)
    }

    fn problem(&self, key: &str, text: &str) -> Problem {
        (format!("{}{key}", self.prefix), text.to_owned())
    }

    fn text(&mut self, key: &str) -> Result<Option<String>, Problem> {
        match self.values.remove(key) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(self.problem(key, "must be text; put JSON in quotes")),
        }
    }

    fn required(&mut self, key: &str) -> Result<String, Problem> {
        self.text(key)?.ok_or_else(|| self.problem(key, "is required"))
    }

    fn number(&mut self, key: &str, unit: &'static str) -> Result<u32, Problem> {
        let Some(text) = self.text(key)? else { return Ok(0) };
        let number = quantities::integer(&text, unit).map_err(|error| self.problem(key, &error.to_string()))?;
        u32::try_from(number).map_err(|_| self.problem(key, "is too large"))
    }

    fn object(&mut self, key: &str) -> Result<Option<Map<String, Value>>, Problem> {
        match self.values.remove(key) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::Object(fields)) => Ok(Some(fields)),
            Some(_) => Err(self.problem(key, "must be a section with keys")),
        }
    }
}
