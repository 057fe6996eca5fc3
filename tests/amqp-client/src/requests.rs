//! The common requests. Others go through [`Connection::call`].

use crate::connection::unexpected;
use crate::protocol::{
    BasicAck, BasicConsume, BasicGet, BasicQos, BasicReject, ChannelFlow, ConnectionClose, ExchangeDeclare, Method,
    QueueBind, QueueDeclare, QueueDeclareOk, QueueDelete,
};
use crate::{Connection, Delivery, Properties, Result, Table, field};

impl Connection {
    /// Declares a durable exchange.
    pub async fn declare_exchange(&mut self, name: &str, kind: &str, arguments: Table) -> Result<()> {
        let method = ExchangeDeclare {
            exchange: field(name),
            kind: field(kind),
            durable: true,
            arguments,
            ..Default::default()
        };

        self.call(method).await.map(drop)
    }

    /// Declares a durable queue.
    pub async fn declare(&mut self, queue: &str, arguments: Table) -> Result<()> {
        let method = QueueDeclare { queue: field(queue), durable: true, arguments, ..Default::default() };

        self.declare_with(method).await.map(drop)
    }

    /// Declares an exclusive queue, and returns its name.
    pub async fn declare_exclusive(&mut self, queue: &str) -> Result<String> {
        let declared = self.declare_with(QueueDeclare { queue: field(queue), exclusive: true, ..Default::default() });

        Ok(String::from_utf8_lossy(&declared.await?.queue).into_owned())
    }

    /// Declares a queue passively, which returns its counts.
    pub async fn inspect(&mut self, queue: &str) -> Result<QueueDeclareOk> {
        self.declare_with(QueueDeclare { queue: field(queue), passive: true, ..Default::default() }).await
    }

    async fn declare_with(&mut self, method: QueueDeclare) -> Result<QueueDeclareOk> {
        match self.call(method).await? {
            Method::QueueDeclareOk(declared) => Ok(declared),
            other => Err(unexpected(other)),
        }
    }

    /// Binds a queue to an exchange.
    pub async fn bind(&mut self, queue: &str, exchange: &str, key: &str) -> Result<()> {
        let method =
            QueueBind { queue: field(queue), exchange: field(exchange), routing_key: field(key), ..Default::default() };

        self.call(method).await.map(drop)
    }

    /// Deletes a queue.
    pub async fn delete(&mut self, queue: &str) -> Result<()> {
        self.call(QueueDelete { queue: field(queue), ..Default::default() }).await.map(drop)
    }

    /// Publishes a message without properties, and waits for its ack.
    pub async fn publish(&mut self, exchange: &str, key: &str, body: &str) -> Result<()> {
        self.publish_with(exchange, key, &Properties::default(), body).await
    }

    /// Publishes a message, and waits for its ack.
    pub async fn publish_with(&mut self, exchange: &str, key: &str, properties: &Properties, body: &str) -> Result<()> {
        let index = self.put_message(exchange, key, properties, body.as_bytes());

        if self.confirm(index).await? { Ok(()) } else { Err(unexpected("a nack")) }
    }

    /// Waits for the confirm of a message, and returns whether it is an ack.
    pub async fn confirm(&mut self, index: usize) -> Result<bool> {
        self.wait_for(|connection| connection.confirms.get(index).copied()).await
    }

    /// Sets the prefetch of later consumers.
    pub async fn prefetch(&mut self, count: u16) -> Result<()> {
        self.call(BasicQos { prefetch_count: count, ..Default::default() }).await.map(drop)
    }

    /// Starts a consumer that acknowledges its deliveries.
    pub async fn consume(&mut self, queue: &str) -> Result<()> {
        self.call(BasicConsume { queue: field(queue), ..Default::default() }).await.map(drop)
    }

    /// Waits for the next delivery.
    pub async fn delivery(&mut self) -> Result<Delivery> {
        self.wait_for(|connection| connection.deliveries.pop_front()).await
    }

    /// Waits for the next return, cancellation or change of blocking.
    pub async fn notice(&mut self) -> Result<Method> {
        self.wait_for(|connection| connection.notices.pop_front()).await
    }

    /// Gets one message, which must then be settled.
    pub async fn get(&mut self, queue: &str) -> Result<Option<Delivery>> {
        match self.call(BasicGet { queue: field(queue), no_ack: false }).await? {
            Method::BasicGetOk(_) => Ok(self.deliveries.pop_back()),
            Method::BasicGetEmpty(_) => Ok(None),
            other => Err(unexpected(other)),
        }
    }

    /// Adds an ack to the output.
    pub fn put_ack(&mut self, delivery: &Delivery) {
        self.put(BasicAck { delivery_tag: delivery.tag, multiple: false });
    }

    /// Adds a rejection to the output.
    pub fn put_reject(&mut self, delivery: &Delivery, requeue: bool) {
        self.put(BasicReject { delivery_tag: delivery.tag, requeue });
    }

    /// Makes a request that changes nothing. Its response follows the commit of all earlier requests.
    pub async fn synchronize(&mut self) -> Result<()> {
        self.call(ChannelFlow { active: true }).await.map(drop)
    }

    /// Closes the connection, and waits for the broker's response.
    pub async fn close(&mut self) -> Result<()> {
        self.call(ConnectionClose { reply_code: 200, ..Default::default() }).await.map(drop)
    }
}
