//! The failed messages that a binding retries without a limit.
//!
//! The target may accept other messages meanwhile, so its last response does not show that these are stuck.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;

use crate::Failure;

/// How the reason of a binding starts while it holds a message.
pub const HELD_MESSAGE: &str = "retrying a message";
/// How much of a failed message's body is kept for operators to see.
pub const MAX_PREVIEW_BYTES: usize = 1024;
/// A held message is logged once, after this many failures. A shorter fault needs no operator.
const FAILURES_BEFORE_WARNING: u32 = 5;

/// A message that has failed and will be retried.
#[derive(Clone, Debug)]
pub struct Blocker {
    /// Its id.
    pub id: String,
    /// Its last failure.
    pub failure: Failure,
    /// The start of its body.
    pub preview: Vec<u8>,
    /// The size of its whole body.
    pub size: usize,
    pub(super) fingerprint: u64,
}

impl Blocker {
    /// Returns the name by which an operator skips exactly this message. It is salted, so that it does not reveal the body.
    #[must_use]
    pub fn token(&self) -> String {
        static SALT: LazyLock<RandomState> = LazyLock::new(RandomState::new);

        format!("{:016x}", SALT.hash_one(self.fingerprint))
    }
}

/// The held messages of one binding. Clones share state.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldMessages(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// In the order of their first failures.
    blockers: BTreeMap<u64, Blocker>,
    next_key: u64,
}

/// A message's entry in [`HeldMessages`]. Its job owns it, so the entry goes however the message leaves the binding.
pub(super) struct Hold {
    messages: HeldMessages,
    key: u64,
    failures: u32,
}

impl HeldMessages {
    pub(super) fn new_hold(&self) -> Hold {
        let mut inner = self.0.lock();
        inner.next_key += 1;

        Hold { messages: self.clone(), key: inner.next_key, failures: 0 }
    }

    /// Returns the oldest message that is wanted.
    pub(super) fn find(&self, is_wanted: impl Fn(&Blocker) -> bool) -> Option<Blocker> {
        self.0.lock().blockers.values().find(|blocker| is_wanted(blocker)).cloned()
    }

    /// Removes the oldest message that has this fingerprint.
    pub(super) fn remove(&self, fingerprint: u64) {
        let mut inner = self.0.lock();
        let key = inner.blockers.iter().find(|(_, blocker)| blocker.fingerprint == fingerprint).map(|(key, _)| *key);
        if let Some(key) = key {
            inner.blockers.remove(&key);
        }
    }

    /// Removes up to `count` messages, starting with the one that [`reason`](Self::reason) names.
    pub(super) fn take_oldest(&self, count: usize) -> Vec<Blocker> {
        let mut inner = self.0.lock();
        std::iter::from_fn(|| inner.blockers.pop_first()).take(count).map(|(_, blocker)| blocker).collect()
    }

    /// Names the oldest message and its error. It adds the target's `latest_error` if that is another one.
    pub(super) fn reason(&self, latest_error: Option<&str>) -> Option<String> {
        let inner = self.0.lock();
        let Blocker { id, failure, .. } = inner.blockers.values().next()?;

        let reason = match inner.blockers.len() - 1 {
            0 => format!("{HELD_MESSAGE} (id {id}): {failure}"),
            others => format!("{HELD_MESSAGE} (id {id}) and {others} more: {failure}"),
        };
        match latest_error {
            Some(latest) if !reason.contains(latest) => Some(format!("{reason}; the latest error: {latest}")),
            _ => Some(reason),
        }
    }
}

impl Hold {
    pub(super) fn record(&mut self, binding: &str, blocker: Blocker) {
        self.failures = self.failures.saturating_add(1);
        if self.failures == FAILURES_BEFORE_WARNING {
            tracing::warn!(
                binding,
                id = blocker.id,
                failure = %blocker.failure.one_line(),
                "message keeps failing and is retried without a limit; fix the cause, or run `kubemq bindings skip`"
            );
        }

        self.messages.0.lock().blockers.insert(self.key, blocker);
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.messages.0.lock().blockers.remove(&self.key);
    }
}
