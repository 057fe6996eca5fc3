//! One schedule as it was written, checked when it is created.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kubemq_broker::Kind;
use kubemq_formats::{Enqueue, Message, Policy};
use kubemq_gateway::validate;
use serde::{Deserialize, Serialize};

use super::timing::{Timing, format_tick};

/// The max number of schedules in a file, and also in the catalog.
pub const MAX_SCHEDULES: usize = 500;
/// The max size of a definition as JSON, including its message.
pub const MAX_SCHEDULE_BYTES: usize = 16 << 10;
/// The max length of a name in JSON. All names of a file must fit into one catalog document.
const MAX_NAME_BYTES: usize = 100;
const CHANNEL_ADVICE: &str =
    "must be a channel's name: at most 256 bytes, without white space, `*`, `>` or empty segments";

/// What a schedule sends, where to, and when.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScheduleSpec {
    /// A cron expression with five fields.
    pub cron: String,
    /// An IANA time zone; UTC by default.
    pub zone: Option<String>,
    /// `queues` or `events_store`; `queues` by default.
    pub kind: Option<String>,
    /// The channel.
    pub channel: String,
    /// The message of each tick.
    pub message: ScheduledMessage,
    /// Whether the definition itself turns the schedule off.
    pub paused: bool,
}

/// The message of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScheduledMessage {
    /// Free text that accompanies the body.
    pub metadata: String,
    /// Headers.
    pub tags: BTreeMap<String, String>,
    /// The body as text.
    pub body: Option<String>,
    /// The body in Base64, instead of `body`.
    pub body_base64: Option<String>,
    /// The policy of a queue message.
    pub policy: Option<Policy>,
}

/// Why a schedule is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {problem}")]
pub struct ScheduleError {
    /// `name`, or a key of the definition, such as `cron` or `message.body`.
    pub key: &'static str,
    /// What is wrong, and what is allowed.
    pub problem: String,
}

impl ScheduleError {
    pub(super) fn new(key: &'static str, problem: impl Into<String>) -> Self {
        Self { key, problem: problem.into() }
    }
}

/// A valid schedule. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Schedule(Arc<Checked>);

#[derive(Debug)]
struct Checked {
    name: String,
    spec: ScheduleSpec,
    kind: Kind,
    body: Bytes,
    timing: Timing,
    checksum: u32,
}

impl PartialEq for Schedule {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name() && self.spec() == other.spec()
    }
}

impl Schedule {
    /// Checks a definition, except against the node's limits and the channel's rules.
    ///
    /// # Errors
    ///
    /// For the first key that is wrong.
    pub fn new(name: &str, spec: ScheduleSpec) -> Result<Self, ScheduleError> {
        check_name(name)?;
        let json = serde_json::to_vec(&spec).unwrap_or_default();
        if json.len() > MAX_SCHEDULE_BYTES {
            let problem = format!("makes the definition larger than {} KiB", MAX_SCHEDULE_BYTES >> 10);
            return Err(ScheduleError::new("message", problem));
        }
        let timing = Timing::new(&spec.cron, spec.zone.as_deref())?;
        let (kind, channel) = match spec.kind.as_deref() {
            None | Some("queues") => (Kind::Queue, validate::queue_destination(&spec.channel)),
            Some("events_store") => (Kind::EventsStore, validate::channel_name(&spec.channel)),
            Some(_) => return Err(ScheduleError::new("kind", "must be queues or events_store")),
        };
        channel.map_err(|_| ScheduleError::new("channel", CHANNEL_ADVICE))?;
        let body = check_message(&spec.message, kind)?;
        Ok(Self(Arc::new(Checked { name: name.to_owned(), spec, kind, body, timing, checksum: crc32c::crc32c(&json) })))
    }

    /// Returns its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Returns its definition as it was written.
    #[must_use]
    pub fn spec(&self) -> &ScheduleSpec {
        &self.0.spec
    }

