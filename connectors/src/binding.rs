//! A binding's validated configuration, with defaults filled in.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::broker::Pattern;
use crate::describe::{KindInfo, Placement};
use crate::secret::{self, MASK};
use crate::transform::{self, Transform};
use crate::{Field, OnError, SourceKind, TargetKind, Values, channels, loopback};

/// Stored definitions and users' files have this setting. It is accepted with either value, and has no effect.
pub const ON_UNCLEAR_ERROR: Field =
    Field::choice("on_unclear_error", &["look_ahead", "wait"], "has no effect: a binding always waits");

/// The binding's own settings, apart from those of its source, target and middleware.
pub const FIELDS: &[Field] = &[
    Field::number("concurrency", 1, 1024, "maximum number of messages in flight to the target"),
    Field::text(
        "order",
        "`strict`: one message at a time, in order; `key:TAG`: in order among messages with the same value of this \
         tag; `none`: no ordering",
    ),
    Field::number(
        "max_receive_count",
        1,
        1024,
        "how many times the target may fail a message before it is dead-lettered; if it is not set, the \
         `maxReceiveCount` in the rule of the source's queue takes the place of the default",
    )
    .default("5"),
    Field::choice(
        "on_error",
        &["block", "requeue", "skip", "dead_letter"],
        "what to do with a message that fails permanently or reaches its retry limit; each kind of source lists the \
         values that it supports",
    ),
    Field::text("dead_letter_queue", "the queue for failed messages that do not name their own dead-letter queue")
        .aliases(&["dead_letter_channel"]),
    Field::choice(
        "placement",
        &["one_node", "every_node"],
        "where the binding runs in a cluster; `every_node` is for commands, queries and the sources `http` and \
         `storage.filesystem`",
    ),
    transform::FIELD,
];

/// One source and one target, or several of the same kind, with middleware between them.
#[derive(Clone, Debug)]
pub struct Binding {
    /// The binding's unique name.
    pub name: Arc<str>,
    /// Where messages come from. There is at least one.
    pub sources: Vec<BindingEndpoint<SourceType>>,
    /// Where messages go. There is at least one.
    pub targets: Vec<BindingEndpoint<TargetType>>,
    /// The middleware settings.
    pub properties: Values,
    /// The delivery order. If `None`, the default depends on the source.
    pub order: Option<Order>,
    /// Maximum number of messages in flight to the target, if configured.
    pub concurrency: Option<usize>,
    /// How many times a message may fail.
    pub max_receive_count: u32,
    /// Whether that limit is configured. If not, the rule of the source's queue overrides it.
    pub has_own_receive_limit: bool,
    /// What to do with a message that reached the retry limit, unless its own policy says otherwise.
    pub on_error: OnError,
    /// The dead-letter queue.
    pub dead_letter_queue: String,
    /// Whether that queue is configured. If not, the rule of the source's queue overrides it.
    pub has_own_dead_letter_queue: bool,
    /// Where it runs in a cluster, if configured.
    pub placement: Option<Placement>,
    /// The program whose outputs are sent in the place of each message.
    pub transform: Option<Arc<Transform>>,
    /// The sources, its own included, that read one of its channels under the same client id, in configuration order.
    /// It is empty if no other binding has one.
    pub(crate) shared_readers: Vec<StoredReader>,
    /// The raw configuration, used to detect changes.
    pub(crate) raw_settings: RawSettings,
}

/// A source that reads stored events without a group. Nodes of different versions exchange it as JSON.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StoredReader {
    pub(crate) binding: String,
    pub(crate) address: String,
    pub(crate) channel: String,
    pub(crate) client: String,
}

impl StoredReader {
    pub(crate) fn is_same_subscriber(&self, other: &Self) -> bool {
        self.channel == other.channel && self.client == other.client
    }
}

impl Binding {
    /// Returns whether the binding runs on every node that has it, each with an input of its own.
    #[must_use]
    pub fn runs_on_every_node(&self) -> bool {
        local_placement(&self.sources).is_some_and(|default| self.placement.unwrap_or(default) == Placement::EveryNode)
    }

    /// Returns whether several nodes run the binding at once, each with a part of its commands or queries. By default
    /// they do not if that would change results: each would apply the rate limit by itself, or use another target.
    #[must_use]
    pub fn shares_requests(&self) -> bool {
        let depends_on_node = || self.properties.number("rate_per_seconds") > 0 || self.has_local_target();

        self.may_share_requests() && (self.placement == Some(Placement::EveryNode) || !depends_on_node())
    }

