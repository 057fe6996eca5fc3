//! The declaration of a queue, and where its dead letters go.

use bytes::{BufMut as _, Bytes, BytesMut};
use kubemq_broker::{Channel, Kind, Name, Operation};
use kubemq_formats::names::forward_queue;
use kubemq_proto::amqp::Table;

use super::{
    Address, DECLARATION, DeadLetterExchange, Declared, FORWARDING, Unreadable, put_field, take_field, take_flag,
    take_table, take_text,
};
use crate::exception::Exception;
use crate::names::VirtualHost;

/// What a client states about a queue.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueDeclaration {
    /// Whether an auto-delete queue outlives consumers that the broker ends. Every queue is stored durably.
    pub durable: bool,
    /// Whether it belongs to the connection that declares it, and ends with that.
    pub exclusive: bool,
    /// Whether it is deleted with its last consumer.
    pub auto_delete: bool,
    /// Its arguments.
    pub arguments: Table,
    /// Arguments from an imported policy, which are never compared. Where `arguments` has the same, the lower number
    /// applies, or else that of `arguments`.
    pub defaults: Table,
}

impl QueueDeclaration {
    /// Checks and interprets the arguments. `queue` describes the queue in errors.
    pub(crate) fn interpret(&self, queue: &str) -> Result<Declared, Exception> {
        Declared::parse(self, queue)
    }
}

/// The document of a declared queue.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct StoredQueue {
    pub declaration: QueueDeclaration,
    pub host: VirtualHost,
    /// The client that has every right on a server-named queue. Empty for other queues.
    pub creator: String,
}

impl StoredQueue {
    pub(crate) fn encode(&self) -> Bytes {
        let QueueDeclaration { durable, exclusive, auto_delete, arguments, defaults } = &self.declaration;
        let mut out = BytesMut::new();

        for flag in [*durable, *exclusive, *auto_delete] {
            out.put_u8(flag.into());
        }
        arguments.encode(&mut out);
        defaults.encode(&mut out);

        put_field(&mut out, self.host.name().as_bytes());
        put_field(&mut out, self.creator.as_bytes());
        out.freeze()
    }

    /// Returns `None` for a queue that no client has declared.
    pub(crate) fn of(queue: &Channel) -> Result<Option<Self>, Unreadable> {
        let document = queue.documents().get(DECLARATION).filter(|_| queue.kind() == Kind::Queue);
        let Some(mut from) = document.cloned() else { return Ok(None) };

        let declaration = QueueDeclaration {
            durable: take_flag(&mut from)?,
            exclusive: take_flag(&mut from)?,
            auto_delete: take_flag(&mut from)?,
            arguments: take_table(&mut from)?,
            defaults: take_table(&mut from)?,
        };
        Ok(Some(Self { declaration, host: VirtualHost::new(&take_text(&mut from)?), creator: take_text(&mut from)? }))
    }

    /// Returns what the arguments mean. They were checked before they were stored.
    pub(crate) fn declared(&self) -> Result<Declared, Unreadable> {
        self.declaration.interpret("").map_err(|_| Unreadable)
    }

    /// Returns where the dead letters of this queue go, if it has a dead-letter exchange.
    pub(crate) fn forwarding(&self, queue: &Name) -> Result<Option<Forwarding>, Unreadable> {
        let forwarding = |to| Forwarding { queue: queue.clone(), host: self.host.clone(), to };

        Ok(self.declared()?.dead_letter_exchange.map(forwarding))
    }

    /// Returns the operation that prepares the forward queue, provided that `queue` then has this declaration.
    pub(crate) fn prepare_forward_queue(&self, queue: &Address) -> Result<Option<Operation>, Unreadable> {
        let Some(forwarding) = self.forwarding(&queue.name)? else { return Ok(None) };
        let name = Name::new(&forward_queue(queue.name.as_str())).map_err(|_| Unreadable)?;
        let forward = Address { kind: Kind::Queue, name };

        let steps = vec![
            queue.require_document(DECLARATION, self.encode()),
            forward.create(),
            forward.put(vec![(FORWARDING.into(), forwarding.encode())]),
        ];
        Ok(Some(Operation::Chain { steps }))
    }
}

/// The document of a forward queue. That outlives its queue until it is empty, and so has a copy of what it needs.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Forwarding {
    /// The channel in which the messages have died.
    pub queue: Name,
    pub host: VirtualHost,
    pub to: DeadLetterExchange,
}

impl Forwarding {
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        put_field(&mut out, self.queue.as_bytes());
        put_field(&mut out, self.host.name().as_bytes());

        put_field(&mut out, &self.to.exchange);
        out.put_u8(self.to.keeps_unroutable.into());
        out.put_u8(self.to.routing_key.is_some().into());
        if let Some(key) = &self.to.routing_key {
            put_field(&mut out, key);
        }
        out.freeze()
    }

    pub(crate) fn of(forward_queue: &Channel) -> Result<Option<Self>, Unreadable> {
        let Some(mut from) = forward_queue.documents().get(FORWARDING).cloned() else { return Ok(None) };

        let queue = Name::from_bytes(take_field(&mut from)?).map_err(|_| Unreadable)?;
        let host = VirtualHost::new(&take_text(&mut from)?);
        let to = DeadLetterExchange {
            exchange: take_field(&mut from)?,
            keeps_unroutable: take_flag(&mut from)?,
            routing_key: take_flag(&mut from)?.then(|| take_field(&mut from)).transpose()?,
        };
        Ok(Some(Self { queue, host, to }))
    }
}
