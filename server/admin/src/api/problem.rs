//! Error responses as `application/problem+json`, and the status of each error of the node.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use kubemq_api::FieldError;
use kubemq_api_codec::fields::BodyError;
use kubemq_broker::OperationError;
use kubemq_formats::document::UnreadableDocument;
use kubemq_gateway::Error;
use kubemq_management::ManagementError;
use kubemq_port_amqp::{Code, Exception};
use kubemq_replica::Unavailable;
use kubemq_replica::catalog::CatalogError;

use super::extract::Json;
use crate::access::{ADMIN_ADVICE, Denied, VIEW_ONLY_ADVICE};

/// What makes a channel name valid.
const NAME_RULES: &str = "a name has no white space, `*`, `>` or `..`, does not begin or end with a dot, and is at most \
    256 bytes long";

/// Why a request failed.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    detail: String,
    errors: Vec<FieldError>,
}

impl Problem {
    pub(crate) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self { status, detail: detail.into(), errors: Vec::new() }
    }

    /// A field has an invalid value. `pointer` is a JSON pointer into the body, or the name of a parameter.
    pub(super) fn invalid(pointer: impl Into<String>, detail: impl Into<String>) -> Self {
        let error = FieldError { pointer: pointer.into(), detail: detail.into() };
        let detail = match error.pointer.trim_start_matches('/') {
            "" => error.detail.clone(),
            field => format!("`{field}`: {}", error.detail),
        };
        Self { status: StatusCode::UNPROCESSABLE_ENTITY, detail, errors: vec![error] }
    }

    /// Several fields have invalid values, each given as for [`Self::invalid`].
    pub(super) fn all_invalid(fields: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut errors: Vec<_> = fields.into_iter().map(|(pointer, detail)| FieldError { pointer, detail }).collect();
        if errors.len() == 1 {
            let FieldError { pointer, detail } = errors.remove(0);
            return Self::invalid(pointer, detail);
        }
        Self {
            status: StatusCode::UNPROCESSABLE_ENTITY,
            detail: format!("{} fields are invalid", errors.len()),
            errors,
        }
    }

    /// Returns the problem of an invalid field as that of the larger document in which its own is at `pointer`.
    pub(super) fn within(self, pointer: &str) -> Self {
        match self.errors.first() {
            Some(field) => Self::invalid(format!("{pointer}{}", field.pointer), field.detail.clone()),
            None => self,
        }
    }

    /// Returns the invalid fields, unless the request is not to blame. A conflict is an error of the whole body.
    pub(super) fn into_fields(self) -> Result<Vec<FieldError>, Self> {
        if self.status == StatusCode::CONFLICT {
            return Ok(vec![FieldError { pointer: String::new(), detail: self.detail }]);
        }
        if self.errors.is_empty() { Err(self) } else { Ok(self.errors) }
    }

    pub(super) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    pub(super) fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, detail)
    }

    /// Nothing was done, and a later attempt may succeed.
    pub(super) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }

    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Self { status, detail, errors } = self;
        let title = status.canonical_reason().unwrap_or_default().to_owned();
        let kind = format!("urn:kubemq:problem:{}", title.to_ascii_lowercase().replace(' ', "-"));
        let body = kubemq_api::Problem { kind, title, status: status.as_u16(), detail, errors };
        let mut response = (status, Json(body)).into_response();
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

impl From<Denied> for Problem {
    fn from(denied: Denied) -> Self {
        Self::new(denied.status, denied.message)
    }
}

impl From<Unavailable> for Problem {
    fn from(error: Unavailable) -> Self {
        match error {
            Unavailable::NotLeader => Self::unavailable(
                "there is no leader, so nothing was done: a majority of the nodes must be up and able to reach each other",
            ),
            Unavailable::DiskStalled
            | Unavailable::CatchingUp
            | Unavailable::OutOfService(_)
            | Unavailable::ShuttingDown => Self::unavailable(format!("{error}: use another node")),
            Unavailable::Unknown => Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()),
            Unavailable::TooLarge => Self::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
            Unavailable::OffsetReset
            | Unavailable::Offloaded(_)
            | Unavailable::ReplacementTimedOut
            | Unavailable::Undelivered => Self::unavailable(error.to_string()),
            Unavailable::Document(error) => error.into(),
            Unavailable::Unreadable(_) => Self::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        }
    }
}

impl From<UnreadableDocument> for Problem {
    fn from(error: UnreadableDocument) -> Self {
        Self::conflict(format!("{error}; the overview has the remedy"))
    }
}

