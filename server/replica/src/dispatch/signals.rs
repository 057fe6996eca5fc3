//! The signals of peeks and fetches that wait for a channel to change.
//!
//! A caller that stops waiting just drops its signal. Dropped signals are removed in bulk, so that adding one takes
//! constant time on average, and their memory stays in proportion to the most callers that waited at once.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use kubemq_runtime::sync::Notify;

/// How many names may be added to an empty [`SignalsByName`] before its first cleanup.
const MIN_CLEANUP_INTERVAL: usize = 64;

/// The signals that wait on one channel. Each is notified once.
#[derive(Default)]
pub(super) struct Signals(Vec<Weak<Notify>>);

impl Signals {
    pub(super) fn add(&mut self, signal: &Arc<Notify>) {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|signal| signal.strong_count() > 0);
            // Leave as much space as is used, so that the next cleanup is far away.
            self.0.reserve(self.0.len());
        }
        self.0.push(Arc::downgrade(signal));
    }

    /// Notifies and removes every signal.
    #[inline]
    pub(super) fn notify(&mut self) {
        for signal in self.0.drain(..).filter_map(|signal| signal.upgrade()) {
            signal.notify_one();
        }
    }

    /// Returns whether a caller still waits.
    pub(super) fn has_waiter(&self) -> bool {
        self.0.iter().rev().any(|signal| signal.strong_count() > 0)
    }

    /// Returns whether there are no signals, not even dropped ones.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The signals that wait on channels that do not exist yet, and may never exist.
#[derive(Default)]
pub(super) struct SignalsByName {
    by_name: BTreeMap<Box<str>, Signals>,
    /// The number of names that the last cleanup kept.
    kept: usize,
}

impl SignalsByName {
    pub(super) fn add(&mut self, name: &str, signal: &Arc<Notify>) {
        if self.by_name.len() >= 2 * self.kept + MIN_CLEANUP_INTERVAL {
            self.by_name.retain(|_, signals| signals.has_waiter());
            self.kept = self.by_name.len();
        }
        self.by_name.entry(name.into()).or_default().add(signal);
    }

    /// Notifies and removes the signals that wait on `name`.
    #[inline]
    pub(super) fn notify(&mut self, name: &str) {
        if let Some(mut signals) = self.by_name.remove(name) {
            signals.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn is_notified(signal: &Notify) -> bool {
        signal.notified().now_or_never().is_some()
    }

    #[test]
    fn dropped_signals_do_not_pile_up() {
        let mut signals = Signals::default();
        let waiting = Arc::default();
        signals.add(&waiting);
        for _ in 0..10_000 {
            signals.add(&Arc::default());
        }
        assert!(signals.0.len() <= 8, "{} signals", signals.0.len());
        assert!(signals.has_waiter() && !is_notified(&waiting));
        signals.notify();
        assert!(is_notified(&waiting) && signals.is_empty());
    }

    #[test]
    fn names_without_a_waiter_do_not_pile_up() {
        let mut signals = SignalsByName::default();
        let waiting = Arc::default();
        signals.add("wanted", &waiting);
        for number in 0..10_000 {
            signals.add(&number.to_string(), &Arc::default());
        }
        assert!(signals.by_name.len() <= 2 + MIN_CLEANUP_INTERVAL, "{} names", signals.by_name.len());
        signals.notify("other");
        assert!(!is_notified(&waiting));
        signals.notify("wanted");
        assert!(is_notified(&waiting));
    }
}
