//! The methods of the classes `exchange` and `queue`.

use bytes::Bytes;
use kubemq_broker::Kind;
use kubemq_proto::amqp::Table;

use super::Channel;
use crate::documents::{ExchangeDeclaration, QueueDeclaration};
use crate::exception::{Code, Exception};
use crate::names::{GENERATED_PREFIX, REPLY_QUEUE_PREFIX, REPLY_TO, RESERVED_PREFIX, reserved_name};
use crate::protocol::{
    ExchangeBind, ExchangeBindOk, ExchangeDeclare, ExchangeDeclareOk, ExchangeDelete, ExchangeDeleteOk, ExchangeUnbind,
    ExchangeUnbindOk, QueueBind, QueueBindOk, QueueDeclare, QueueDeclareOk, QueueDelete, QueueDeleteOk, QueuePurge,
    QueuePurgeOk, QueueUnbind, QueueUnbindOk,
};
use crate::topology::{BindingDeclaration, Queue};

/// Returns a count as the protocol has it.
pub(super) fn count(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

impl Channel {
    pub(super) async fn declare_exchange(&self, method: ExchangeDeclare) -> Result<(), Exception> {
        let ExchangeDeclare { exchange, kind, passive, durable, auto_delete, internal, no_wait, arguments } = method;

        if passive {
            self.client.inspect_exchange(&exchange).await?;
        } else {
            let defaults = Table::default();
            let declaration = ExchangeDeclaration { kind, durable, auto_delete, internal, arguments, defaults };
            self.client.declare_exchange(&exchange, &declaration).await?;
        }
        self.respond_unless(no_wait, ExchangeDeclareOk)
    }

    pub(super) async fn delete_exchange(&self, method: ExchangeDelete) -> Result<(), Exception> {
        self.client.delete_exchange(&method.exchange, method.if_unused).await?;

        self.respond_unless(method.no_wait, ExchangeDeleteOk)
    }

    pub(super) async fn bind_exchange(&self, method: ExchangeBind) -> Result<(), Exception> {
        let ExchangeBind { destination, source, routing_key: key, no_wait, arguments } = method;
        let binding = BindingDeclaration { source, destination_kind: Kind::Exchange, destination, key, arguments };

        self.client.bind(&binding).await?;
        self.respond_unless(no_wait, ExchangeBindOk)
    }

    pub(super) async fn unbind_exchange(&self, method: ExchangeUnbind) -> Result<(), Exception> {
        let ExchangeUnbind { destination, source, routing_key: key, no_wait, arguments } = method;
        let binding = BindingDeclaration { source, destination_kind: Kind::Exchange, destination, key, arguments };

        self.client.unbind(&binding).await?;
        self.respond_unless(no_wait, ExchangeUnbindOk)
    }

    pub(super) async fn declare_queue(&mut self, method: QueueDeclare) -> Result<(), Exception> {
        let no_wait = method.no_wait;
        if method.queue == REPLY_TO || String::from_utf8_lossy(&method.queue).contains(REPLY_QUEUE_PREFIX) {
            return self.probe_reply_queue(method.queue, no_wait).await;
        }

        let queue = self.find_or_create(method).await?;
        let name = self.client.host.name_of(queue.channel());
        self.last_queue = Some(name.clone());
        if no_wait {
            return Ok(());
        }

        let (messages, consumers) = self.client.count(&queue).await?;
        self.respond(QueueDeclareOk { queue: name, message_count: count(messages), consumer_count: count(consumers) })
    }

    async fn find_or_create(&self, method: QueueDeclare) -> Result<Queue, Exception> {
        let QueueDeclare { queue: name, passive, durable, exclusive, auto_delete, arguments, .. } = method;
        if passive {
            return self.client.inspect_queue(&self.queue_name(name)?).await;
        }

        // Only the broker chooses such names, even if the queue exists.
        if name.starts_with(RESERVED_PREFIX) {
            return Err(reserved_name("queue", &name));
        }

        let declaration = QueueDeclaration { durable, exclusive, auto_delete, arguments, defaults: Table::default() };
        let (queue, claim) = if name.is_empty() {
            self.client.declare_generated(GENERATED_PREFIX, &declaration).await?
        } else {
            self.client.open_queue(&name, &declaration, false).await?
        };

        if let Some(claim) = claim {
            self.connection.keep_exclusive(queue.id, claim);
        }
        Ok(queue)
    }

    /// Clients declare the pseudo-queue of direct reply-to to learn that it is supported, and a responder declares the
    /// address of a reply to learn whether its requester is still there.
    async fn probe_reply_queue(&self, queue: Bytes, no_wait: bool) -> Result<(), Exception> {
        let channel = self.client.host.channel(&queue);
        let exists = |state: &kubemq_broker::State| Ok(state.channel(Kind::Queue, &channel).map(drop));

        if queue != REPLY_TO && self.client.amqp.find(exists).await?.is_none() {
            return Err(self.client.host.not_found(Kind::Queue, &queue));
        }
        self.respond_unless(no_wait, QueueDeclareOk { queue: queue.clone(), message_count: 0, consumer_count: 1 })
    }

    pub(super) async fn bind_queue(&self, method: QueueBind) -> Result<(), Exception> {
        let QueueBind { queue, exchange, routing_key, no_wait, arguments } = method;

        self.client.bind(&self.queue_binding(queue, exchange, routing_key, arguments)?).await?;
        self.respond_unless(no_wait, QueueBindOk)
    }

    pub(super) async fn unbind_queue(&self, method: QueueUnbind) -> Result<(), Exception> {
        let QueueUnbind { queue, exchange, routing_key, arguments } = method;

        self.client.unbind(&self.queue_binding(queue, exchange, routing_key, arguments)?).await?;
        self.respond(QueueUnbindOk)
    }

    fn queue_binding(
        &self,
        queue: Bytes,
        source: Bytes,
        key: Bytes,
        arguments: Table,
    ) -> Result<BindingDeclaration, Exception> {
        let key_is_name = queue.is_empty() && key.is_empty();
        let destination = self.queue_name(queue)?;
        let key = if key_is_name { destination.clone() } else { key };

        Ok(BindingDeclaration { source, destination_kind: Kind::Queue, destination, key, arguments })
    }

    pub(super) async fn purge_queue(&self, method: QueuePurge) -> Result<(), Exception> {
        let messages = self.client.purge_queue(&self.queue_name(method.queue)?).await?;

        self.respond_unless(method.no_wait, QueuePurgeOk { message_count: count(messages) })
    }

    pub(super) async fn delete_queue(&self, method: QueueDelete) -> Result<(), Exception> {
        let QueueDelete { queue, if_unused, if_empty, no_wait } = method;
        let messages = self.client.delete_queue(&self.queue_name(queue)?, if_unused, if_empty).await?;

        self.respond_unless(no_wait, QueueDeleteOk { message_count: count(messages) })
    }

    /// Replaces an empty name with that of the queue that this channel has declared last.
    pub(super) fn queue_name(&self, name: Bytes) -> Result<Bytes, Exception> {
        if !name.is_empty() {
            return Ok(name);
        }

        self.last_queue.clone().ok_or_else(|| Code::NotFound.because("no previously declared queue"))
    }
}