    /// Returns whether another node may share the requests even if this one does not. It may have another address for the
    /// target.
    pub(crate) fn may_share_requests(&self) -> bool {
        let is_serial = self.order == Some(Order::Strict) || self.concurrency == Some(1);
        let is_allowed = self.placement.map_or(!is_serial, |placement| placement == Placement::EveryNode);

        receives_requests(&self.sources) && is_allowed
    }

    fn has_local_target(&self) -> bool {
        self.targets.iter().any(|target| target.kind.about().uses_server_files || loopback::is_used(&target.values))
    }

    /// Returns whether the source is events, commands or queries, which are lost while the binding is not subscribed.
    #[must_use]
    pub fn has_pubsub_source(&self) -> bool {
        self.reads_events() || receives_requests(&self.sources)
    }

    /// Returns whether the source is events that wait for the target, and become dead letters if they cannot.
    pub(crate) fn keeps_events(&self) -> bool {
        self.reads_events() && self.on_error == OnError::DeadLetter
    }

    fn reads_events(&self) -> bool {
        self.sources.iter().any(|source| matches!(source.kind, SourceType::Channel(Pattern::Events)))
    }

    /// Returns whether the source reads from the machine that it runs on.
    #[must_use]
    pub fn has_local_source(&self) -> bool {
        local_placement(&self.sources).is_some()
    }

    /// Returns whether its dead letters are redriven through a queue of its own, because its source is not one.
    #[must_use]
    pub fn has_return_queue(&self) -> bool {
        let needs_one =
            |kind: SourceType| !matches!(kind, SourceType::Channel(Pattern::Queue)) && !kind.on_error().is_empty();
        self.sources.first().is_some_and(|source| needs_one(source.kind))
    }

    /// Returns the channels that the binding reads or writes.
    #[must_use]
    pub fn channels(&self) -> Vec<(Pattern, &str)> {
        let sources = self.sources.iter().filter_map(|end| match end.kind {
            SourceType::Channel(pattern) => Some((pattern, &end.values)),
            SourceType::External(_) => None,
        });
        let targets = self.targets.iter().filter_map(|end| match end.kind {
            TargetType::Channel(pattern) => Some((pattern, &end.values)),
            TargetType::External(_) => None,
        });
        sources.chain(targets).map(|(pattern, values)| (pattern, values.text("channel"))).collect()
    }

    /// Returns the definition in the form of a bindings file, with its secrets masked.
    #[must_use]
    pub fn masked_spec(&self) -> BTreeMap<String, Value> {
        fn endpoint<K>(ends: &[BindingEndpoint<K>], about: fn(&K) -> &'static KindInfo) -> Value {
            let kind = ends.first().map(|end| about(&end.kind).name);
            match ends {
                [only] => json!({"kind": kind, "properties": only.masked}),
                _ => json!({"kind": kind, "connections": ends.iter().map(|end| &end.masked).collect::<Vec<_>>()}),
            }
        }
        let mut sections = self.raw_settings.0.iter().map(secret::masked);
        let mut spec = BTreeMap::new();
        spec.extend(sections.next().into_iter().flatten().map(|(name, text)| (name, Value::from(text))));
        let properties = sections.next().unwrap_or_default();
        spec.insert("name".to_owned(), json!(&*self.name));
        spec.insert("source".to_owned(), endpoint(&self.sources, SourceType::about));
        spec.insert("target".to_owned(), endpoint(&self.targets, TargetType::about));
        spec.extend((!properties.is_empty()).then(|| ("properties".to_owned(), json!(properties))));
        spec
    }
}

/// Returns whether the sources are channels of commands or queries.
pub(crate) fn receives_requests(sources: &[BindingEndpoint<SourceType>]) -> bool {
    sources.iter().any(|source| matches!(source.kind, SourceType::Channel(Pattern::Commands | Pattern::Queries)))
}

/// Returns the default placement of sources whose input belongs to one machine, and `None` for all others.
pub(crate) fn local_placement(sources: &[BindingEndpoint<SourceType>]) -> Option<Placement> {
    sources.first()?.kind.about().local_placement
}

/// Returns whether an events-store channel has the name of a partition of `topic`, such as `orders~3`. The topic need
/// not have that partition yet, because it can grow while a binding runs.
#[must_use]
pub fn is_partition_of(channel: &str, topic: &str) -> bool {
    let number = channel.strip_prefix(topic).and_then(|rest| rest.strip_prefix('~'));
    number.is_some_and(|text| text.parse::<u16>().is_ok_and(|number| number.to_string() == text))
}

