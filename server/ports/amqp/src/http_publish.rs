//! The one route of RabbitMQ's HTTP API that the REST port serves: publishing a message, for API gateways.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kubemq_access::port::{JsonCall, JsonResponse};
use kubemq_proto::amqp::{Envelope, Properties, Table};
use serde_json::{Map, Value, json};

use crate::connection::ConnectionSettings;
use crate::exception::{Code, Exception};
use crate::names::DEFAULT_EXCHANGE;
use crate::publishing::Publication;
use crate::service::Amqp;

pub(crate) const PATH: &str = "/api/exchanges/{vhost}/{name}/publish";

/// The client id of a caller without an identity.
const ANONYMOUS: &str = "http";

/// Publishes the message of a call, and responds once it is stored.
pub(crate) async fn respond(amqp: Option<Amqp>, settings: &ConnectionSettings, call: JsonCall) -> JsonResponse {
    let error = match publish(amqp, settings, call).await {
        Ok(is_routed) => return JsonResponse { status: 200, body: json!({"routed": is_routed}).to_string() },
        Err(error) => error,
    };

    let (status, name) = match error.code {
        Code::AccessRefused => (401, "not_authorised"),
        Code::NotFound => (404, "not_found"),
        Code::InternalError => (500, "internal_server_error"),
        Code::ConnectionForced => (503, "service_unavailable"),
        _ => (400, "bad_request"),
    };
    JsonResponse { status, body: json!({"error": name, "reason": error.reason}).to_string() }
}

/// Returns whether the message reached a queue.
async fn publish(amqp: Option<Amqp>, settings: &ConnectionSettings, call: JsonCall) -> Result<bool, Exception> {
    let amqp = amqp.ok_or_else(|| Code::ConnectionForced.because("the node is starting"))?;
    let [host, exchange] = call.parameters.as_slice() else {
        return Err(Code::InternalError.because("the path has no virtual host and exchange"));
    };
    let host = settings
        .virtual_host(host.as_bytes())
        .ok_or_else(|| Code::NotFound.because(format_args!("no vhost '{host}'; amqp.virtualHosts lists them")))?;

    let message = parse(if exchange.as_bytes() == DEFAULT_EXCHANGE { "" } else { exchange }, &call.body)?;
    let size = message.body.len();
    let max = settings.max_message_bytes;
    if size > max {
        return Err(invalid(format_args!("message size {size} is larger than configured max size {max}")));
    }

    let receipt = amqp.client(call.session, ANONYMOUS, host)?.publish(message).await?;
    if receipt.full > 0 {
        return Err(invalid("a queue is at its length limit and rejected the message; other queues keep their copies"));
    }
    Ok(receipt.stored > 0)
}

fn parse(exchange: &str, body: &[u8]) -> Result<Publication, Exception> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let request: Map<String, Value> =
        serde_json::from_slice(body).map_err(|error| invalid(format_args!("the body is no JSON object: {error}")))?;
    let field = |name: &str| request.get(name).ok_or_else(|| invalid(format_args!("'{name}' is missing")));

    let payload = text("payload", field("payload")?)?;
    let body = match text("payload_encoding", field("payload_encoding")?)? {
        "string" => payload.into(),
        "base64" => {
            STANDARD.decode(payload).map_err(|error| invalid(format_args!("'payload' is no base64: {error}")))?
        }
        _ => return Err(invalid("'payload_encoding' must be string or base64")),
    };

    let envelope = Envelope {
        exchange: short_string("exchange", &exchange.into())?,
        routing_key: short_string("routing_key", field("routing_key")?)?,
        properties: properties(&object("properties", field("properties")?)?)?,
    };
    Ok(Publication { envelope, body: body.into() })
}

fn properties(stated: &Map<String, Value>) -> Result<Properties, Exception> {
    let mut properties = Properties::default();

    for (name, value) in stated.iter().filter(|(_, value)| !value.is_null()) {
        let short = || short_string(name, value).map(Some);
        match name.as_str() {
            "content_type" => properties.content_type = short()?,
            "content_encoding" => properties.content_encoding = short()?,
            "headers" => {
                let headers = Table::from_json(&object(name, value)?);
                properties.headers = Some(headers.map_err(|error| invalid(format_args!("'headers': {error}")))?);
            }
            "delivery_mode" => properties.delivery_mode = Some(number(name, value)?),
            "priority" => properties.priority = Some(number(name, value)?),
            "correlation_id" => properties.correlation_id = short()?,
            "reply_to" => properties.reply_to = short()?,
            "expiration" => properties.expiration = short()?,
            "message_id" => properties.message_id = short()?,
            "timestamp" => properties.timestamp = Some(number(name, value)?),
            "type" => properties.kind = short()?,
            "user_id" => properties.user_id = short()?,
            "app_id" => properties.app_id = short()?,
            "cluster_id" => properties.cluster_id = short()?,
            _ => return Err(invalid(format_args!("'{name}' is not a property; put it into 'headers'"))),
        }
    }
    Ok(properties)
}

fn object(name: &str, value: &Value) -> Result<Map<String, Value>, Exception> {
    match value {
        Value::Object(object) => Ok(object.clone()),
        // PHP and RabbitMQ itself write an empty object like this.
        Value::Array(items) if items.is_empty() => Ok(Map::new()),
        _ => Err(invalid(format_args!("'{name}' must be an object"))),
    }
}

fn text<'a>(name: &str, value: &'a Value) -> Result<&'a str, Exception> {
    value.as_str().ok_or_else(|| invalid(format_args!("'{name}' must be a string")))
}

fn short_string(name: &str, value: &Value) -> Result<Bytes, Exception> {
    let text = text(name, value)?;
    if text.len() > u8::MAX.into() {
        return Err(invalid(format_args!("'{name}' may have at most {} bytes", u8::MAX)));
    }

    Ok(Bytes::copy_from_slice(text.as_bytes()))
}

fn number<T: TryFrom<u64>>(name: &str, value: &Value) -> Result<T, Exception> {
    let number = value.as_u64().and_then(|number| number.try_into().ok());

    number.ok_or_else(|| invalid(format_args!("'{name}' must be a whole number of {} bits", 8 * size_of::<T>())))
}

fn invalid(reason: impl std::fmt::Display) -> Exception {
    Code::PreconditionFailed.because(reason)
}
