//! Decides whether a message is sent unchanged, or is a request that describes what to send.
//!
//! Senders that know the target write `{"metadata": {...}, "data": "<base64>"}`; all others send arbitrary bodies. The
//! two can look alike, so only the binding's settings can tell them apart.

use kubemq_connectors::channel_target::CHANNEL_SUFFIX_KEY;
use kubemq_connectors::source::POLICY_TAG_PREFIX;
use kubemq_connectors::{Failure, Field, InputFormat, Request, Values};

/// The setting that says which of the two forms a target gets.
pub(crate) const MODE: Field = Field::choice(
    "body_mode",
    &["auto", "raw", "request"],
    "how to interpret a body: `raw` sends it unchanged, and `request` parses it as {\"metadata\": {}, \"data\": \"\"}; \
     `auto` means `raw` if the binding names the destination, and otherwise `request`",
)
.default("auto");

/// The form of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// A raw message, sent unchanged.
    Message,
    /// A request, whose metadata describes what to send.
    Request,
}

/// Returns the input that a target expects.
pub(crate) fn input_format(values: &Values, names_destination: bool) -> InputFormat {
    if names_destination || values.text(MODE.name) == "raw" { InputFormat::Messages } else { InputFormat::Requests }
}

/// Reads a message for a binding that names the destination. A request that is already parsed is unchanged. Metadata
/// added by the binding is kept.
///
/// # Errors
///
/// A permanent failure if the message must be a request but cannot be parsed as one.
pub(crate) fn read(request: Request, mode: &str) -> Result<(Form, Request), Failure> {
    let body = &request.message.body;
    let is_unparsed = request.data.as_ptr() == body.as_ptr() && request.data.len() == body.len();
    if is_unparsed && mode == "request" {
        let mut parsed = Request::parse((*request.message).clone())?;
        parsed.metadata.extend(request.metadata);
        return Ok((Form::Request, parsed));
    }
    // An item's channel and policy are meant for a channel as the target, and do not make it a request.
    let has_fields =
        request.metadata.keys().any(|name| name != CHANNEL_SUFFIX_KEY && !name.starts_with(POLICY_TAG_PREFIX));
    let form = if is_unparsed && !has_fields { Form::Message } else { Form::Request };
    Ok((form, request))
}

/// Reads a message for a target that takes its destination from the request's field `destination`. The binding's own
/// `metadata` may fill that field.
///
/// # Errors
///
/// As [`read`].
pub(crate) fn read_addressed(request: Request, mode: &str, destination: &str) -> Result<(Form, Request), Failure> {
    let is_named = request.metadata.keys().any(|name| name.eq_ignore_ascii_case(destination));

    read(request, if mode == "auto" && !is_named { "request" } else { mode })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kubemq_connectors::Message;

    use super::*;

    fn data(body: &'static str, mode: &str) -> Bytes {
        let message = Message { body: body.into(), ..Message::default() };
        read(Request::raw(message), mode).unwrap().1.data
    }

    #[test]
    fn body_in_the_format_of_a_request_is_sent_unchanged_to_a_named_destination() {
        let body = r#"{"metadata":{"customer":"ann"},"data":"paid"}"#;
        assert_eq!(data(body, "auto"), body);
    }

    #[test]
    fn body_is_a_request_if_the_binding_names_no_destination() {
        let body = r#"{"metadata":{"queue":"a"},"data":"eA=="}"#;
        let mut request = Request::raw(Message { body: body.into(), ..Message::default() });
        assert_eq!(read_addressed(request.clone(), "auto", "queue").unwrap().1.data, "x");
        assert_eq!(read_addressed(request.clone(), "raw", "queue").unwrap().1.data, body);

        request.metadata.insert("queue".to_owned(), "b".to_owned());
        assert_eq!(read_addressed(request, "auto", "queue").unwrap().1.data, body);
    }

    #[test]
    fn item_that_selects_its_channel_or_policy_is_still_a_message() {
        for (name, expected) in
            [("channel", Form::Message), ("x-kubemq-policy-delay_seconds", Form::Message), ("key", Form::Request)]
        {
            let mut request = Request::raw(Message { body: "x".into(), ..Message::default() });
            request.metadata.insert(name.to_owned(), "1".to_owned());
            assert_eq!(read(request, "auto").unwrap().0, expected, "{name}");
        }
    }

    #[test]
    fn explicit_mode_applies_to_every_body() {
        let request = r#"{"metadata":{},"data":"eA=="}"#;
        assert_eq!(data(request, "raw"), request);
        assert_eq!(data(r#"{"data":"eA=="}"#, "request"), "x");
    }
}
