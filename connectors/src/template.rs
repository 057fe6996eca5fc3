//! Texts with places for parts of a message: how a binding says what a target does with messages whose senders know
//! nothing of it.
//!
//! In a statement a part is a parameter, `:message_id`, and never becomes text of the statement. In a key, a path or an
//! address it is `{message_id}`.
//!
//! | Part | Is |
//! |---|---|
//! | `message_id`, `channel`, `sequence`, `client_id`, `metadata` | those of the message |
//! | `body` | the whole body |
//! | `body.customer.id` | a field of a body that is JSON |
//! | `tags.NAME` | a tag |

use serde_json::Value;

use crate::{Failure, Message};

/// A part of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The message's id.
    Id,
    /// Its channel.
    Channel,
    /// Its number in the channel.
    Sequence,
    /// Who sent it.
    Client,
    /// Its metadata.
    Metadata,
    /// Its body.
    Body,
    /// A field of its body, by the names on the way there.
    Field(Vec<String>),
    /// One of its tags.
    Tag(String),
}

impl Part {
    /// Reads a part's name.
    ///
    /// # Errors
    ///
    /// `Invalid`: there is no such part.
    pub fn read(name: &str) -> Result<Self, Failure> {
        Ok(match name {
            "message_id" => Self::Id,
            "channel" => Self::Channel,
            "sequence" => Self::Sequence,
            "client_id" => Self::Client,
            "metadata" => Self::Metadata,
            "body" => Self::Body,
            _ => match name.split_once('.') {
                Some(("body", path)) if !path.is_empty() => Self::Field(path.split('.').map(str::to_owned).collect()),
                Some(("tags", tag)) if !tag.is_empty() => Self::Tag(tag.to_owned()),
                _ => {
                    return Err(Failure::invalid(format_args!(
                        "`{name}` is no part of a message: message_id, channel, sequence, client_id, metadata, body, body.FIELD, \
                         tags.NAME"
                    )));
                }
            },
        })
    }

    /// Returns this part of a message. A field or tag that the message lacks is `null`; a body that is no text is an error,
    /// as JSON has no form for it: whoever can take bytes takes [`Message::body`] for [`Part::Body`].
    ///
    /// # Errors
    ///
    /// `Invalid`: the body is not JSON where a field of it is asked for, or is no text.
    pub fn of(&self, message: &Message) -> Result<Value, Failure> {
        Ok(match self {
            Self::Id => message.id.as_str().into(),
            Self::Channel => message.channel.as_str().into(),
            Self::Sequence => message.sequence.into(),
            Self::Client => message.client.as_str().into(),
            Self::Metadata => message.metadata.as_str().into(),
            Self::Body => {
                std::str::from_utf8(&message.body).map_err(|_| Failure::invalid("the body is no text"))?.into()
            }
            Self::Tag(name) => message.tags.get(name).map_or(Value::Null, |tag| tag.as_str().into()),
            Self::Field(path) => {
                let body: Value = serde_json::from_slice(&message.body)
                    .map_err(|error| Failure::invalid(format_args!("the body is not JSON: {error}")))?;
                let found = path.iter().try_fold(&body, |value, name| match value {
                    Value::Array(items) => items.get(name.parse::<usize>().ok()?),
                    other => other.get(name),
                });
                found.cloned().unwrap_or(Value::Null)
            }
        })
    }
}

/// A text with parts of a message in it, as `customers/{body.id}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template(Vec<TemplatePiece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum TemplatePiece {
    Text(String),
    Part(Part),
}

