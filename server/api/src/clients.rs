//! Connected clients.

use serde::{Deserialize, Serialize};

use crate::{ChannelKind, Throttling};

/// Selects and pages clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ClientQuery {
    /// Only clients whose id, address or channels contain this text, ignoring case.
    pub search: Option<String>,
    /// Only clients that use the previous password of this user.
    pub previous_password_of: Option<String>,
    /// The max number of items: 100 by default, at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// A client id on one connection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Client {
    /// The client id. If the client has authenticated under another name, that follows in parentheses.
    pub client_id: String,
    /// The name that its rights and quotas go by: the authenticated one, or else the client id.
    #[serde(default)]
    pub name: String,
    /// Whether the connection uses a user's previous password. Retiring that password closes it.
    #[serde(default)]
    pub uses_previous_password: bool,
    /// The name of the node that it is connected to.
    pub node: String,
    /// Its IP address. Empty for a binding.
    pub address: String,
    /// The channels that it has used on this connection.
    pub channels: Vec<ClientChannel>,
    /// The queue messages that it has received and not settled.
    pub in_flight: u64,
    /// The limits that have throttled it on this node in the last minute, on any connection. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub throttled: Vec<Throttling>,
}

/// A client's use of a channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ClientChannel {
    /// The kind of the channel.
    pub kind: ChannelKind,
    /// The name of the channel.
    pub name: String,
    /// Whether the client sends to it.
    pub sends: bool,
    /// Whether the client receives from it.
    pub receives: bool,
}

/// A request to close the connections of a client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ClientDisconnect {
    /// The `clientId` of a listed client, or its `name` for all clients of that name.
    pub client_id: String,
}

/// The result of disconnecting a client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ClientDisconnected {
    /// The number of connections that were closed.
    pub connections: u64,
    /// The names of the nodes that did not respond. The client may still be connected to them.
    pub unreachable_nodes: Vec<String>,
}
