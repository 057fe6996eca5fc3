//! Sends a schedule's message at an operator's request.

use kubemq_gateway::send::Published;
use kubemq_gateway::{Caller, Error, Session};

use super::Schedules;
use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;

impl Schedules {
    /// Sends a schedule's message now, under the rules of its channel, even if the schedule is paused. This is no tick:
    /// the ticks come as they would have, and its id is that of none of them.
    ///
    /// # Errors
    ///
    /// If the caller is not an admin, there is no such schedule, or there is no leader. The result of the send itself is
    /// in [`Published`].
    pub async fn fire(&self, session: &Session, name: &str) -> Result<Published, ManagementError> {
        session.require_admin()?;
        let gateway = &self.gateway;
        gateway.leadership().barrier().await?;
        let schedule = self.get(session, name).await?.schedule;
        let mut message = schedule.message(self.now().seconds);
        message.message.id += &format!("-manual-{:08x}", session.runtime().random.below(1 << 32));
        // As with a tick, the message is the schedule's and not the caller's.
        let sender = self.gateway.session(Caller::default());
        let published = match sender.sender().prepare_send(schedule.kind(), message) {
            Ok((publish, pending)) => {
                pending.finish(&self.gateway, gateway.proposer().submit(vec![publish.to_bytes()]).await)
            }
            Err(rejected) => rejected,
        };
        // The message may also be stored if its outcome is unknown.
        if matches!(published.result, Ok(_) | Err(Error::Unconfirmed)) {
            let event = AuditEvent::new("schedule.fire", format!("schedules/{name}"));
            audit::record(session, event.with("id", &published.id)).await;
        }
        Ok(published)
    }
}
