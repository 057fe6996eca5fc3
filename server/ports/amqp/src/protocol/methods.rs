//! Every method, as a table from which the types and their encodings are generated.

use bytes::{Bytes, BytesMut};
use kubemq_proto::amqp::{DecodeError, Table};

use super::FrameError;
use super::fields::{Reader, Writer};

/// The Rust type of a field. `short` and `long` are strings.
macro_rules! field_type {
    (bit) => {
        bool
    };
    (short) => {
        Bytes
    };
    (long) => {
        Bytes
    };
    ($other:ident) => {
        $other
    };
}

/// Calls the function of a [`Reader`] or a [`Writer`] for a field's type.
macro_rules! transfer {
    ($fields:ident, bit $(, $value:expr)?) => { $fields.bit($($value)?) };
    ($fields:ident, long $(, $value:expr)?) => { $fields.long_string($($value)?) };
    ($fields:ident, $other:ident $(, $value:expr)?) => { $fields.field($($value)?) };
}

macro_rules! method_struct {
    ($name:literal $method:ident) => {
        #[doc = concat!("`", $name, "`")]
        #[derive(Clone, Copy, Debug, Default, PartialEq)]
        pub struct $method;
    };
    ($name:literal $method:ident $($field:ident: $kind:ident)+) => {
        #[doc = concat!("`", $name, "`")]
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $method {
            $(#[doc = concat!("The specification's `", stringify!($field), "`.")] pub $field: field_type!($kind),)+
        }
    };
}

/// A row has the ids, the name, the type, and the fields. Reserved fields are in brackets before and after the others:
/// they are skipped when read, and written as zero.
macro_rules! methods {
    ($(
        $class:literal $index:literal $name:literal $method:ident
        $([$($before:ident),+])? { $($field:ident: $kind:ident),* } $([$($after:ident),+])?;
    )*) => {
        /// A method of either direction.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Method {
            $(#[doc = concat!("`", $name, "`")] $method($method),)*
        }

        /// The ids of each method, and the types of its fields including the reserved ones, for the fuzzer.
        pub const LAYOUTS: &[((u16, u16), &[&str])] = &[$(
            ($method::ID, &[$($(stringify!($before),)+)? $(stringify!($kind),)* $($(stringify!($after),)+)?]),
        )*];

        impl Method {
            /// Returns the class id and the method id.
            #[must_use]
            pub fn id(&self) -> (u16, u16) {
                match self {
                    $(Self::$method(_) => $method::ID,)*
                }
            }

            /// Returns the specification's name, such as `basic.publish`.
            #[must_use]
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$method(_) => $name,)*
                }
            }

            pub(super) fn decode(id: (u16, u16), payload: Bytes) -> Result<Self, FrameError> {
                let fields = Reader::new(payload);
                let method = match id {
                    $($method::ID => $method::read(fields),)*
                    (class, method) => return Err(FrameError::UnknownMethod(class, method)),
                };

                method.map_err(|cause| FrameError::Method { id, cause })
            }

            pub(super) fn encode(&self, out: &mut BytesMut) {
                match self {
                    $(Self::$method(method) => method.write(Writer::new(out)),)*
                }
            }
        }

        $(
            method_struct!($name $method $($field: $kind)*);

            impl $method {
                /// The class id and the method id.
                pub const ID: (u16, u16) = ($class, $index);

                #[allow(unused_mut, reason = "some methods have no fields")]
                fn read(mut fields: Reader) -> Result<Method, DecodeError> {
                    $($(let _: field_type!($before) = transfer!(fields, $before)?;)+)?
                    let method = Self { $($field: transfer!(fields, $kind)?,)* };
                    $($(let _: field_type!($after) = transfer!(fields, $after)?;)+)?

                    fields.finish()?;
                    Ok(method.into())
                }

                fn write(&self, mut fields: Writer<'_>) {
                    fields.field(&Self::ID.0);
                    fields.field(&Self::ID.1);

                    $($(transfer!(fields, $before, &<field_type!($before)>::default());)+)?
                    $(transfer!(fields, $kind, &self.$field);)*
                    $($(transfer!(fields, $after, &<field_type!($after)>::default());)+)?
                }
            }

            impl From<$method> for Method {
                fn from(method: $method) -> Self {
                    Self::$method(method)
                }
            }
        )*
    };
}

