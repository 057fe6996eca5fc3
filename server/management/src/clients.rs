//! Disconnecting a client.

use std::time::Duration;

use kubemq_formats::names::full_client_name;
use kubemq_gateway::Session;
use kubemq_gateway::sockets::Disconnected;
use kubemq_status::report::ClientReport;

use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;

/// How long the other nodes may take to report what the client holds.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Closes a client's connections at every node, and records that in the audit trail unless it had none.
///
/// # Errors
///
/// If the caller is not an admin, or the client id is empty.
pub async fn disconnect(session: &Session, client: &str) -> Result<Disconnected, ManagementError> {
    session.require_admin()?;
    if client.is_empty() {
        return Err(ManagementError::invalid("/clientId", "name a client; `kubemq clients list` shows them"));
    }

    let messages = count_held(session, client).await;
    let disconnected = session.disconnect_client(client).await?;
    if disconnected.connections > 0 || !disconnected.unreachable_nodes.is_empty() {
        let event = AuditEvent::new("client.disconnect", format!("clients/{client}"));
        audit::record(session, event.with("connections", disconnected.connections).with("messages", messages)).await;
    }

    Ok(disconnected)
}

/// Counts the messages that a client holds on its connections to all nodes.
async fn count_held(session: &Session, client: &str) -> u64 {
    let gateway = session.gateway();
    let remote = gateway.inspector().remote_reports(true, REPORT_TIMEOUT).await;
    let reports = remote.received.into_values().chain([gateway.inspector().report(true)]);

    let is_selected = |it: &ClientReport| it.client == client || full_client_name(&it.client, &it.client_id) == client;
    let connections = reports.flat_map(|report| report.clients).filter(|it| it.address.is_some() && is_selected(it));
    connections.flat_map(|it| it.channels).map(|channel| channel.in_flight).sum()
}
