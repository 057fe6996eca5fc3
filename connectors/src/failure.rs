//! Failures of external systems: what is at fault, and what happens next.
//!
//! | At fault | Constructor | A stored message |
//! |---|---|---|
//! | The message | [`Failure::permanent`], [`Failure::retryable`] | Is given up, at once or at its retry limit |
//! | The set-up | [`Failure::setup`] | Waits |
//! | Availability | [`Failure::unavailable`] | Waits |
//! | Unknown | [`Failure::ambiguous`] | Waits |
//!
//! A target's response blames the message only by a specific code in the driver's table, never by a range of codes.

use std::fmt;
use std::time::Duration;

use kubemq_proto::strings::Rejection;

use crate::secret::known;

/// Whether a retry can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureClass {
    /// The request can never succeed, and is not retried. Of a source or target that is being created: its settings
    /// can never work, whatever the external system does.
    Permanent,
    /// The system was reached and rejected this request. A retry may succeed.
    Retryable,
    /// A retry should succeed once the system recovers or its set-up is corrected. The request may have been executed
    /// anyway. The failure does not count against the message's retry limit.
    Unavailable,
}

/// What is at fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// This message. Others can succeed.
    Message,
    /// The login, its rights, a schema or the destination. An operator has to correct it.
    Setup,
    /// The system is down, overloaded or full.
    Availability,
    /// Any of the others.
    Unknown,
}

/// A failed request, connection or configuration. Its message is shown to the sender of the request, so it must not
/// contain passwords.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    class: FailureClass,
    text: String,
    is_timeout: bool,
    fault: Fault,
    is_denied: bool,
    is_partial: bool,
    is_port_in_use: bool,
    is_deferred: bool,
    retry_after: Option<Duration>,
}

impl Failure {
    /// A failure of the given class.
    pub fn new(class: FailureClass, text: impl fmt::Display) -> Self {
        let fault = if class == FailureClass::Unavailable { Fault::Availability } else { Fault::Message };
        Self {
            class,
            text: known::hide(text.to_string()),
            is_timeout: false,
            fault,
            is_denied: false,
            is_partial: false,
            is_port_in_use: false,
            is_deferred: false,
            retry_after: None,
        }
    }

    /// The request can never succeed, or the settings of a source or target that is being created can never work.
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

    /// A source cannot listen, because another socket has its port.
    pub fn port_in_use(text: impl fmt::Display) -> Self {
        Self { is_port_in_use: true, ..Self::unavailable(text) }
    }

    /// The engine has not made a call, and must not make it for `delay`. This says nothing about the target.
    pub(crate) fn deferred(text: &str, delay: Duration) -> Self {
        Self { is_deferred: true, retry_after: Some(delay), ..Self::unavailable(text) }
    }

    /// The login, its rights, a schema or the destination keep every message out. Messages wait as in an outage, so
    /// the text must say what to correct: see [`with_advice`](Self::with_advice).
    pub fn setup(text: impl fmt::Display) -> Self {
        Self { fault: Fault::Setup, ..Self::unavailable(text) }
    }

    /// A failure that either an outage or this request can cause, such as status 404 or a statement that timed out. It
    /// never counts against the message.
    pub fn ambiguous(text: impl fmt::Display) -> Self {
        Self { fault: Fault::Unknown, ..Self::unavailable(text) }
    }

    /// Marks an outage or a set-up fault that may affect only some messages, such as a locked row.
    #[must_use]
    pub fn partial(self) -> Self {
        Self { is_partial: true, ..self }
    }

    /// Returns whether it was marked as [`partial`](Self::partial).
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// Replaces the class, as a binding's settings may demand, and keeps what is known about the request.
    #[must_use]
    pub fn with_class(self, class: FailureClass) -> Self {
        Self { is_timeout: self.is_timeout, ..Self::new(class, self.text) }
    }

    /// Sets how long an unavailable system asked not to be called.
    #[must_use]
    pub fn with_retry_after(self, delay: Duration) -> Self {
        let fault = if self.is_ambiguous() { Fault::Availability } else { self.fault };
        Self { retry_after: Some(delay), fault, ..self }
    }

    /// Appends what an operator should do.
    #[must_use]
    pub fn with_advice(self, advice: impl fmt::Display) -> Self {
        Self { text: format!("{}; {advice}", self.text.trim_end_matches(['.', ' ', '\n'])), ..self }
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
        self.fault == Fault::Unknown
    }

    /// Returns whether the set-up is at fault.
    #[must_use]
    pub fn is_setup(&self) -> bool {
        self.fault == Fault::Setup
    }

    /// Returns what is at fault.
    #[must_use]
    pub fn fault(&self) -> Fault {
        self.fault
    }

    /// Returns whether a broker did not let the binding use a channel.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        self.is_denied
    }

    pub(crate) fn is_port_in_use(&self) -> bool {
        self.is_port_in_use
    }

    /// Returns the delay of a [`deferred`](Self::deferred) call.
    pub(crate) fn deferral(&self) -> Option<Duration> {
        self.retry_after.filter(|_| self.is_deferred)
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