impl Template {
    /// Reads a template. `{{` and `}}` stand for the braces themselves.
    ///
    /// # Errors
    ///
    /// `Invalid`: a brace is not closed, or names no part of a message.
    pub fn read(text: &str) -> Result<Self, Failure> {
        let (mut pieces, mut plain, mut rest) = (Vec::new(), String::new(), text);
        while let Some(at) = rest.find(['{', '}']) {
            plain.push_str(&rest[..at]);
            let brace = &rest[at..=at];
            rest = &rest[at + 1..];
            if let Some(after) = rest.strip_prefix(brace) {
                plain.push_str(brace);
                rest = after;
                continue;
            }
            let closed = rest.split_once('}').filter(|_| brace == "{");
            let Some((name, after)) = closed else {
                return Err(Failure::invalid(format_args!(
                    "`{text}` has a brace without its other one; write `{brace}{brace}` for a brace"
                )));
            };
            if !plain.is_empty() {
                pieces.push(TemplatePiece::Text(std::mem::take(&mut plain)));
            }
            pieces.push(TemplatePiece::Part(Part::read(name.trim())?));
            rest = after;
        }
        plain.push_str(rest);
        if !plain.is_empty() {
            pieces.push(TemplatePiece::Text(plain));
        }
        Ok(Self(pieces))
    }

    /// Writes it for a message; `escape` is applied to each part, and not to the text around them.
    ///
    /// # Errors
    ///
    /// As [`Part::of`]; and `Invalid` where the message lacks a part, since a key or address without it is another one.
    pub fn write(&self, message: &Message, escape: fn(&str) -> String) -> Result<String, Failure> {
        let mut written = String::new();
        for piece in &self.0 {
            match piece {
                TemplatePiece::Text(text) => written.push_str(text),
                TemplatePiece::Part(part) => match part.of(message)? {
                    Value::Null => return Err(Failure::invalid(format_args!("the message has no {part}"))),
                    Value::String(text) => written.push_str(&escape(&text)),
                    other => written.push_str(&escape(&other.to_string())),
                },
            }
        }
        Ok(written)
    }
}

/// Makes a part one name of a path, or a piece of one: it adds no folder, leads to no other, and is never nothing.
#[must_use]
pub fn as_name(part: &str) -> String {
    match part {
        // Nothing else becomes this.
        "" => return "%".into(),
        "." | ".." => return part.replace('.', "%2E"),
        _ => {}
    }
    let mut name = String::with_capacity(part.len());
    for sign in part.chars() {
        match sign {
            '/' | '\\' | '%' | '\0'..='\x1f' => name.push_str(&format!("%{:02X}", u32::from(sign))),
            _ => name.push(sign),
        }
    }
    name
}

impl std::fmt::Display for Part {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Id => to.write_str("message_id"),
            Self::Channel => to.write_str("channel"),
            Self::Sequence => to.write_str("sequence"),
            Self::Client => to.write_str("client_id"),
            Self::Metadata => to.write_str("metadata"),
            Self::Body => to.write_str("body"),
            Self::Field(path) => write!(to, "body.{}", path.join(".")),
            Self::Tag(name) => write!(to, "tags.{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message() -> Message {
        Message {
            id: "m1".into(),
            channel: "orders".into(),
            sequence: 7,
            body: (&br#"{"id":5,"lines":[{"sku":"a/b"}]}"#[..]).into(),
            tags: [("region".to_owned(), "eu".to_owned())].into(),
            ..Message::default()
        }
    }

    fn write(text: &str) -> Result<String, String> {
        let template = Template::read(text).map_err(|failure| failure.to_string())?;
        template.write(&message(), |part| part.replace('/', "%2F")).map_err(|failure| failure.to_string())
    }

    #[test]
    fn parts_take_their_places() {
        assert_eq!(write("{channel}/{body.id}/{tags.region}").unwrap(), "orders/5/eu");
        assert_eq!(write("a/{body.lines.0.sku}").unwrap(), "a/a%2Fb");
        assert_eq!(write("{{{sequence}}}").unwrap(), "{7}");
        assert_eq!(write("plain").unwrap(), "plain");
    }

    #[test]
    fn a_part_is_one_name_of_a_path() {
        assert_eq!(["a/b", "..", "", "50%", "a.b"].map(as_name), ["a%2Fb", "%2E%2E", "%", "50%25", "a.b"]);
    }

    #[test]
    fn what_is_no_part_is_named() {
        assert!(write("{id}").unwrap_err().starts_with("`id` is no part of a message"));
        assert!(write("{body").unwrap_err().contains("brace"));
        assert_eq!(write("{tags.none}").unwrap_err(), "the message has no tags.none");
    }
}