methods! {
    10 10 "connection.start" ConnectionStart
        { version_major: u8, version_minor: u8, server_properties: Table, mechanisms: long, locales: long };
    10 11 "connection.start-ok" ConnectionStartOk
        { client_properties: Table, mechanism: short, response: long, locale: short };
    10 20 "connection.secure" ConnectionSecure { challenge: long };
    10 21 "connection.secure-ok" ConnectionSecureOk { response: long };
    10 30 "connection.tune" ConnectionTune { channel_max: u16, frame_max: u32, heartbeat: u16 };
    10 31 "connection.tune-ok" ConnectionTuneOk { channel_max: u16, frame_max: u32, heartbeat: u16 };
    10 40 "connection.open" ConnectionOpen { virtual_host: short } [short, bit];
    10 41 "connection.open-ok" ConnectionOpenOk [short] {};
    10 50 "connection.close" ConnectionClose { reply_code: u16, reply_text: short, class_id: u16, method_id: u16 };
    10 51 "connection.close-ok" ConnectionCloseOk {};
    10 60 "connection.blocked" ConnectionBlocked { reason: short };
    10 61 "connection.unblocked" ConnectionUnblocked {};
    10 70 "connection.update-secret" ConnectionUpdateSecret { new_secret: long, reason: short };
    10 71 "connection.update-secret-ok" ConnectionUpdateSecretOk {};

    20 10 "channel.open" ChannelOpen [short] {};
    20 11 "channel.open-ok" ChannelOpenOk [long] {};
    20 20 "channel.flow" ChannelFlow { active: bit };
    20 21 "channel.flow-ok" ChannelFlowOk { active: bit };
    20 40 "channel.close" ChannelClose { reply_code: u16, reply_text: short, class_id: u16, method_id: u16 };
    20 41 "channel.close-ok" ChannelCloseOk {};

    30 10 "access.request" AccessRequest
        { realm: short, exclusive: bit, passive: bit, active: bit, write: bit, read: bit };
    30 11 "access.request-ok" AccessRequestOk { ticket: u16 };

    40 10 "exchange.declare" ExchangeDeclare [u16] {
        exchange: short, kind: short, passive: bit, durable: bit, auto_delete: bit, internal: bit, no_wait: bit,
        arguments: Table
    };
    40 11 "exchange.declare-ok" ExchangeDeclareOk {};
    40 20 "exchange.delete" ExchangeDelete [u16] { exchange: short, if_unused: bit, no_wait: bit };
    40 21 "exchange.delete-ok" ExchangeDeleteOk {};
    40 30 "exchange.bind" ExchangeBind [u16]
        { destination: short, source: short, routing_key: short, no_wait: bit, arguments: Table };
    40 31 "exchange.bind-ok" ExchangeBindOk {};
    40 40 "exchange.unbind" ExchangeUnbind [u16]
        { destination: short, source: short, routing_key: short, no_wait: bit, arguments: Table };
    40 51 "exchange.unbind-ok" ExchangeUnbindOk {};

    50 10 "queue.declare" QueueDeclare [u16]
        { queue: short, passive: bit, durable: bit, exclusive: bit, auto_delete: bit, no_wait: bit, arguments: Table };
    50 11 "queue.declare-ok" QueueDeclareOk { queue: short, message_count: u32, consumer_count: u32 };
    50 20 "queue.bind" QueueBind [u16]
        { queue: short, exchange: short, routing_key: short, no_wait: bit, arguments: Table };
    50 21 "queue.bind-ok" QueueBindOk {};
    50 30 "queue.purge" QueuePurge [u16] { queue: short, no_wait: bit };
    50 31 "queue.purge-ok" QueuePurgeOk { message_count: u32 };
    50 40 "queue.delete" QueueDelete [u16] { queue: short, if_unused: bit, if_empty: bit, no_wait: bit };
    50 41 "queue.delete-ok" QueueDeleteOk { message_count: u32 };
    50 50 "queue.unbind" QueueUnbind [u16] { queue: short, exchange: short, routing_key: short, arguments: Table };
    50 51 "queue.unbind-ok" QueueUnbindOk {};

    60 10 "basic.qos" BasicQos { prefetch_size: u32, prefetch_count: u16, global: bit };
    60 11 "basic.qos-ok" BasicQosOk {};
    60 20 "basic.consume" BasicConsume [u16] {
        queue: short, consumer_tag: short, no_local: bit, no_ack: bit, exclusive: bit, no_wait: bit, arguments: Table
    };
    60 21 "basic.consume-ok" BasicConsumeOk { consumer_tag: short };
    60 30 "basic.cancel" BasicCancel { consumer_tag: short, no_wait: bit };
    60 31 "basic.cancel-ok" BasicCancelOk { consumer_tag: short };
    60 40 "basic.publish" BasicPublish [u16] { exchange: short, routing_key: short, mandatory: bit, immediate: bit };
    60 50 "basic.return" BasicReturn { reply_code: u16, reply_text: short, exchange: short, routing_key: short };
    60 60 "basic.deliver" BasicDeliver
        { consumer_tag: short, delivery_tag: u64, redelivered: bit, exchange: short, routing_key: short };
    60 70 "basic.get" BasicGet [u16] { queue: short, no_ack: bit };
    60 71 "basic.get-ok" BasicGetOk
        { delivery_tag: u64, redelivered: bit, exchange: short, routing_key: short, message_count: u32 };
    60 72 "basic.get-empty" BasicGetEmpty [short] {};
    60 80 "basic.ack" BasicAck { delivery_tag: u64, multiple: bit };
    60 90 "basic.reject" BasicReject { delivery_tag: u64, requeue: bit };
    60 100 "basic.recover-async" BasicRecoverAsync { requeue: bit };
    60 110 "basic.recover" BasicRecover { requeue: bit };
    60 111 "basic.recover-ok" BasicRecoverOk {};
    60 120 "basic.nack" BasicNack { delivery_tag: u64, multiple: bit, requeue: bit };

    85 10 "confirm.select" ConfirmSelect { no_wait: bit };
    85 11 "confirm.select-ok" ConfirmSelectOk {};

    90 10 "tx.select" TxSelect {};
    90 11 "tx.select-ok" TxSelectOk {};
    90 20 "tx.commit" TxCommit {};
    90 21 "tx.commit-ok" TxCommitOk {};
    90 30 "tx.rollback" TxRollback {};
    90 31 "tx.rollback-ok" TxRollbackOk {};
}
