//! Detects a client that has stopped confirming events: it responds to no ping, or its HTTP/2 window is full.

/// After this many consecutive checks without a confirmation, a client counts as silent for the first time. That takes
/// about 2.5 seconds. It stays subscribed, so if it recovers, it also receives the events that went to other members.
pub const MAX_SILENT_CHECKS: u64 = 5;

/// How long a client has confirmed none of its outstanding events.
pub(super) struct Silence {
    confirmed: u64,
    checks: u64,
    max_checks: u64,
}

impl Default for Silence {
    fn default() -> Self {
        Self { confirmed: 0, checks: 0, max_checks: MAX_SILENT_CHECKS }
    }
}

impl Silence {
    /// Records a check at which the client had confirmed `confirmed` of the `taken` events.
    pub(super) fn record_check(&mut self, confirmed: u64, taken: u64) {
        if confirmed <= self.confirmed && confirmed < taken {
            self.checks += 1;
            return;
        }

        // The client was only slow. With a fixed limit, an event that takes longer would be redelivered forever.
        if self.is_over_limit() {
            self.max_checks = self.max_checks.saturating_mul(2);
        }

        self.confirmed = confirmed;
        self.checks = 0;
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.checks >= self.max_checks
    }
}