/// Returns a message if a target is the very channel that a source reads, or the topic of which it reads a partition.
pub(crate) fn bound_to_itself(binding: &Binding) -> Option<String> {
    let pairs = binding.sources.iter().flat_map(|source| binding.targets.iter().map(move |target| (source, target)));
    pairs.into_iter().find_map(|(source, target)| {
        let (SourceType::Channel(from), TargetType::Channel(to)) = (source.kind, target.kind) else { return None };
        let channel = source.values.text("channel");
        let target = &target.values;
        let mut names = if target.has("channels") { target.list("channels") } else { Vec::new() };
        names.extend(target.optional("channel"));
        if from != to || source.values.text("address") != target.text("address") {
            return None;
        }
        if names.iter().any(|name| *name == channel || *name == "=") {
            return Some(format!(
                "the channel `{channel}` is bound to itself: give the target another channel or address"
            ));
        }
        let topic = names.iter().find(|name| from == Pattern::EventsStore && is_partition_of(channel, name))?;
        Some(format!(
            "the partition `{channel}` is bound to its own topic `{topic}`, so its events would be copied without end: \
             give the target another channel or address"
        ))
    })
}

/// A binding's raw settings with all references resolved: its own, its middleware's, and those of each endpoint. It
/// includes secrets, so it is never displayed.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct RawSettings(pub(crate) Vec<BTreeMap<String, String>>);

impl std::fmt::Debug for RawSettings {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("…")
    }
}

impl PartialEq for Binding {
    /// Compares the configurations. If they are equal, a reload can keep the running binding.
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
            && self.raw_settings == other.raw_settings
            && self.shared_readers == other.shared_readers
    }
}

/// The order in which messages reach the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// One at a time, in the order sent.
    Strict,
    /// One at a time among messages with the same value of this tag.
    Key(String),
    /// One at a time among items that have the same key in their external system or their queue. External items without a
    /// key have no order.
    SourceKey,
    /// No ordering.
    Unordered,
}

/// One endpoint of a binding: a source or a target.
#[derive(Clone, Debug)]
pub struct BindingEndpoint<K> {
    /// The endpoint's kind.
    pub kind: K,
    /// The validated settings.
    pub values: Values,
    /// The settings with secrets masked, for display.
    pub masked: BTreeMap<String, String>,
}

/// Returns whether `Retry-After` from these targets is meant to hold up only a message or its key.
pub(crate) fn has_narrow_waits(targets: &[BindingEndpoint<TargetType>]) -> bool {
    let is_narrow =
        |values: &Values| values.has("retry_after") && matches!(values.text("retry_after"), "message" | "key");

    !targets.is_empty() && targets.iter().all(|target| is_narrow(&target.values))
}

/// The type of a source.
#[derive(Clone, Copy)]
pub enum SourceType {
    /// A channel of a broker.
    Channel(Pattern),
    /// An external system.
    External(&'static SourceKind),
}

/// The type of a target.
#[derive(Clone, Copy)]
pub enum TargetType {
    /// A channel of a broker.
    Channel(Pattern),
    /// An external system.
    External(&'static TargetKind),
}

impl SourceType {
    /// Returns the description of this kind.
    #[must_use]
    pub fn about(&self) -> &'static KindInfo {
        match self {
            Self::Channel(pattern) => channels::source(*pattern),
            Self::External(kind) => &kind.about,
        }
    }

    /// Returns the supported `on_error` values, the default first. Empty if failures are reported to the sender.
    #[must_use]
    pub fn on_error(&self) -> &'static [OnError] {
        match self {
            Self::Channel(pattern) => channels::on_error(*pattern),
            Self::External(kind) => kind.on_error,
        }
    }
}

impl TargetType {
    /// Returns the description of this kind.
    #[must_use]
    pub fn about(&self) -> &'static KindInfo {
        match self {
            Self::Channel(pattern) => channels::target(*pattern),
            Self::External(kind) => &kind.about,
        }
    }
}

impl std::fmt::Debug for SourceType {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(self.about().name)
    }
}

impl std::fmt::Debug for TargetType {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(self.about().name)
    }
}

/// Returns the settings for display. The kind's description decides how much of each is shown.
#[must_use]
pub fn masked(fields: &[Field], settings: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let shown = |(name, value): (&String, &String)| {
        let has_name = |field: &&Field| {
            field.name.eq_ignore_ascii_case(name) || field.aliases.iter().any(|alias| alias.eq_ignore_ascii_case(name))
        };
        let shown = match fields.iter().find(has_name) {
            Some(field) if field.secret => secret::server_only(value),
            Some(_) => secret::for_display(name, value),
            // Nothing is known about a setting that the kind ignores.
            None => MASK.to_owned(),
        };
        (name.clone(), shown)
    };
    let mut masked = BTreeMap::new();
    masked.extend(settings.iter().map(shown));
    masked
}
