//! The errors with which the broker closes a channel or a connection.

use std::fmt;

use bytes::Bytes;
use kubemq_broker::OperationError;
use kubemq_gateway::Error;
use kubemq_replica::Unavailable;
use kubemq_replica::catalog::CatalogError;

use crate::protocol::FrameError;

/// The max size of a reply text.
const MAX_TEXT_BYTES: usize = 255;

/// A reply code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Code {
    /// The node cannot serve the connection any longer. The client should connect again.
    ConnectionForced = 320,
    /// The client lacks a right.
    AccessRefused = 403,
    /// A queue or an exchange does not exist.
    NotFound = 404,
    /// A queue is exclusive to another connection.
    ResourceLocked = 405,
    /// The request contradicts a declaration or exceeds a limit.
    PreconditionFailed = 406,
    /// A frame is malformed.
    FrameError = 501,
    /// A field has an invalid value.
    SyntaxError = 502,
    /// The method is not valid at this point.
    CommandInvalid = 503,
    /// The channel is not open, or is open already.
    ChannelError = 504,
    /// Content came without its method, or a method in place of content.
    UnexpectedFrame = 505,
    /// The broker forbids the request.
    NotAllowed = 530,
    /// The broker does not support the request.
    NotImplemented = 540,
    /// The broker has failed.
    InternalError = 541,
}

impl Code {
    /// Returns the exception with this code and a reason.
    pub(crate) fn because(self, reason: impl fmt::Display) -> Exception {
        Exception { code: self, reason: reason.to_string(), method: (0, 0) }
    }

    /// Returns whether it ends the whole connection, and not just one channel.
    pub(crate) fn closes_connection(self) -> bool {
        !matches!(self, Self::AccessRefused | Self::NotFound | Self::ResourceLocked | Self::PreconditionFailed)
    }

    fn name(self) -> &'static str {
        match self {
            Self::ConnectionForced => "CONNECTION_FORCED",
            Self::AccessRefused => "ACCESS_REFUSED",
            Self::NotFound => "NOT_FOUND",
            Self::ResourceLocked => "RESOURCE_LOCKED",
            Self::PreconditionFailed => "PRECONDITION_FAILED",
            Self::FrameError => "FRAME_ERROR",
            Self::SyntaxError => "SYNTAX_ERROR",
            Self::CommandInvalid => "COMMAND_INVALID",
            Self::ChannelError => "CHANNEL_ERROR",
            Self::UnexpectedFrame => "UNEXPECTED_FRAME",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::NotImplemented => "NOT_IMPLEMENTED",
            Self::InternalError => "INTERNAL_ERROR",
        }
    }
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} - {reason}", code.name())]
pub struct Exception {
    /// The reply code.
    pub code: Code,
    /// The cause, for people.
    pub reason: String,
    /// The class and the number of the method that failed, or zeros.
    pub(crate) method: (u16, u16),
}

impl Exception {
    /// Names the method that has failed.
    pub(crate) fn in_method(self, method: (u16, u16)) -> Self {
        Self { method, ..self }
    }

    /// Returns the text of the `close` method.
    pub(crate) fn reply_text(&self) -> Bytes {
        let mut text = self.to_string();
        text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
        text.into()
    }
}

impl From<Error> for Exception {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::AccessDenied | Error::MissingRight(..) | Error::ViewOnly | Error::NotAdmin => Code::AccessRefused,
            Error::Unavailable(Unavailable::Unreadable(_)) => Code::InternalError,
            Error::CredentialsExpired
            | Error::Unconfirmed
            | Error::Interrupted
            | Error::ShuttingDown
            | Error::Unavailable(_) => Code::ConnectionForced,
            _ => Code::PreconditionFailed,
        };

        code.because(error)
    }
}

impl From<Unavailable> for Exception {
    fn from(error: Unavailable) -> Self {
        Error::from(error).into()
    }
}

impl From<OperationError> for Exception {
    fn from(error: OperationError) -> Self {
        Error::from(error).into()
    }
}

impl From<CatalogError> for Exception {
    fn from(error: CatalogError) -> Self {
        match error {
            CatalogError::Rejected(error) => error.into(),
            CatalogError::Unavailable(error) => error.into(),
        }
    }
}

impl From<FrameError> for Exception {
    fn from(error: FrameError) -> Self {
        let codes = [Code::SyntaxError, Code::CommandInvalid, Code::UnexpectedFrame, Code::InternalError];
        let code = codes.into_iter().find(|code| *code as u16 == error.code());

        code.unwrap_or(Code::FrameError).because(error).in_method(error.method_id())
    }
}

/// Returns a client's name or key as text, for an error.
pub(crate) fn shown(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}
