//! Disconnecting a client.

use kubemq_node::session::{Disconnected, Session};

use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;

/// Closes a client's connections at every node, and records that in the audit trail.
///
/// # Errors
///
/// If the caller is not an admin, or the client id is empty.
pub async fn disconnect(session: &Session, client: &str) -> Result<Disconnected, ManagementError> {
    session.require_admin()?;
    if client.is_empty() {
        return Err(ManagementError::invalid("/clientId", "name a client; `kubemq clients list` shows them"));
    }

    let disconnected = session.disconnect_client(client).await?;
    let event = AuditEvent::new("client.disconnect", format!("clients/{client}"));
    audit::record(session, event.with("connections", disconnected.connections)).await;

    Ok(disconnected)
}
