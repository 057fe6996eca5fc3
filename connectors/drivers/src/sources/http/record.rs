//! Decides which parts of a request are stored in its message.

use std::collections::BTreeMap;

use axum::http::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, COOKIE, HOST, PROXY_AUTHORIZATION};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue};
use bytes::Bytes;
use kubemq_connectors::source::POLICY_TAG_PREFIX;
use kubemq_connectors::{Failure, Item, Values};
use percent_encoding::percent_decode_str;
use serde_json::json;

use crate::http::canonical_name;

/// The text that replaces a secret.
const HIDDEN: &str = "***";
/// Maximum number of query parameters that become tags. The metadata has all of them.
const MAX_QUERY_TAGS: usize = 32;

/// The headers with which callers set their message's queue policy, each with the setting that it controls.
const POLICY_HEADERS: [(&str, &str); 4] = [
    ("x-kubemq-expiration-seconds", "expiration_seconds"),
    ("x-kubemq-delay-seconds", "delay_seconds"),
    ("x-kubemq-max-receive-count", "max_receive_count"),
    ("x-kubemq-dead-letter-queue", "dead_letter_queue"),
];

/// Which parts of requests are stored.
pub(super) struct Recorder {
    metadata: MetadataForm,
    /// The headers that become tags; `None` if tags are disabled.
    tags: Option<Vec<HeaderName>>,
    /// Whether the path is appended to the channel name.
    maps_path: bool,
    /// Whether callers may set their message's queue policy.
    accepts_policy_headers: bool,
    /// Headers whose values are never stored.
    secrets: Vec<HeaderName>,
}

enum MetadataForm {
    /// The request line and headers in HTTP format.
    Raw,
    Json,
    None,
}

impl Recorder {
    /// Reads the settings. `key` is the header that carries callers' API keys.
    pub(super) fn read(values: &Values, key: Option<&str>) -> Result<Self, Failure> {
        let name = |name: &str| {
            HeaderName::from_bytes(name.as_bytes())
                .map_err(|_| Failure::permanent(format_args!("`{name}` is not a valid header name")))
        };
        let mut secrets = vec![AUTHORIZATION, PROXY_AUTHORIZATION, COOKIE, HeaderName::from_static("x-api-key")];
        secrets.extend(key.map(name).transpose()?);
        let tags = if values.text("tags_mode") == "none" { None } else { Some(values.list("tag_headers")) };
        let tags = tags.map(|names| names.into_iter().map(name).collect::<Result<Vec<_>, _>>()).transpose()?;
        if let Some(secret) = tags.iter().flatten().find(|tag| secrets.contains(tag)) {
            return Err(Failure::permanent(format_args!(
                "`tag_headers`: {secret} carries callers' secrets, which are never stored"
            )));
        }
        let metadata = match values.text("metadata_mode") {
            "json" => MetadataForm::Json,
            "none" => MetadataForm::None,
            _ => MetadataForm::Raw,
        };
        let maps_path = values.flag("dynamic_mapping");
        let accepts_policy_headers = values.flag("policy_headers");
        Ok(Self { metadata, tags, maps_path, accepts_policy_headers, secrets })
    }

    /// Converts a request to an item.
    ///
    /// # Errors
    ///
    /// A permanent failure if the path cannot be part of a channel name.
    pub(super) fn item(&self, head: &Parts, caller: &str, body: Bytes, id: String) -> Result<Item, Failure> {
        let path = head.uri.path();
        let channel = if self.maps_path {
            let path = percent_decode_str(path)
                .decode_utf8()
                .map_err(|_| Failure::permanent("the path is not valid UTF-8"))?;
            path.replace('/', ".")
        } else {
            String::new()
        };
        let metadata = match self.metadata {
            MetadataForm::Raw => self.raw(head),
            MetadataForm::Json => self.json(head, caller),
            MetadataForm::None => String::new(),
        };

        let mut tags = self.tags(head);
        // A body is unreadable without its encoding, so that is kept even if tags are disabled.
        for name in [CONTENT_ENCODING].into_iter().chain(self.tags.is_some().then_some(CONTENT_TYPE)) {
            if !tags.iter().any(|(tag, _)| tag == name.as_str()) {
                tags.extend(head.headers.get(&name).map(|value| (name.to_string(), text(value))));
            }
        }

        for (header, name) in POLICY_HEADERS.into_iter().filter(|_| self.accepts_policy_headers) {
            tags.extend(head.headers.get(header).map(|value| (format!("{POLICY_TAG_PREFIX}{name}"), text(value))));
        }
        Ok(Item { metadata, data: body, channel, tags, id: Some(id) })
    }

