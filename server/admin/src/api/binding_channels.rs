//! The channels that a binding reads and fills, how much waits in each, and whether a transaction blocks one.

use std::collections::BTreeSet;

use kubemq_api::{Binding, BindingChannel, BindingChannelRole, BindingChannels};
use kubemq_bindings::LocalBindings;
use kubemq_broker::Kind;
use kubemq_connectors::binding::{SourceType, TargetType};
use kubemq_connectors::config::default_dead_letter_queue;
use kubemq_connectors::engine::{DROPPED_EVENT, Phase, default_client_id, shared_offsets};
use kubemq_formats::names::return_queue;
use kubemq_gateway::{Caller, Gateway, Session};
use kubemq_management::offsets::{self, SubscriberName};
use kubemq_management::state::catch_up;
use kubemq_management::transactions;
use serde_json::{Value, json};

use super::bindings::{BindingPath, local};
use super::definitions::Resource as _;
use super::extract::{Json, Path};
use super::routes::{Routes, routes};
use super::transactions::{BEHIND_TRANSACTION, describe_blocker};
use super::{Call, Problem};
use crate::access;
use crate::describe::{api_kind, broker_kind};

pub(super) fn routes() -> Routes {
    routes! {
        get "/bindings/{name}/channels" => list_binding_channels,
    }
}

/// A source or a target that is a channel.
struct Endpoint {
    role: BindingChannelRole,
    kind: Kind,
    /// The properties, with secrets masked.
    properties: Value,
}

/// The channels of this broker in a binding's definition.
struct Definition {
    endpoints: Vec<Endpoint>,
    /// Where it puts the messages that name no dead-letter queue of their own.
    dead_letter_queues: BTreeSet<String>,
}

/// Lists the channels of this broker that a binding reads and writes, with its backlog and its dead letters.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(
    get,
    path = "/bindings/{name}/channels",
    tag = "bindings",
    params(BindingPath),
    security(("token" = ["view"])),
    responses((status = OK, body = BindingChannels, description = "The channels that the caller may see.")),
))]
async fn list_binding_channels(
    call: Call,
    Path(BindingPath { name }): Path<BindingPath>,
) -> Result<Json<BindingChannels>, Problem> {
    let local = local(&call)?;
    let viewer = access::viewer(&call.shared, &call.parts);
    let binding = local.find(&name).filter(|_| viewer.may_see_defined(local, &name));
    let definition = match binding {
        Some(binding) => Definition::of(&call, local, &binding),
        None => Definition::reported(&call, local, &Binding::find(&call, &name).await?),
    };
    let stale = !catch_up(&call.gateway).await;

    let mut items: Vec<_> = definition.endpoints.iter().map(|it| it.describe(&call, &name)).collect();
    let queues = definition.dead_letter_queues.into_iter();
    items.extend(queues.map(|name| queue(&call, BindingChannelRole::DeadLetters, name)));
    items.retain(|item| call.session.may_see(broker_kind(item.kind), &item.name));
    let redriven = queue(&call, BindingChannelRole::Redriven, return_queue(&name));
    items.extend((redriven.messages > Some(0)).then_some(redriven));
    Ok(Json(BindingChannels { items, stale }))
}

/// Sets how many dead letters of each binding wait in its dead-letter queues.
pub(super) async fn count_dead_letters(call: &Call, bindings: &mut [Binding]) -> Result<(), Problem> {
    let local = local(call)?;
    let definition = |binding: &Binding| match local.find(&binding.name) {
        Some(own) => Definition::of(call, local, &own),
        None => Definition::reported(call, local, binding),
    };
    let definitions: Vec<Definition> = bindings.iter().map(definition).collect();

    let queues = definitions.iter().flat_map(|it| &it.dead_letter_queues).map(String::as_str).collect();
    let counts = call.management.census.count(&call.gateway, &call.management.scanner, queues).await;

    for (binding, definition) in bindings.iter_mut().zip(&definitions) {
        for queue in definition.dead_letter_queues.iter().filter_map(|name| counts.get(name)) {
            binding.status.dead_letters += queue.by_binding.get(&binding.name).unwrap_or(&0);
            binding.status.dead_letters_partial |= queue.is_partial;
        }
    }
    Ok(())
}

/// Marks the rows of the running bindings that wait behind a transaction. The engine cannot tell that from a channel
/// without new events.
pub(crate) fn mark_blocked(session: &Session, local: &LocalBindings, rows: &mut [Value]) {
    let source_type = SourceType::Channel(Kind::EventsStore).about().name;

    for row in rows.iter_mut().filter(|row| row["state"] == Phase::Running.name() && row["source_type"] == source_type)
    {
        // The loss of an event is the more urgent news.
        if row["error"].as_str().is_some_and(|error| error.starts_with(DROPPED_EVENT)) {
            continue;
        }

        let binding = row["binding"].as_str().unwrap_or_default();
        let config = &row["source_config"];
        let blocker_of = |properties: &Value| {
            let source =
                Endpoint { role: BindingChannelRole::Source, kind: Kind::EventsStore, properties: properties.clone() };
            let blocker =
                transactions::blocker_of(session, source.text("channel"), &source.subscriber(session, binding));
            blocker.filter(|_| local.engine().is_local_address(source.text("address")))
        };

        let sources = config.as_array().map_or(std::slice::from_ref(config), Vec::as_slice);
        if let Some(blocker) = sources.iter().find_map(blocker_of) {
            row["ready"] = false.into();
            row["state"] = Phase::Waiting.name().into();
            row["error"] =
                format!("in {}, {BEHIND_TRANSACTION} {}", blocker.channel, describe_blocker(&blocker)).into();
        }
    }
}

