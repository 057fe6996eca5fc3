//! Virtual hosts, and the names of channels that stand for queues and exchanges.
//!
//! A name is percent-encoded where a channel's name could not have it, so that every name survives the round trip.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use kubemq_broker::limits::MAX_NAME_BYTES;
use kubemq_broker::{Kind, Name};
use kubemq_proto::validate::MANAGEMENT_CHANNEL;
use kubemq_runtime::Random;
use percent_encoding::percent_decode_str;
use ring::digest::{SHA256, digest};

use crate::exception::{Code, Exception, shown};

/// The virtual host that adds nothing to names.
pub const ROOT_HOST: &str = "/";
/// The name of the default exchange wherever an empty one cannot be written, as in RabbitMQ's HTTP API.
pub const DEFAULT_EXCHANGE: &[u8] = b"amq.default";
/// The start of the names that only the broker creates.
pub(crate) const RESERVED_PREFIX: &[u8] = b"amq.";
/// What precedes the random part in the name of a server-named queue.
pub(crate) const GENERATED_PREFIX: &str = "amq.gen-";
/// The queue from which a client consumes direct replies.
pub(crate) const REPLY_TO: &[u8] = b"amq.rabbitmq.reply-to";
/// The same for the queue behind [`REPLY_TO`].
pub(crate) const REPLY_QUEUE_PREFIX: &str = "amq.rabbitmq.reply-to.amq.gen-";

/// A virtual host: a prefix of the names of channels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VirtualHost {
    name: Arc<str>,
    prefix: Arc<str>,
}

impl VirtualHost {
    /// Returns the virtual host with this name.
    #[must_use]
    pub fn new(name: &str) -> Self {
        let prefix = if name == ROOT_HOST { String::new() } else { format!("{}.", encode(name.as_bytes())) };

        Self { name: name.into(), prefix: prefix.into() }
    }

    /// Returns its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the start of the names of its channels.
    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the name of the channel behind a queue or an exchange. It may be too long for one.
    #[must_use]
    pub fn channel<'a>(&self, name: &'a [u8]) -> Cow<'a, str> {
        let encoded = encode(name);

        if self.prefix.is_empty() { encoded } else { [&*self.prefix, &encoded].concat().into() }
    }

    /// Like [`Self::channel`], for a channel that is to be created.
    pub(crate) fn new_channel(&self, name: &[u8]) -> Result<Name, Exception> {
        Name::new(&self.channel(name)).map_err(|_| too_long(name))
    }

    /// The inverse of [`Self::channel`].
    #[must_use]
    pub fn name_of(&self, channel: &str) -> Bytes {
        percent_decode_str(channel.strip_prefix(&*self.prefix).unwrap_or(channel)).collect()
    }

    /// Describes a queue or an exchange in an error, as RabbitMQ does.
    pub(crate) fn describe(&self, kind: Kind, name: &[u8]) -> String {
        let kind = if kind == Kind::Queue { "queue" } else { "exchange" };

        format!("{kind} '{}' in vhost '{}'", shown(name), self.name)
    }

    pub(crate) fn not_found(&self, kind: Kind, name: &[u8]) -> Exception {
        Code::NotFound.because(format_args!("no {}", self.describe(kind, name)))
    }
}

/// Returns the error for a client that declares a name under [`RESERVED_PREFIX`].
pub(crate) fn reserved_name(kind: &str, name: &[u8]) -> Exception {
    Code::AccessRefused.because(format_args!("{kind} name '{}' contains reserved prefix 'amq.*'", shown(name)))
}

/// Returns the error for a name that is empty or too long.
pub(crate) fn too_long(name: &[u8]) -> Exception {
    let reason = format!("a name must have 1 to {MAX_NAME_BYTES} bytes with its virtual host and its escapes");

    Code::PreconditionFailed.because(format_args!("{reason}: '{}'", shown(name)))
}

/// Returns a name that cannot be guessed from earlier ones.
pub(crate) fn generate(prefix: &str, random: &Random) -> Bytes {
    let mut seed = [0; 32];
    random.fill(&mut seed);

    // The generator's own output would reveal its state.
    let hash = digest(&SHA256, &seed);
    [prefix, &URL_SAFE_NO_PAD.encode(&hash.as_ref()[..16])].concat().into()
}

fn encode(name: &[u8]) -> Cow<'_, str> {
    let is_plain = |(index, byte): (usize, &u8)| byte.is_ascii() && !needs_escape(name, index, char::from(*byte));
    if let Ok(text) = str::from_utf8(name)
        && name.iter().enumerate().all(is_plain)
    {
        return text.into();
    }

    let mut encoded = String::with_capacity(2 * name.len());
    let mut start = 0;
    for chunk in name.utf8_chunks() {
        for (index, character) in chunk.valid().char_indices() {
            if needs_escape(name, start + index, character) {
                escape(character.encode_utf8(&mut [0; 4]).as_bytes(), &mut encoded);
            } else {
                encoded.push(character);
            }
        }

        escape(chunk.invalid(), &mut encoded);
        start += chunk.valid().len() + chunk.invalid().len();
    }
    encoded.into()
}

fn needs_escape(name: &[u8], index: usize, character: char) -> bool {
    match character {
        '*' | '>' => true,
        '.' => index == 0 || index + 1 == name.len() || name[index - 1] == b'.',
        '%' => name.get(index + 1..index + 3).is_some_and(|next| next.iter().all(u8::is_ascii_hexdigit)),
        _ => character.is_whitespace() || character.is_control() || index == 0 && name == MANAGEMENT_CHANNEL.as_bytes(),
    }
}

fn escape(bytes: &[u8], out: &mut String) {
    for byte in bytes {
        write!(out, "%{byte:02X}").ok();
    }
}

#[cfg(test)]
mod tests {
    use kubemq_gateway::validate;

    use super::*;

    #[test]
    fn every_name_becomes_a_valid_channel_and_comes_back() {
        let rows: [(&[u8], &str); 9] = [
            (b"orders.eu", "orders.eu"),
            ("заказы".as_bytes(), "заказы"),
            (b"my queue", "my%20queue"),
            (b".a..b.", "%2Ea.%2Eb%2E"),
            (b"a.*.>", "a.%2A.%3E"),
            (b"100%", "100%"),
            (b"%41 %", "%2541%20%"),
            (b"\xff\n", "%FF%0A"),
            (MANAGEMENT_CHANNEL.as_bytes(), "%6Bubemq.cluster.internal.requests"),
        ];

        for (name, channel) in rows {
            assert_eq!(VirtualHost::new("/").channel(name), channel);
            assert_eq!(validate::queue_destination(channel), Ok(()));

            let shop = VirtualHost::new("shop");
            assert_eq!(shop.channel(name), format!("shop.{channel}"));
            assert_eq!(shop.name_of(&shop.channel(name)), name);
        }
    }

    #[test]
    fn a_name_that_is_too_long_with_its_escapes_is_rejected() {
        let host = VirtualHost::new("/");

        assert!(host.new_channel(&[b'a'; 255]).is_ok());
        assert_eq!(host.new_channel(&[b' '; 86]).unwrap_err().code, Code::PreconditionFailed);
    }
}
