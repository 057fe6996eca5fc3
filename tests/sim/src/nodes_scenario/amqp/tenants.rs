//! Clients that declare an exclusive queue under the same name again and again, at any node.
//!
//! Each of these queues has a key of its own, which is also the tag of its consumer and the body of its messages.

use std::time::Duration;

use kubemq_amqp_client::protocol::{BasicConsume, Method};
use kubemq_amqp_client::{Connection, Delivery, Error, field};

use super::AmqpClient;
use crate::run::PlantedBug;

/// The start of the names of the exclusive queues.
pub(super) const PREFIX: &str = "tenant-";
const EXCHANGE: &str = "amq.direct";
const NOT_FOUND: u16 = 404;
const RESOURCE_LOCKED: u16 = 405;
/// How long after the loss of its queue a connection may still be open, if its node was given up.
const CLOSE_DELAY: Duration = Duration::from_secs(10);

impl AmqpClient {
    pub(super) async fn own_queues(self) {
        let mut generation = 0;

        while self.client.is_running() {
            let mut connection = self.connect().await;

            match self.own_queues_on(&mut connection, &mut generation).await {
                Err(error @ Error::ChannelClosed(NOT_FOUND, _)) => {
                    let end = self.clock().timeout(CLOSE_DELAY, connection.failure()).await;
                    self.check_end(Err(end.unwrap_or(error)));
                }
                result => self.check_end(result),
            }
        }
    }

    async fn own_queues_on(&self, connection: &mut Connection, generation: &mut u64) -> Result<(), Error> {
        let queue = format!("{PREFIX}{}", self.client.number);
        let mut stale = None;

        loop {
            // The broker may still be ending the previous connection.
            while let Err(error) = connection.declare_exclusive(&queue).await {
                let Error::ChannelClosed(RESOURCE_LOCKED, _) = error else { return Err(error) };
                self.client.sleep_up_to(500).await;
            }
            self.model.lock().stats.exclusive_queues += 1;

            *generation += 1;
            stale = Some(Box::pin(self.use_queue(connection, &queue, *generation, stale)).await?);

            self.client.sleep_up_to(4_000).await;
            connection.inspect(&queue).await?;
            if !self.client.is_running() || self.client.below(3) == 0 {
                return if self.client.below(2) == 0 { connection.close().await } else { Ok(()) };
            }
            connection.delete(&queue).await?;
        }
    }

    /// Sends a message through a new queue, despite the binding and the `stale` delivery of the queue before it. Returns
    /// the delivery, which is not settled.
    async fn use_queue(
        &self,
        connection: &mut Connection,
        queue: &str,
        generation: u64,
        stale: Option<Delivery>,
    ) -> Result<Delivery, Error> {
        let key = format!("{queue}.{generation}");
        let earlier_key = format!("{queue}.{}", generation - 1);
        connection.bind(queue, EXCHANGE, &key).await?;
        if self.has_bug(PlantedBug::InheritedBinding) {
            connection.bind(queue, EXCHANGE, &earlier_key).await?;
        }

        connection.publish(EXCHANGE, &earlier_key, &earlier_key).await?;
        connection.publish(EXCHANGE, &key, &key).await?;
        if let Some(stale) = stale {
            connection.put_ack(&stale);
        }

        connection.notices.clear();
        connection.call(BasicConsume { queue: field(queue), consumer_tag: field(&key), ..Default::default() }).await?;
        loop {
            let delivery = connection.wait_for(|connection| next_delivery(connection, &key)).await??;
            if delivery.consumer != delivery.body {
                return Err(Error::Unexpected(format!("{}, a message of an earlier queue", delivery.text())));
            }
            if delivery.consumer == key {
                return Ok(delivery);
            }
        }
    }
}

/// Takes a delivery, or the notice that the queue of this consumer is gone.
fn next_delivery(connection: &mut Connection, consumer: &str) -> Option<Result<Delivery, Error>> {
    let cancels = |notice: &Method| matches!(notice, Method::BasicCancel(cancel) if cancel.consumer_tag == consumer);
    if connection.notices.iter().any(cancels) {
        return Some(Err(Error::ChannelClosed(NOT_FOUND, format!("the consumer {consumer} was canceled"))));
    }

    connection.deliveries.pop_front().map(Ok)
}
