//! The properties of a message.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::wire::Field;
use super::{DecodeError, Table};

/// The flags that no property has. The lowest would announce more flags.
const UNUSED_FLAGS: u16 = 0b11;

macro_rules! properties {
    ($($(#[$doc:meta])* $bit:literal $name:ident: $kind:ty,)*) => {
        /// The properties of the class `basic`. All strings are short strings.
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct Properties {
            $($(#[$doc])* pub $name: Option<$kind>,)*
        }

        impl Properties {
            /// Appends the flags and the properties that are present.
            pub fn encode(&self, out: &mut BytesMut) {
                out.put_u16($(u16::from(self.$name.is_some()) << $bit)|*);

                $(if let Some(value) = &self.$name {
                    value.put(out);
                })*
            }

            /// Takes the flags and the properties that they announce.
            ///
            /// # Errors
            ///
            /// If the input is truncated or malformed.
            pub fn decode(input: &mut Bytes) -> Result<Self, DecodeError> {
                let flags = input.try_get_u16()?;
                if flags & UNUSED_FLAGS != 0 {
                    return Err(DecodeError::UnknownProperty);
                }

                Ok(Self { $($name: if flags & (1 << $bit) == 0 { None } else { Some(Field::take(input)?) },)* })
            }
        }
    };
}

properties! {
    /// The media type of the body.
    15 content_type: Bytes,
    /// The compression or character set of the body.
    14 content_encoding: Bytes,
    /// The application's headers.
    13 headers: Table,
    /// 1 for transient, 2 for persistent.
    12 delivery_mode: u8,
    /// Higher priorities are delivered first.
    11 priority: u8,
    /// Matches a reply to its request.
    10 correlation_id: Bytes,
    /// The queue for the reply.
    9 reply_to: Bytes,
    /// The TTL in milliseconds, as decimal digits.
    8 expiration: Bytes,
    /// The application's id of the message.
    7 message_id: Bytes,
    /// Seconds since 1970.
    6 timestamp: u64,
    /// The property `type`.
    5 kind: Bytes,
    /// The publisher's login.
    4 user_id: Bytes,
    /// The publishing application.
    3 app_id: Bytes,
    /// Deprecated by the specification, but passed on.
    2 cluster_id: Bytes,
}
