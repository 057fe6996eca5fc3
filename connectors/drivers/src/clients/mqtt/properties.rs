//! Maps MQTT 5 message properties to and from tags. User properties are treated as headers.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_connectors::Failure;
use kubemq_connectors::content::Content;
use rumqttc::v5::mqttbytes::v5::PublishProperties;

use crate::messaging::tags;

const CONTENT_TYPE: &str = "mqtt.content_type";
const RESPONSE_TOPIC: &str = "mqtt.response_topic";
/// The value is base64-encoded.
const CORRELATION: &str = "mqtt.correlation_data";

/// Adds a message's properties to its tags.
pub(crate) fn push(message_tags: &mut Vec<(String, String)>, properties: PublishProperties) {
    tags::push_headers(
        message_tags,
        "mqtt",
        properties.user_properties.iter().map(|(name, value)| (name.as_str(), value.as_bytes())),
    );
    message_tags.extend(properties.content_type.map(|value| (CONTENT_TYPE.to_owned(), value)));
    message_tags.extend(properties.response_topic.map(|value| (RESPONSE_TOPIC.to_owned(), value)));
    message_tags.extend(properties.correlation_data.map(|value| (CORRELATION.to_owned(), STANDARD.encode(value))));
}

/// Returns the properties for an outgoing message with these tags.
///
/// # Errors
///
/// A permanent failure that names the tag that MQTT cannot carry.
pub(crate) fn from_tags(message_tags: &BTreeMap<String, String>, body: &[u8]) -> Result<PublishProperties, Failure> {
    let mut user_properties = Vec::new();
    for (name, value) in tags::headers(message_tags, "mqtt")? {
        let invalid = |reason: &str| {
            Failure::permanent(format_args!("the tag `{name}` cannot be sent as an MQTT property: {reason}"))
        };
        let value = String::from_utf8(value.into()).map_err(|_| invalid("it is not valid UTF-8"))?;
        if [&name, &value].iter().any(|text| text.len() > usize::from(u16::MAX) || text.contains('\0')) {
            return Err(invalid("it contains a NUL character or is longer than 65535 bytes"));
        }
        user_properties.push((name, value));
    }
    Ok(PublishProperties {
        user_properties,
        content_type: message_tags
            .get(CONTENT_TYPE)
            .cloned()
            .or_else(|| Content::from_tags(message_tags, body).media_type.map(str::to_owned)),
        response_topic: message_tags.get(RESPONSE_TOPIC).cloned(),
        correlation_data: message_tags.get(CORRELATION).map(|data| tags::from_base64(CORRELATION, data)).transpose()?,
        ..PublishProperties::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_round_trip_through_tags() {
        let property = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let properties = PublishProperties {
            user_properties: vec![property("a", "1"), property("a", "2"), property("b", "")],
            content_type: Some("text/plain".into()),
            response_topic: Some("answers/7".into()),
            correlation_data: Some(b"\xff\x00"[..].into()),
            ..PublishProperties::default()
        };
        let mut message_tags = Vec::new();
        push(&mut message_tags, properties.clone());
        assert_eq!(from_tags(&message_tags.into_iter().collect(), b"").unwrap(), properties);
    }

    #[test]
    fn error_names_the_tag_that_mqtt_cannot_carry() {
        for value in ["a\0b".to_owned(), "x".repeat(65_536)] {
            let failure = from_tags(&[("region".to_owned(), value)].into(), b"").unwrap_err();
            assert!(failure.to_string().starts_with("the tag `region`"), "{failure}");
        }
    }
}
