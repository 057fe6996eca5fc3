//! The topology of the AMQP port: exchanges, the declarations of queues, and the bindings between them.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::ChannelKind;

/// Selects and pages exchanges, by name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ExchangeQuery {
    /// Only exchanges whose name contains this text, in any case.
    pub search: Option<String>,
    /// The max number of items: 100 by default, at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// An exchange and its figures.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Exchange {
    /// Its name, after the prefix of its virtual host. `amq.default` is the default exchange.
    pub name: String,
    /// `direct`, `fanout`, `topic`, `headers` or `x-delayed-message`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether it was declared as durable. Every exchange survives a restart.
    pub durable: bool,
    /// Whether it is deleted with its last binding.
    pub auto_delete: bool,
    /// Whether only other exchanges may send to it.
    pub internal: bool,
    /// Whether every virtual host has it, so that it cannot be deleted.
    pub built_in: bool,
    /// The arguments of its declaration.
    #[cfg_attr(feature = "openapi", schema(value_type = HashMap<String, Value>))]
    pub arguments: Map<String, Value>,
    /// The arguments that an imported policy adds.
    #[cfg_attr(feature = "openapi", schema(value_type = HashMap<String, Value>))]
    pub defaults: Map<String, Value>,
    /// The number of bindings from it.
    pub binding_count: u64,
    /// The messages that clients published to it since the nodes started. Null for the default exchange, whose messages
    /// only their queues count.
    pub published: Option<u64>,
    /// The messages that reached no queue and were dropped, since the nodes started.
    pub unroutable: u64,
}

/// An exchange with its bindings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ExchangeDetails {
    /// The same figures as in the list.
    #[serde(flatten)]
    pub exchange: Exchange,
    /// Of the first 1000 bindings from it and the first 1000 to it, those whose two ends the caller may see.
    pub bindings: Vec<ExchangeBinding>,
    /// Whether the caller may delete it.
    pub can_delete: bool,
    /// Whether the node had no leader and responded from its own state, which may be outdated.
    pub stale: bool,
    /// The names of the nodes that did not respond.
    pub missing: Vec<String>,
}

/// A binding from an exchange to a queue or to another exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ExchangeBinding {
    /// The exchange that messages come from.
    pub source: String,
    /// `queues` or `exchanges`.
    pub destination_kind: ChannelKind,
    /// Where they go.
    pub destination: String,
    /// The routing key or the pattern.
    pub routing_key: String,
    /// The headers that a headers exchange matches.
    #[cfg_attr(feature = "openapi", schema(value_type = HashMap<String, Value>))]
    pub arguments: Map<String, Value>,
}

/// What an AMQP client or an import has declared about a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct QueueDeclaration {
    /// Whether it was declared as durable. Every queue survives a restart.
    pub durable: bool,
    /// Whether it ends with the connection that declared it.
    pub exclusive: bool,
    /// Whether it is deleted with its last consumer.
    pub auto_delete: bool,
    /// The arguments of its declaration.
    #[cfg_attr(feature = "openapi", schema(value_type = HashMap<String, Value>))]
    pub arguments: Map<String, Value>,
    /// The arguments that an imported policy adds.
    #[cfg_attr(feature = "openapi", schema(value_type = HashMap<String, Value>))]
    pub defaults: Map<String, Value>,
}

/// Exchanges, queues and bindings of one virtual host, under the names that AMQP clients use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Topology {
    /// `/`, or one that `amqp.virtualHosts` lists.
    pub virtual_host: String,
    /// The exchanges.
    #[serde(default)]
    pub exchanges: Vec<TopologyExchange>,
    /// The queues.
    #[serde(default)]
    pub queues: Vec<TopologyQueue>,
    /// The bindings. Their ends must exist, or be in this request.
    #[serde(default)]
    pub bindings: Vec<TopologyBinding>,
}

/// An exchange to declare.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct TopologyExchange {
    /// Its name.
    pub name: String,
    /// `direct`, `fanout`, `topic`, `headers` or `x-delayed-message`.
    #[serde(rename = "type")]
    pub kind: String,
    /// What clients declare as `durable`.
    pub durable: bool,
    /// Whether it is deleted with its last binding.
    pub auto_delete: bool,
    /// Whether only other exchanges may send to it.
    pub internal: bool,
    /// The arguments that clients declare.
    #[cfg_attr(feature = "openapi", schema(value_type = HashMap<String, Value>))]
    pub arguments: Map<String, Value>,
    /// More arguments, which clients need not repeat.
    #[cfg_attr(feature = "openapi", schema(value_type = HashMap<String, Value>))]
    pub defaults: Map<String, Value>,
}

/// A queue to declare.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct TopologyQueue {
    /// Its name.
    pub name: String,
    /// What clients declare as `durable`.
    pub durable: bool,
    /// Whether it is deleted with its last consumer.
    pub auto_delete: bool,
    /// The arguments that clients declare.
    #[cfg_attr(feature = "openapi", schema(value_type = HashMap<String, Value>))]
    pub arguments: Map<String, Value>,
    /// More arguments, which clients need not repeat. Of two numbers, the lower one applies.
    #[cfg_attr(feature = "openapi", schema(value_type = HashMap<String, Value>))]
    pub defaults: Map<String, Value>,
}

/// A binding to create.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct TopologyBinding {
    /// The exchange that messages come from.
    pub source: String,
    /// `queues` or `exchanges`.
    pub destination_kind: ChannelKind,
    /// Where they go.
    pub destination: String,
    /// The routing key or the pattern.
    pub routing_key: String,
    /// The headers that a headers exchange matches.
    #[cfg_attr(feature = "openapi", schema(value_type = HashMap<String, Value>))]
    pub arguments: Map<String, Value>,
}

/// The result of each item of a topology, in the order of the request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TopologyResults {
    /// Those of the exchanges.
    pub exchanges: Vec<TopologyResult>,
    /// Those of the queues.
    pub queues: Vec<TopologyResult>,
    /// Those of the bindings.
    pub bindings: Vec<TopologyResult>,
}

/// What became of an exchange, a queue or a binding. With neither field set, it existed already.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TopologyResult {
    /// Whether it was created, or in a dry run would be.
    pub created: bool,
    /// Why it was rejected.
    pub error: Option<String>,
}

/// A condition for deleting an exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ExchangeDeletionQuery {
    /// Fails with 409 if the exchange has bindings.
    pub if_unused: bool,
}
