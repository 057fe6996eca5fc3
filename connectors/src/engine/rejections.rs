//! Counts the different messages that a target has rejected since it last accepted one.
//!
//! A long run of them suggests that the set-up is at fault, whatever the driver made of each response.

use std::collections::VecDeque;

use crate::Failure;

/// A binding is failing once its target has rejected this many different messages in a row.
pub const REJECTIONS_OF_A_FAULT: u64 = 10;
/// How many rejected messages are recognized when they are retried.
const MAX_REMEMBERED: usize = super::MAX_PENDING_MESSAGES;

/// A message that the target rejected.
pub(super) struct Rejection<'a> {
    /// `None` for a message that gets only one attempt.
    pub(super) fingerprint: Option<u64>,
    /// Whether it will not be retried.
    pub(super) is_final: bool,
    /// Whether the message is already known to be at fault, so that this says nothing about the set-up.
    pub(super) is_expected: bool,
    pub(super) failure: &'a Failure,
}

#[derive(Debug, Default)]
pub(super) struct Rejections {
    pub(super) count: u64,
    /// The fingerprints of the counted messages that will be retried.
    retried: VecDeque<u64>,
    last_error: String,
    /// Whether a pause has interrupted a long run of rejections.
    was_failing: bool,
}

impl Rejections {
    pub(super) fn record(&mut self, rejection: &Rejection<'_>) {
        match self.retried.iter().position(|other| Some(*other) == rejection.fingerprint) {
            Some(index) => drop(self.retried.remove(index)),
            None if rejection.is_expected => {}
            None => self.count += 1,
        }
        if let Some(fingerprint) = rejection.fingerprint.filter(|_| !rejection.is_final) {
            self.retried.truncate(MAX_REMEMBERED - 1);
            self.retried.push_front(fingerprint);
        }
        self.last_error = rejection.failure.to_string();
    }

    /// Restarts the count that operators see. Only an accepted message shows that they have fixed the cause.
    pub(super) fn record_pause(&mut self) {
        let was_failing = self.was_failing || self.count >= REJECTIONS_OF_A_FAULT;
        *self = Self { was_failing, ..Self::default() };
    }

    /// Returns whether a rejection of this message would come after [`REJECTIONS_OF_A_FAULT`] others.
    pub(super) fn is_doubtful(&self, fingerprint: u64) -> bool {
        self.was_failing || self.count >= REJECTIONS_OF_A_FAULT + u64::from(self.retried.contains(&fingerprint))
    }

    /// Returns why the binding is failing, if it is.
    pub(super) fn reason(&self) -> Option<String> {
        (self.count >= REJECTIONS_OF_A_FAULT).then(|| {
            format!(
                "the target rejected the last {} messages and accepted none, so check its set-up and the senders: {}",
                self.count, self.last_error
            )
        })
    }
}
