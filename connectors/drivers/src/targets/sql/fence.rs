//! Ends the sessions that earlier runs of a binding have left in the database. `targets/writer.rs` says why.

use std::sync::atomic::{AtomicBool, Ordering};

use kubemq_connectors::Settings;
use kubemq_runtime::Random;

use super::abandoned::AbandonedSessions;
use super::driver::Marks;
use super::session::Session;
use crate::targets::writer;

pub(super) struct Fence {
    binding: String,
    marks: Marks,
    /// Whether a server has served this run after the earlier sessions were ended. Until then each request looks for
    /// them, because the previous request may have reached only a standby.
    is_complete: AtomicBool,
    has_warned: AtomicBool,
}

impl Fence {
    /// Returns `None` if several nodes may run the binding at once.
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        Some(Self {
            binding: settings.binding.to_string(),
            marks: Marks { writer: writer::id(settings)?, run: Random::from_system().u64() },
            is_complete: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Prepares a session for statements, and adds the sessions of earlier runs to those that have to be ended.
    pub(super) async fn enter(&self, session: &mut Session, abandoned: &AbandonedSessions) -> Result<(), sqlx::Error> {
        if !session.is_marked {
            self.unless_rejected(session.connection.mark(self.marks).await)?;
            session.is_marked = true;
        }

        if !self.is_complete.load(Ordering::Relaxed) {
            abandoned.extend(self.unless_rejected(session.connection.earlier_sessions(self.marks).await)?);
        }
        Ok(())
    }

    /// Records that a server has served a session that has [entered](Self::enter).
    pub(super) fn complete(&self) {
        self.is_complete.store(true, Ordering::Relaxed);
    }

    /// Another database with the same protocol may lack the locks that serve as marks.
    fn unless_rejected<T: Default>(&self, result: Result<T, sqlx::Error>) -> Result<T, sqlx::Error> {
        let Err(sqlx::Error::Database(error)) = &result else { return result };

        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                binding = self.binding,
                %error,
                "the database rejects the locks that mark the binding's sessions, so a late write of an earlier run \
                 can take effect; compare versions in a `statement`"
            );
        }
        Ok(T::default())
    }
}
