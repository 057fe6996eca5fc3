//! One request to the API: the caller's session, and the node that serves it.

use std::collections::BTreeMap;

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use kubemq_gateway::{Caller, Gateway, Role, Session};
use kubemq_management::Management;
use kubemq_port_amqp::Amqp;
use kubemq_port_kafka::Kafka;

use super::Problem;
use crate::access;
use crate::shared::Shared;

/// An admitted request to a node that is serving.
pub(crate) struct Call {
    pub(super) shared: Shared,
    /// The caller's session. It makes the permission checks.
    pub session: Session,
    pub(super) gateway: Gateway,
    pub management: Management,
    pub(super) kafka: Kafka,
    /// The head of the request.
    pub(super) parts: Parts,
}

impl FromRequestParts<Shared> for Call {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, shared: &Shared) -> Result<Self, Problem> {
        access::require_content_type(parts)?;
        let caller = Caller { explains_denials: true, ..access::caller(shared, parts)? };
        let serving = shared.gateway().zip(shared.handles.management.get().cloned());
        let not_serving = || Problem::unavailable("the node is starting or stopping");
        let (gateway, management) = serving.ok_or_else(not_serving)?;
        let kafka = shared.handles.topics.get().cloned().ok_or_else(not_serving)?;

        Ok(Self {
            shared: shared.clone(),
            session: gateway.session(caller),
            gateway,
            management,
            kafka,
            parts: parts.clone(),
        })
    }
}

impl Call {
    pub(super) fn is_admin(&self) -> bool {
        self.session.caller.role == Role::Admin
    }

    /// Returns the exchanges and declarations of the AMQP port.
    pub(super) fn amqp(&self) -> Result<Amqp, Problem> {
        self.shared.handles.exchanges.get().cloned().ok_or_else(|| Problem::unavailable("the node is starting"))
    }

    /// Waits briefly for a leader. A change calls this first, so that it fails with "nothing was done" instead of
    /// waiting for an outcome.
    pub(super) async fn require_leader(&self) -> Result<(), Problem> {
        Ok(self.gateway.leadership().available().await?)
    }

    /// Returns the broker's wall clock in nanoseconds since the Unix epoch.
    pub(crate) fn now(&self) -> u64 {
        self.gateway.time().wall_time()
    }

    /// Runs work that would hold up a runtime worker on a thread of its own.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        let failed = |_| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, format!("the {name} failed; see the log"));
        self.gateway.runtime().tasks.spawn_blocking(name, work).await.map_err(failed)
    }

    /// Returns the names of the members.
    pub(super) fn node_names(&self) -> NodeNames {
        NodeNames(match self.shared.handles.members.get() {
            Some(members) => members.membership().names(),
            None => [(self.gateway.node_id(), self.shared.setup.host.clone())].into(),
        })
    }
}

/// The names of the members, by node id.
pub(super) struct NodeNames(BTreeMap<u64, String>);

impl NodeNames {
    /// Returns a node's name, or its id if it has none.
    pub(super) fn of(&self, node: u64) -> String {
        self.0.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    pub(super) fn of_all(&self, nodes: &[u64]) -> Vec<String> {
        nodes.iter().map(|node| self.of(*node)).collect()
    }
}
