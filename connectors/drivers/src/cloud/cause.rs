//! Decides what is at fault for an error of a cloud service. Each provider maps its codes to a [`Cause`], and the
//! [`Scope`] of the call says which of the names in it came from the message.

use kubemq_connectors::{Failure, Values};
use reqwest::StatusCode;

use crate::chosen_by::ChosenBy;

/// What names the destination of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Binding,
    /// The binding names the parent, such as a log group, and the message names something within it.
    Within,
    Message,
    /// The call only checks that the service accepts the login. It needs no permission and no destination.
    Probe,
}

impl Scope {
    /// See [`ChosenBy::of`].
    pub(crate) fn of(values: &Values, fields: &[&str]) -> Self {
        match ChosenBy::of(values, fields) {
            ChosenBy::Binding => Self::Binding,
            ChosenBy::Message => Self::Message,
        }
    }
}

/// What an error code means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The content of the request can never be accepted.
    Invalid,
    /// The item that the request creates already exists.
    Duplicate,
    /// The request does not fit the present state of the item that it names.
    Conflict,
    /// Another client has locked the item, or is writing it.
    Locked,
    /// A parameter is invalid, and the code does not say which.
    Parameter,
    /// The destination does not exist, or its name is invalid.
    Missing,
    /// The same for its parent, such as the bucket of an object.
    MissingParent,
    /// The identity lacks a permission.
    Denied,
    /// The credentials or the signature are not accepted.
    Login,
    /// A setting of the account or the destination keeps every message out. It holds what to correct.
    Setting(&'static str),
    /// The service is throttling, full or down.
    Busy,
    /// The code is not known, so only the status says anything.
    Unknown(StatusCode),
}

impl Cause {
    /// Returns the cause that a table has for a code.
    pub(crate) fn find(table: &[(Self, &[&str])], code: &str) -> Option<Self> {
        table.iter().find(|(_, codes)| codes.contains(&code)).map(|(cause, _)| *cause)
    }

    /// Returns the first cause with a phrase, in lower case, that occurs in a service's message. This is only for codes
    /// that a provider uses for several causes.
    pub(crate) fn find_phrase(table: &[(Self, &[&str])], message: &str) -> Option<Self> {
        let message = message.to_ascii_lowercase();
        let is_match = |phrases: &[&str]| phrases.iter().any(|phrase| message.contains(phrase));
        table.iter().find(|(_, phrases)| is_match(phrases)).map(|(cause, _)| *cause)
    }

    pub(crate) fn failure(self, scope: Scope, text: String) -> Failure {
        const GRANT: &str = "grant the binding's identity this permission";
        match (self, scope) {
            (Self::Login, _) => Failure::setup(text).with_advice("check the credentials and this machine's clock"),
            (Self::Setting(advice), _) => Failure::setup(text).with_advice(advice),
            (Self::Busy | Self::Locked, _) => Failure::unavailable(text),
            (Self::Unknown(status), _) if scope != Scope::Probe || !is_about_the_request(status) => {
                unknown_error(status, text)
            }
            // The service has checked the login by now, so the probe passes.
            (_, Scope::Probe) | (Self::Conflict | Self::Duplicate, _) => Failure::retryable(text),
            (Self::Invalid, _) | (Self::Parameter, Scope::Message) => Failure::permanent(text),
            (Self::Parameter | Self::Unknown(_), _) => Failure::ambiguous(text),
            (Self::Missing, Scope::Binding) | (Self::MissingParent, Scope::Binding | Scope::Within) => {
                Failure::setup(text).with_advice("create the destination, or correct its name in the binding")
            }
            (Self::Missing | Self::MissingParent, _) => Failure::retryable(text),
            (Self::Denied, Scope::Binding) => Failure::setup(text).with_advice(GRANT),
            // The identity may lack the permission for this destination, or for all of them.
            (Self::Denied, _) => Failure::ambiguous(text).with_advice(GRANT),
        }
    }
}

fn is_about_the_request(status: StatusCode) -> bool {
    status == StatusCode::NOT_IMPLEMENTED
        || status.is_client_error() && !matches!(status.as_u16(), 401 | 407 | 408 | 429)
}

/// Classifies an error that has no known code by its status. Only a request that is too large is blamed.
pub(crate) fn unknown_error(status: StatusCode, text: String) -> Failure {
    match status.as_u16() {
        413 => Failure::permanent(text),
        300..=399 => Failure::setup(text).with_advice("check the endpoint and the region"),
        401 | 407 => Failure::setup(text).with_advice("check the credentials"),
        500 => Failure::ambiguous(text),
        408 | 429 | 502.. => Failure::unavailable(text),
        _ => Failure::ambiguous(text),
    }
}

#[cfg(test)]
mod tests {
    use kubemq_connectors::Fault::{Availability, Message, Setup, Unknown};

    use super::*;

    #[test]
    fn a_message_is_blamed_only_for_what_it_chose() {
        for (cause, expected, passes_probe) in [
            (Cause::Invalid, [Message; 3], true),
            (Cause::Duplicate, [Message; 3], true),
            (Cause::Conflict, [Message; 3], true),
            (Cause::Parameter, [Unknown, Unknown, Message], true),
            (Cause::Missing, [Setup, Message, Message], true),
            (Cause::MissingParent, [Setup, Setup, Message], true),
            (Cause::Denied, [Setup, Unknown, Unknown], true),
            (Cause::Login, [Setup; 3], false),
            (Cause::Setting(""), [Setup; 3], false),
            (Cause::Locked, [Availability; 3], false),
            (Cause::Busy, [Availability; 3], false),
            (Cause::Unknown(StatusCode::BAD_REQUEST), [Unknown; 3], true),
            (Cause::Unknown(StatusCode::UNAUTHORIZED), [Setup; 3], false),
            (Cause::Unknown(StatusCode::INTERNAL_SERVER_ERROR), [Unknown; 3], false),
        ] {
            let failure = |scope| cause.failure(scope, String::new());
            let faults = [Scope::Binding, Scope::Within, Scope::Message].map(|scope| failure(scope).fault());
            assert_eq!(faults, expected, "{cause:?}");
            assert_eq!(crate::cloud::probed::<()>(Err(failure(Scope::Probe))).is_ok(), passes_probe, "{cause:?}");
        }
    }
}
