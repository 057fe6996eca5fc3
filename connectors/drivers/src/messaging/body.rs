//! Decides whether a message is sent unchanged, or is a request that describes what to send.
//!
//! Senders that know the target write `{"metadata": {...}, "data": "<base64>"}`; all others send arbitrary bodies. If
//! the binding names the destination, both forms may arrive. A message that came from another broker is
//! never guessed to be a request, because its sender does not know this format.

use kubemq_connectors::channel_target::CHANNEL_SUFFIX_KEY;
use kubemq_connectors::source::POLICY_TAG_PREFIX;
use kubemq_connectors::{Failure, Field, Request};

/// The setting for how a target distinguishes the two forms.
pub(crate) const MODE: Field = Field::choice(
    "body_mode",
    &["auto", "raw", "request"],
    "how to interpret a body: `raw` sends it unchanged, `request` parses it as {\"metadata\": {}, \"data\": \"\"}, \
     and `auto` decides by its format, but sends a message that came from another broker unchanged",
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

/// Parses an unparsed message according to `mode`. A request that is already parsed is unchanged. Metadata added by the
/// binding is kept.
///
/// # Errors
///
/// A permanent failure if the message must be a request but cannot be parsed as one.
pub(crate) fn read(request: Request, mode: &str) -> Result<(Form, Request), Failure> {
    let body = &request.message.body;
    let is_unparsed = request.data.as_ptr() == body.as_ptr() && request.data.len() == body.len();
    if is_unparsed && (mode == "request" || mode == "auto" && request.message.looks_like_request()) {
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

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kubemq_connectors::Message;
    use kubemq_connectors::request::SOURCE_TAGS;
    use kubemq_connectors::transform::Transform;

    use super::*;

    fn data(body: &'static str, mode: &str) -> Bytes {
        let message = Message { body: body.into(), ..Message::default() };
        read(Request::raw(message), mode).unwrap().1.data
    }

    #[test]
    fn requests_are_recognized_by_their_format() {
        assert_eq!(data(r#"{"metadata":{"key":"YQ=="},"data":"eA=="}"#, "auto"), "x");
        assert_eq!(data(r#" { "Data": "eA==", "metadata": null }"#, "auto"), "x");
        for raw in
            ["", "x", "{}", r#"{"id":1}"#, r#"{"data":{"id":1}}"#, r#"{"data":"eA=="}"#, r#"{"data":[],"metadata":{}}"#]
        {
            assert_eq!(data(raw, "auto"), raw);
        }
    }

    #[test]
    fn body_from_another_broker_is_a_request_only_if_the_binding_says_so() {
        let body = r#"{"metadata":{},"data":"eA=="}"#;
        for tag in SOURCE_TAGS {
            let tags = [((*tag).to_owned(), String::new())].into();
            let request = Request::raw(Message { body: body.into(), tags, ..Message::default() });
            let (form, unchanged) = read(request.clone(), "auto").unwrap();
            assert_eq!((form, unchanged.data), (Form::Message, Bytes::from(body)), "{tag}");
            assert_eq!(read(request, "request").unwrap().1.data, "x", "{tag}");
        }
    }

    #[test]
    fn output_of_a_transform_is_taken_for_a_request_only_if_its_message_is() {
        let request = r#"{"metadata":{},"data":"eA=="}"#;
        let wrap = ".body = {metadata: {}, data: (.body | @base64)}";
        for (code, body, tag, mode, expected) in [
            (wrap, "x", "region", "auto", request),
            (wrap, "x", "region", "request", "x"),
            ("{body}", request, "kafka.offset", "auto", request),
            (r#".body.data = "eQ==""#, request, "region", "auto", "y"),
        ] {
            let tags = [(tag.to_owned(), "1".to_owned())].into();
            let message = Message { body: body.into(), tags, ..Message::default() };
            let output = Transform::compile(code).unwrap().run_blocking(&message).unwrap().remove(0);
            assert_eq!(read(Request::raw(output), mode).unwrap().1.data, expected, "{code} with {mode}");
        }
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
    fn explicit_mode_overrides_detection() {
        let request = r#"{"metadata":{},"data":"eA=="}"#;
        assert_eq!(data(request, "raw"), request);
        assert_eq!(data(r#"{"data":"eA=="}"#, "request"), "x");
    }
}