    /// Returns the kind of its channel.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.0.kind
    }

    /// Explains a part of the cron expression that does not do what it seems to.
    #[must_use]
    pub fn cron_warning(&self) -> Option<String> {
        super::cron::describe_long_step(&self.spec().cron)
    }

    pub(super) fn timing(&self) -> &Timing {
        &self.0.timing
    }

    /// Returns a checksum of the whole definition, by which nodes compare their files.
    pub(super) fn checksum(&self) -> u32 {
        self.0.checksum
    }

    /// Returns a checksum of the part of the definition that determines the ticks.
    pub(super) fn timing_checksum(&self) -> u32 {
        let ScheduleSpec { cron, zone, .. } = self.spec();
        crc32c::crc32c_append(crc32c::crc32c(cron.as_bytes()), zone.as_deref().unwrap_or("UTC").as_bytes())
    }

    /// Returns the message of the tick that is due at this time.
    pub(super) fn message(&self, due: i64) -> Enqueue {
        let name = self.name();
        let ScheduleSpec { channel, message, .. } = self.spec();
        let content = Message {
            id: format!("{name}@{}", format_tick(due)),
            client: format!("schedules-{name}"),
            channel: channel.clone(),
            metadata: message.metadata.clone(),
            body: self.0.body.clone(),
            tags: message.tags.clone(),
        };
        Enqueue { policy: message.policy.clone(), ..content.into() }
    }
}

/// Checks the schedules of a file as a whole.
///
/// # Errors
///
/// The index of the first schedule that repeats a name or is one too many, and what to do about it.
pub fn check_file_schedules(schedules: &[Schedule]) -> Result<(), (usize, String)> {
    if schedules.len() > MAX_SCHEDULES {
        return Err((MAX_SCHEDULES, format!("a file can have at most {MAX_SCHEDULES} schedules")));
    }
    for (index, schedule) in schedules.iter().enumerate() {
        if schedules.iter().take(index).any(|earlier| earlier.name() == schedule.name()) {
            return Err((index, format!("there is already a schedule {}; rename one", schedule.name())));
        }
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), ScheduleError> {
    let escaped_bytes = name.len() + name.matches(['"', '\\']).count();

    let problem = if escaped_bytes > MAX_NAME_BYTES {
        format!("is too long: the limit is {MAX_NAME_BYTES} bytes")
    } else if matches!(name, "" | "." | "..") || name.contains('/') {
        "is part of a URL, so it cannot be empty, be `.` or `..`, or contain `/`".to_owned()
    } else if name.trim() != name || name.contains(char::is_control) {
        "cannot start or end with white space, or contain control characters".to_owned()
    } else {
        return Ok(());
    };
    Err(ScheduleError::new("name", problem))
}

/// Checks a message and returns its body.
fn check_message(message: &ScheduledMessage, kind: Kind) -> Result<Bytes, ScheduleError> {
    let body = match (&message.body, &message.body_base64) {
        (Some(_), Some(_)) => return Err(ScheduleError::new("message.bodyBase64", "give either this or `body`")),
        // The `base64` program wraps its lines.
        (None, Some(text)) => STANDARD
            .decode(text.split_ascii_whitespace().collect::<String>())
            .map_err(|error| ScheduleError::new("message.bodyBase64", format!("is not Base64: {error}")))?,
        (text, None) => text.clone().unwrap_or_default().into_bytes(),
    };
    if body.is_empty() && message.metadata.is_empty() {
        return Err(ScheduleError::new("message.body", "the message needs a body or metadata"));
    }
    match message.policy.as_ref().map(|policy| policy.dead_letter_queue.as_str()) {
        Some(_) if kind != Kind::Queue => {
            Err(ScheduleError::new("message.policy", "only a queue message has a policy"))
        }
        Some(queue) if !queue.is_empty() && validate::queue_destination(queue).is_err() => {
            Err(ScheduleError::new("message.policy.deadLetterQueue", CHANNEL_ADVICE))
        }
        _ => Ok(body.into()),
    }
}
