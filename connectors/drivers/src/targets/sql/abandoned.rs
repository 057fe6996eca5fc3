//! Ends the server sessions of connections that were dropped in the middle of a request, or left by an earlier run.
//!
//! The kernel keeps sending what a closed socket held. After a network outage, such a write could arrive later than the
//! ones that have replaced it. It cannot take effect once its session has ended.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::driver::{Connection, ServerSession};

/// No request starts until these have ended, so there are at most as many as this pool and earlier ones have connections.
#[derive(Default)]
pub(super) struct AbandonedSessions(Mutex<BTreeSet<ServerSession>>);

impl AbandonedSessions {
    pub(super) fn guard(&self, connection: &dyn Connection) -> AbandonGuard<'_> {
        AbandonGuard { abandoned: self, session: connection.server_session() }
    }

    pub(super) fn extend(&self, sessions: Vec<ServerSession>) {
        self.0.lock().extend(sessions);
    }

    pub(super) async fn end_all(&self, connection: &mut dyn Connection) -> Result<(), sqlx::Error> {
        let sessions = self.0.lock().clone();

        for session in sessions {
            match connection.end_session(&session).await {
                Err(sqlx::Error::Database(error)) => {
                    tracing::warn!(%error, "could not end an abandoned session; its statement may still take effect");
                }
                result => result?,
            }
            self.0.lock().remove(&session);
        }
        Ok(())
    }
}

/// Marks a session as abandoned when it is dropped, unless it was disarmed.
pub(super) struct AbandonGuard<'a> {
    abandoned: &'a AbandonedSessions,
    session: Option<ServerSession>,
}

impl AbandonGuard<'_> {
    /// Records that the server has responded to all requests.
    pub(super) fn disarm(&mut self) {
        self.session = None;
    }
}

impl Drop for AbandonGuard<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.session.take() {
            self.abandoned.0.lock().insert(session);
        }
    }
}
