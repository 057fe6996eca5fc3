//! Translates the headers and the method of a call into what admission takes. gRPC, REST and the
//! management port carry credentials in the same way.

use std::time::Duration;

use axum::http::{HeaderMap, header};
use kubemq_access::{CallClass, ConnectionInfo, Credentials, IncomingCall, Security};

/// The header in which early SDKs send the token.
const LEGACY_TOKEN_HEADER: &str = "x-kubemq-server-token";

/// Returns the credentials in the headers of a request, or in its gRPC metadata.
#[must_use]
pub fn credentials(headers: &HeaderMap) -> Credentials<'_> {
    match headers.get(header::AUTHORIZATION).or_else(|| headers.get(LEGACY_TOKEN_HEADER)) {
        Some(value) => value.to_str().map_or(Credentials::Malformed, Credentials::parse),
        None => Credentials::None,
    }
}

/// A call of which only the headers have been read.
pub(crate) struct CallHead<'a> {
    /// The gRPC name of the API method, whatever the transport. `None` for calls outside the API.
    pub method: Option<&'a str>,
    pub headers: &'a HeaderMap,
    /// Whether the call needs no authentication.
    pub(crate) is_public: bool,
}

impl<'a> CallHead<'a> {
    /// Returns the call in the form that admission takes.
    pub(crate) fn incoming(&self, security: &Security, peer: &'a ConnectionInfo) -> IncomingCall<'a> {
        // Nothing would check the credentials otherwise, so a call does not spend time on finding them.
        let needs_credentials = !self.is_public && security.requires_login();

        IncomingCall {
            credentials: if needs_credentials { credentials(self.headers) } else { Credentials::None },
            peer,
            class: self.class(),
            is_public: self.is_public,
            timeout: timeout(self.headers),
        }
    }

    pub(crate) fn class(&self) -> CallClass {
        match self.method {
            Some(
                "SendQueueMessage" | "SendQueueMessagesBatch" | "QueuesUpstream" | "SendEvent" | "SendEventsStream",
            ) => CallClass::Sending,
            Some("QueuesDownstream") => CallClass::Settling,
            Some("ExtendLease" | "AckLease" | "NackLease") => CallClass::Receipt,
            Some("SendRequest") => CallClass::Request,
            Some("SubscribeToRequests") => CallClass::Responder,
            Some("SendResponse") => CallClass::Response,
            // The command line finds the management port with it.
            Some("Ping") => CallClass::Ping,
            _ => CallClass::Ordinary,
        }
    }
}

/// Parses the `grpc-timeout` header. An invalid value means no timeout.
fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = value.split_at_checked(value.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn grpc_timeout_header_is_parsed() {
        let rows = [
            ("5S", Some(Duration::from_secs(5))),
            ("2H", Some(Duration::from_secs(7200))),
            ("3M", Some(Duration::from_secs(180))),
            ("100m", Some(Duration::from_millis(100))),
            ("99999999n", Some(Duration::from_nanos(99_999_999))),
            ("7u", Some(Duration::from_micros(7))),
            ("123456789S", None),
            ("S", None),
            ("", None),
            ("-1S", None),
            ("5s", None),
            ("5", None),
        ];
        for (value, expected) in rows {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", HeaderValue::from_str(value).unwrap());
            assert_eq!(timeout(&headers), expected, "{value}");
        }
        assert_eq!(timeout(&HeaderMap::new()), None);
    }
}