impl From<CatalogError> for Problem {
    fn from(error: CatalogError) -> Self {
        match error {
            CatalogError::Unavailable(error) => error.into(),
            CatalogError::Rejected(OperationError::Conflict) => {
                Self::new(StatusCode::PRECONDITION_FAILED, "it was changed in the meantime; read it again")
            }
            CatalogError::Rejected(_) => Self::conflict(error.to_string()),
        }
    }
}

impl From<Exception> for Problem {
    fn from(error: Exception) -> Self {
        let status = match error.code {
            Code::AccessRefused => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::ConnectionForced => StatusCode::SERVICE_UNAVAILABLE,
            Code::InternalError => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::CONFLICT,
        };

        Self::new(status, error.reason)
    }
}

impl From<ManagementError> for Problem {
    fn from(error: ManagementError) -> Self {
        match error {
            ManagementError::Invalid { field, reason } => Self::invalid(field, reason),
            ManagementError::NotFound(detail) => Self::not_found(detail),
            ManagementError::Conflict(detail) => Self::conflict(detail),
            ManagementError::Busy(detail) => Self::new(StatusCode::TOO_MANY_REQUESTS, detail),
            ManagementError::NeedsLevel(_) => Self::unavailable(error.to_string()),
            ManagementError::Commit(error) => error.into(),
            ManagementError::Session(error) => error.into(),
        }
    }
}

impl From<BodyError> for Problem {
    fn from(error: BodyError) -> Self {
        Self::invalid("/bodyBase64", error.to_string())
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match error {
            Error::Unavailable(error) => error.into(),
            Error::ViewOnly => Self::new(StatusCode::FORBIDDEN, format!("{text}: {VIEW_ONLY_ADVICE}")),
            Error::NotAdmin => Self::new(StatusCode::FORBIDDEN, format!("{text}: {ADMIN_ADVICE}")),
            Error::AccessDenied => {
                let detail = "you have no right on this channel: ask an admin for `read`, `send` or `write`";
                Self::new(StatusCode::FORBIDDEN, detail)
            }
            Error::MissingRight(action, channel) => {
                let channel =
                    channel.map_or_else(|| "a channel of this request".to_owned(), |name| format!("`{name}`"));
                let detail = format!("you lack the right `{}` on {channel}: ask an admin to grant it", action.name());
                Self::new(StatusCode::FORBIDDEN, detail)
            }
            Error::IsMirror | Error::ChannelReplaced | Error::RuleNeedsUpgrade(_) | Error::NeedsUpgrade => {
                Self::new(StatusCode::CONFLICT, text)
            }
            Error::CredentialsExpired => Self::new(StatusCode::UNAUTHORIZED, text),
            Error::Unconfirmed | Error::Interrupted => Self::new(StatusCode::GATEWAY_TIMEOUT, text),
            Error::ShuttingDown => Self::unavailable(text),
            Error::NoSpace
            | Error::IndexFull
            | Error::TooManyChannels
            | Error::QueueFull
            | Error::KeyFull(_)
            | Error::Quota(_)
            | Error::TooManyKeys => Self::new(StatusCode::INSUFFICIENT_STORAGE, text),
            Error::ChannelName
            | Error::Postponement(_)
            | Error::MalformedReceipt
            | Error::ChannelWildcard
            | Error::ChannelWhiteSpace
            | Error::ChannelEndsWithDot
            | Error::QueueName
            | Error::SourceQueue
            | Error::StoredChannel
            | Error::Destination => Self::invalid("name", format!("{text}: {NAME_RULES}")),
            Error::NameTooLong(invalid, _) if *invalid == Error::GroupName => Self::invalid("group", text),
            Error::IsPartition | Error::ReservedQueue | Error::NameTooLong(..) => Self::invalid("name", text),
            Error::GroupName => Self::invalid("group", text),
            Error::EmptyMessage | Error::MessageTooLarge | Error::LargerThanQueue(_) => Self::invalid("/body", text),
            Error::InvalidTag(_) => Self::invalid("/tags", text),
            Error::Expiration => Self::invalid("/policy/expirationSeconds", text),
            Error::Delay => Self::invalid("/policy/delaySeconds", text),
            Error::ReceiveCount => Self::invalid("/policy/maxReceiveCount", text),
            _ => Self::new(StatusCode::UNPROCESSABLE_ENTITY, text),
        }
    }
}
