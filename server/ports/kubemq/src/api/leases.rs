//! Extending and settling a lease by its receipt. A management query and the REST routes take the same JSON.

use kubemq_gateway::Error;
use kubemq_gateway::receive::LeaseAction;
use serde::{Deserialize, Serialize};

use super::Api;

/// What a client does with a receipt. The names are those of the REST routes, and the metadata of the queries.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaseCall {
    Extend,
    Ack,
    Nack,
}

impl LeaseCall {
    pub(super) fn named(name: &str) -> Option<Self> {
        match name {
            "extend" => Some(Self::Extend),
            "ack" => Some(Self::Ack),
            "nack" => Some(Self::Nack),
            _ => None,
        }
    }
}

/// The body of such a call. KubeMQ's other bodies have capitalized names, so those are accepted too.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct LeaseRequest {
    #[serde(alias = "Receipt")]
    receipt: String,
    #[serde(alias = "Error")]
    error: Option<String>,
    /// For a policy that names clients. A query has its own.
    #[serde(rename = "clientId", alias = "ClientID")]
    pub(crate) client_id: String,
}

/// Its response.
#[derive(Debug, Serialize)]
pub(crate) struct LeaseResponse {
    /// Whether the lease was still held. Otherwise nothing was done, and the worker should stop.
    held: bool,
}

impl Api<'_> {
    /// Acts on a lease for `client`.
    pub(crate) async fn use_receipt(
        self,
        client: &str,
        call: LeaseCall,
        request: &LeaseRequest,
    ) -> Result<LeaseResponse, Error> {
        let action = match call {
            LeaseCall::Extend => LeaseAction::Extend,
            LeaseCall::Ack => LeaseAction::Ack,
            LeaseCall::Nack => LeaseAction::Nack(request.error.as_deref().unwrap_or_default()),
        };

        let held = self.session.receiver().use_receipt(client, request.receipt.parse()?, action).await?;
        Ok(LeaseResponse { held })
    }
}
