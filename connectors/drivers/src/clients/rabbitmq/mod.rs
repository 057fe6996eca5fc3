//! Connections to RabbitMQ.

pub(crate) mod properties;
pub(crate) mod publisher;
mod repair;
mod transport;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::{Failure, Field, Settings};
use lapin::protocol::{AMQPErrorKind, AMQPSoftError};
use lapin::types::ShortString;
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{AsyncTcpStream, Channel, Connection, ConnectionProperties, ErrorKind};
use parking_lot::Mutex;
use tokio_util::compat::TokioAsyncReadCompatExt as _;

use self::transport::RepairedStream;
use crate::chosen_by::ChosenBy;
use crate::messaging::{DISCONNECT_TIMEOUT, stream, tls};

/// The connection and authentication setting. Use it together with [`tls::FIELDS`].
pub(crate) const URL: Field =
    Field::text("url", "the server URL, with user name, password and virtual host; use amqps:// for TLS")
        .required()
        .secret()
        .example("amqp://guest:guest@localhost:5672/");

/// Detects a server that disappeared without closing the connection.
const HEARTBEAT_SECONDS: u16 = 20;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Parses the `url` setting.
pub(crate) fn url(settings: &Settings) -> Result<AMQPUri, Failure> {
    let url: Result<AMQPUri, _> = settings.values.text("url").parse();
    let mut url = url.map_err(|_| {
        Failure::permanent(
            "`url` is invalid: use amqp://USER:PASSWORD@HOST:5672/VHOST, and write a `/` in names as %2f",
        )
    })?;
    if url.vhost.is_empty() {
        url.vhost = "/".into();
    }
    url.query.heartbeat.get_or_insert(HEARTBEAT_SECONDS);
    Ok(url)
}

/// Connects, and returns once the server has accepted the connection.
pub(crate) async fn connect(settings: &Settings) -> Result<Connection, Failure> {
    let url = url(settings)?;
    let tls = match url.scheme {
        AMQPScheme::AMQP => {
            tls::reject_certificates(&settings.values, "start `url` with amqps://")?;
            None
        }
        AMQPScheme::AMQPS => Some(Arc::new(tls::config(&settings.values)?)),
    };
    let host = url.authority.host.trim_matches(['[', ']']);
    let stream = stream::connect(host, url.authority.port, tls.as_ref()).await?;

    // The library would ask for a second stream only to recover a connection, which is not enabled.
    let stream = Arc::new(Mutex::new(Some(RepairedStream::new(stream.compat()))));
    let name = format!("kubemq/{}", settings.binding);
    let connecting = Connection::connector(
        url,
        transport::runtime(),
        async move |_: AMQPUri, _| {
            let stream = stream.lock().take().ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected))?;
            Ok(AsyncTcpStream::Plain(stream))
        },
        ConnectionProperties::default().with_connection_name(name.into()),
    );
    match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        // Credentials or certificates can be fixed on either side.
        Ok(connected) => {
            connected.map_err(|error| Failure::unavailable(format_args!("cannot connect to RabbitMQ: {error}")))
        }
        Err(_) => Err(Failure::unavailable("cannot connect to RabbitMQ: timed out")),
    }
}

/// Closes a connection. A consumer's channel is closed first, which waits for its acknowledgements.
pub(crate) async fn disconnect(connection: &Connection, channel: Option<&Channel>) {
    let closing = async {
        if let Some(channel) = channel {
            channel.close(200, "OK".into()).await?;
        }
        connection.close(200, "OK".into()).await
    };
    if !matches!(tokio::time::timeout(DISCONNECT_TIMEOUT, closing).await, Ok(Ok(()))) {
        tracing::debug!("RabbitMQ connection was already closed at disconnect");
    }
}

/// Classifies an error. The server closes only the channel (a soft error) if a request refers to something that is
/// missing or not allowed. An error of the connection is not the fault of a message.
pub(crate) fn classify(error: &lapin::Error, chosen_by: ChosenBy) -> Failure {
    let ErrorKind::ProtocolError(amqp_error) = error.kind() else { return Failure::unavailable(error) };
    let text = amqp_error.get_message();
    match amqp_error.kind() {
        AMQPErrorKind::Soft(AMQPSoftError::CONTENTTOOLARGE) => Failure::permanent(text),
        AMQPErrorKind::Soft(AMQPSoftError::PRECONDITIONFAILED) => Failure::retryable(text),
        AMQPErrorKind::Soft(_) => chosen_by.failure(text),
        AMQPErrorKind::Hard(_) => Failure::unavailable(amqp_error),
    }
}

/// Converts to an AMQP short string (at most 255 bytes), the type of most names.
pub(crate) fn short_string(what: &str, text: &str) -> Result<ShortString, Failure> {
    // The library would close the connection over it, which looks like an outage.
    if text.contains('\0') {
        return Err(Failure::permanent(format_args!("{what} contains a null character")));
    }
    ShortString::try_new(text).map_err(|_| Failure::permanent(format_args!("{what} is longer than 255 bytes")))
}

#[cfg(test)]
mod tests {
    use lapin::protocol::AMQPError;

    use super::*;
    use kubemq_connectors::FailureClass::{Permanent, Retryable, Unavailable};

    #[test]
    fn errors_are_classified() {
        let table = [
            ("content too large", 311, Permanent, Permanent),
            ("precondition failed", 406, Retryable, Retryable),
            ("access refused", 403, Retryable, Unavailable),
            ("not found", 404, Retryable, Unavailable),
            ("resource locked", 405, Retryable, Unavailable),
            ("connection forced", 320, Unavailable, Unavailable),
            ("resource error", 506, Unavailable, Unavailable),
            ("internal error", 541, Unavailable, Unavailable),
        ];
        for (text, code, by_message, by_binding) in table {
            let error = || lapin::Error::from(ErrorKind::ProtocolError(AMQPError::from_id(code, text.into()).unwrap()));
            assert_eq!(classify(&error(), ChosenBy::Message).class(), by_message, "{text}");
            assert_eq!(classify(&error(), ChosenBy::Binding).class(), by_binding, "{text}");
        }
        assert_eq!(classify(&ErrorKind::MissingHeartbeatError.into(), ChosenBy::Message).class(), Unavailable);
    }
}