/// Returns the names of this node's bindings that wait behind a transaction.
pub(crate) fn blocked_bindings(gateway: &Gateway, local: &LocalBindings) -> BTreeSet<String> {
    if gateway.state().read_local(|state| state.kafka().transactions().open_count()) == 0 {
        return BTreeSet::new();
    }

    let mut rows = local.running().list;
    rows.retain(|row| row["state"] == Phase::Running.name());
    mark_blocked(&gateway.session(Caller::default()), local, &mut rows);

    let blocked = rows.iter().filter(|row| row["state"] == Phase::Waiting.name());
    blocked.filter_map(|row| row["binding"].as_str().map(str::to_owned)).collect()
}

fn endpoints(binding: &kubemq_connectors::Binding) -> Vec<Endpoint> {
    let sources = binding.sources.iter().filter_map(|end| match end.kind {
        SourceType::Channel(kind) => Some((BindingChannelRole::Source, kind, &end.masked)),
        SourceType::External(_) => None,
    });
    let targets = binding.targets.iter().filter_map(|end| match end.kind {
        TargetType::Channel(kind) => Some((BindingChannelRole::Target, kind, &end.masked)),
        TargetType::External(_) => None,
    });
    sources.chain(targets).map(|(role, kind, masked)| Endpoint { role, kind, properties: json!(masked) }).collect()
}

/// Returns the sources of a binding that only other nodes have in their files.
fn reported_endpoints(binding: &Binding) -> Vec<Endpoint> {
    let is_its_kind = |kind: &Kind| SourceType::Channel(*kind).about().name == binding.status.source_kind;
    let Some((kind, source)) = Kind::NATIVE.into_iter().find(is_its_kind).zip(binding.spec.get("source")) else {
        return Vec::new();
    };
    let all = source["connections"].as_array().into_iter().flatten().chain(source.get("properties"));
    all.map(|properties| Endpoint { role: BindingChannelRole::Source, kind, properties: properties.clone() }).collect()
}

impl Definition {
    fn of(call: &Call, local: &LocalBindings, binding: &kubemq_connectors::Binding) -> Self {
        let mut definition = Self::new(local, endpoints(binding));
        if binding.sources.iter().any(|source| !source.kind.on_error().is_empty()) {
            definition.add_dead_letter_queues(call, &binding.dead_letter_queue, binding.has_own_dead_letter_queue);
        }
        definition
    }

    /// Returns what the rows show of a binding that only other nodes have in their files.
    fn reported(call: &Call, local: &LocalBindings, binding: &Binding) -> Self {
        let mut definition = Self::new(local, reported_endpoints(binding));
        if let Some(queue) = binding.spec.get("dead_letter_queue").and_then(Value::as_str) {
            definition.add_dead_letter_queues(call, queue, queue != default_dead_letter_queue(&binding.name));
        }
        definition
    }

    fn new(local: &LocalBindings, mut endpoints: Vec<Endpoint>) -> Self {
        endpoints.retain(|endpoint| local.engine().is_local_address(endpoint.text("address")));
        Self { endpoints, dead_letter_queues: BTreeSet::new() }
    }

    /// Adds the binding's queue. Unless the binding names that itself, the rule of a source queue has precedence.
    fn add_dead_letter_queues(&mut self, call: &Call, queue: &str, is_named: bool) {
        for source in self.endpoints.iter().filter(|it| it.role == BindingChannelRole::Source && it.kind == Kind::Queue)
        {
            let settings = call.gateway.state().rules().resolve(Kind::Queue, source.text("channel"));
            let by_rule = settings.and_then(|it| it.dead_letter_queue.clone()).filter(|_| !is_named);
            self.dead_letter_queues.insert(by_rule.as_deref().unwrap_or(queue).to_owned());
        }

        if self.dead_letter_queues.is_empty() {
            self.dead_letter_queues.insert(queue.to_owned());
        }
    }
}

fn queue(call: &Call, role: BindingChannelRole, name: String) -> BindingChannel {
    let state_reader = call.gateway.state();
    let messages = state_reader.read_local(|state| state.channel(Kind::Queue, &name).map(|queue| queue.waiting()));
    BindingChannel { role, kind: api_kind(Kind::Queue), name, messages }
}

impl Endpoint {
    fn text(&self, name: &str) -> &str {
        let mut properties = self.properties.as_object().into_iter().flatten();
        properties.find(|(key, _)| key.eq_ignore_ascii_case(name)).and_then(|(_, it)| it.as_str()).unwrap_or_default()
    }

    fn describe(&self, call: &Call, binding: &str) -> BindingChannel {
        let name = self.text("channel").to_owned();
        let messages = match (self.kind, self.role) {
            (Kind::Queue, _) => return queue(call, self.role, name),
            (Kind::EventsStore, BindingChannelRole::Source) => {
                offsets::get(&call.session, &name, &self.subscriber(&call.session, binding)).map(|offset| offset.lag)
            }
            _ => None,
        };
        BindingChannel { role: self.role, kind: api_kind(self.kind), name, messages }
    }

    /// Returns whose offset a source of stored events advances.
    fn subscriber(&self, session: &Session, binding: &str) -> SubscriberName {
        let client = match (self.text("group"), self.text("client_id")) {
            ("", "") => default_client_id(binding),
            ("", client) => client.to_owned(),
            (group, _) => return SubscriberName { is_group: true, name: group.to_owned() },
        };

        let own = SubscriberName { is_group: false, name: shared_offsets::own_name(&client, binding) };
        let has_own_offset = offsets::get(session, self.text("channel"), &own).is_some();
        if has_own_offset { own } else { SubscriberName { is_group: false, name: client } }
    }
}
