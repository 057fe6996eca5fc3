//! Failures of external systems, in the three classes that determine what happens next.

use std::fmt;
use std::time::Duration;

use kubemq_proto::strings::Rejection;

/// Whether a retry can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureClass {
    /// The request or the configuration is invalid and can never succeed. It is not retried.
    Permanent,
    /// The system was reached and rejected this request. A retry may succeed.
    Retryable,
    /// The system is unavailable, and a retry should succeed once it recovers. The request may have been executed
    /// anyway. The failure does not count against the message's retry limit.
    Unavailable,
}

/// A failed request, connection or configuration. Its message is shown to the sender of the request, so it must not
/// contain passwords.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    class: FailureClass,
    text: String,
    is_timeout: bool,
    is_ambiguous: bool,
    is_denied: bool,
    retry_after: Option<Duration>,
}

impl Failure {
    /// A failure of the given class.
    pub fn new(class: FailureClass, text: impl fmt::Display) -> Self {
        Self {
            class,
            text: text.to_string(),
            is_timeout: false,
            is_ambiguous: false,
            is_denied: false,
            retry_after: None,
        }
    }

    /// A permanent failure: the request or the configuration can never succeed.
    pub fn permanent(text: impl fmt::Display) -> Self {
        Self::new(FailureClass::Permanent, text)
    }

    /// A retryable failure: the external system rejected this request.
    pub fn retryable(text: impl fmt::Display) -> Self {
        Self::new(FailureClass::Retryable, text)
    }

    /// A command or query that got no response in time. It can be retried.
    pub fn timed_out(text: impl fmt::Display) -> Self {
        Self { is_timeout: true, ..Self::retryable(text) }
    }

    /// A broker did not let the binding use a channel. It can be retried, because the policy may change.
    pub fn denied(text: impl fmt::Display) -> Self {
        Self { is_denied: true, ..Self::retryable(text) }
    }

    /// A retryable failure that another process reported as text.
    pub(crate) fn reported(text: &str) -> Self {
        Self::retryable(text).detect_timeout()
    }

    /// Marks this failure as a timeout if its text, which came from another process, has KubeMQ's error string for one.
    #[must_use]
    pub fn detect_timeout(self) -> Self {
        Self { is_timeout: self.text.contains(&Rejection::RequestTimedOut.to_string()), ..self }
    }

    /// The external system did not respond, or cannot serve requests now.
    pub fn unavailable(text: impl fmt::Display) -> Self {
        Self::new(FailureClass::Unavailable, text)
    }

    /// A failure that either an outage or this request can cause, such as status 500 or a statement that timed out. It
    /// counts as an outage unless the target accepts other requests in the meantime.
    pub fn ambiguous(text: impl fmt::Display) -> Self {
        Self { is_ambiguous: true, ..Self::unavailable(text) }
    }

    /// Sets how long an unavailable system asked not to be called.
    #[must_use]
    pub fn with_retry_after(self, delay: Duration) -> Self {
        Self { retry_after: Some(delay), is_ambiguous: false, ..self }
    }

    /// Prefixes the message with what was being done.
    #[must_use]
    pub fn with_context(self, context: impl fmt::Display) -> Self {
        Self { text: format!("{context}: {}", self.text), ..self }
    }

    /// Replaces the message and keeps the class.
    #[must_use]
    pub fn with_message(self, text: String) -> Self {
        Self { text, ..self }
    }

    /// Sets whether a timeout is among the causes of this failure.
    pub(crate) fn with_timeout(self, is_timeout: bool) -> Self {
        Self { is_timeout, ..self }
    }

    /// Returns the message without line breaks, for a log.
    #[must_use]
    pub fn one_line(&self) -> String {
        self.text.replace(['\r', '\n'], " ")
    }

    /// Returns whether a command or query got no response in time.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        self.is_timeout
    }

    /// Returns whether the request may be at fault although the class is [`FailureClass::Unavailable`].
    #[must_use]
    pub fn is_ambiguous(&self) -> bool {
        self.is_ambiguous
    }

    /// Returns whether a broker did not let the binding use a channel.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        self.is_denied
    }

    /// Returns how long the system asked not to be called.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    /// Returns the class, which says whether a retry can help.
    #[must_use]
    pub fn class(&self) -> FailureClass {
        self.class
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

impl std::error::Error for Failure {}