    fn tags(&self, head: &Parts) -> Vec<(String, String)> {
        let Some(names) = &self.tags else { return Vec::new() };
        let mut tags = vec![
            ("http.method".to_owned(), head.method.to_string()),
            ("http.path".to_owned(), head.uri.path().to_owned()),
        ];
        for name in names {
            if let Some(value) = head.headers.get(name) {
                tags.push((name.to_string(), text(value)));
            }
        }
        let query = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
        tags.extend(query.take(MAX_QUERY_TAGS).map(|(name, value)| (format!("http.query.{name}"), value.into_owned())));
        tags
    }

    /// Formats the request head as KubeMQ does: the host first, then all other headers sorted by name.
    fn raw(&self, head: &Parts) -> String {
        let mut lines =
            vec![format!("{} {} HTTP/1.1", head.method, head.uri.path_and_query().map_or("/", |path| path.as_str()))];
        let host = head.headers.get(HOST).map(text).or_else(|| head.uri.authority().map(ToString::to_string));
        lines.push(format!("Host: {}", host.unwrap_or_default()));
        let mut headers: Vec<_> = head.headers.iter().filter(|(name, _)| **name != HOST).collect();
        headers.sort_by_key(|(name, _)| name.as_str());
        lines.extend(
            headers
                .into_iter()
                .map(|(name, value)| format!("{}: {}", canonical_name(name), self.masked_value(name, value))),
        );
        lines.push("\r\n".into());
        lines.join("\r\n")
    }

    fn json(&self, head: &Parts, caller: &str) -> String {
        let headers: BTreeMap<_, _> =
            head.headers.iter().map(|(name, value)| (canonical_name(name), self.masked_value(name, value))).collect();
        json!({
            "method": head.method.as_str(),
            "path": head.uri.path(),
            "query": head.uri.query().unwrap_or_default(),
            "remote_addr": caller,
            "headers": headers,
        })
        .to_string()
    }

    fn masked_value(&self, name: &HeaderName, value: &HeaderValue) -> String {
        if self.secrets.contains(name) { HIDDEN.to_owned() } else { text(value) }
    }
}

fn text(value: &HeaderValue) -> String {
    String::from_utf8_lossy(value.as_bytes()).into_owned()
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    fn record(settings: &[(&str, &str)]) -> Result<Recorder, Failure> {
        let required = [("methods", "post"), ("path", "/")];
        let values = Values::check(&[super::super::FIELDS], required.iter().chain(settings).copied()).unwrap();
        Recorder::read(&values, Some("x-key"))
    }

    fn head() -> Parts {
        let request = Request::post("/a/b%20c?x=1&y=%2F")
            .header("Host", "h:1")
            .header("X-Key", "hidden")
            .header("Cookie", "hidden")
            .header("Authorization", "hidden")
            .header("Content-Type", "text/plain");
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn request_head_is_stored_without_secrets() {
        let item = record(&[]).unwrap().item(&head(), "", Bytes::new(), "1".into()).unwrap();
        assert_eq!(
            item.metadata,
            "POST /a/b%20c?x=1&y=%2F HTTP/1.1\r\n\
             Host: h:1\r\n\
             Authorization: ***\r\n\
             Content-Type: text/plain\r\n\
             Cookie: ***\r\n\
             X-Key: ***\r\n\
             \r\n"
        );
        let tag = |name: &str| item.tags.iter().find(|(tag, _)| tag == name).map(|(_, value)| value.as_str());
        assert_eq!(
            (tag("content-type"), tag("http.query.y"), tag("http.method")),
            (Some("text/plain"), Some("/"), Some("POST"))
        );
        assert_eq!(item.channel, "");
        let json = record(&[("metadata_mode", "json"), ("dynamic_mapping", "true")]).unwrap();
        let item = json.item(&head(), "1.2.3.4", Bytes::new(), "1".into()).unwrap();
        assert_eq!(item.channel, ".a.b c");
        assert!(
            !item.metadata.contains("hidden") && item.metadata.contains(r#""remote_addr":"1.2.3.4""#),
            "{}",
            item.metadata
        );
    }

    #[test]
    fn policy_headers_apply_only_when_enabled() {
        let mut head = head();
        head.headers.insert("X-KubeMQ-Delay-Seconds", HeaderValue::from_static("5"));
        let policies = |settings: &[(&str, &str)]| {
            let item = record(settings).unwrap().item(&head, "", Bytes::new(), "1".into()).unwrap();
            item.tags.into_iter().filter(|(name, _)| name.starts_with(POLICY_TAG_PREFIX)).collect::<Vec<_>>()
        };
        assert_eq!(policies(&[]), []);
        assert_eq!(policies(&[("policy_headers", "true")]), [("x-kubemq-policy-delay_seconds".into(), "5".into())]);
    }

    #[test]
    fn secrets_cannot_be_tags() {
        for name in ["cookie", "X-Key"] {
            assert!(record(&[("tag_headers", name)]).is_err());
        }
    }
}
