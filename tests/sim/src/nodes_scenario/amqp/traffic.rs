//! The publishers, and the consumers that share a queue.

use std::time::Duration;

use kubemq_amqp_client::protocol::Method;
use kubemq_amqp_client::{Connection, Delivery, Error, Properties};

use super::model::{Id, body, id_of};
use super::{AmqpClient, COPIES, ORDERS, WORK};
use crate::run::PlantedBug;

impl AmqpClient {
    pub(super) async fn publish(self) {
        while self.client.is_running() {
            let mut connection = self.connect().await;
            let channel = self.model.lock().add_channel();

            let result = self.publish_on(&mut connection, channel).await;
            self.check_end(result);

            if connection.confirms.contains(&false) {
                self.client.scenario.check(Err("a publish got a nack, although no queue has a bound".to_owned()));
            }
            let is_block = |notice: &&Method| matches!(notice, Method::ConnectionBlocked(_));
            let mut model = self.model.lock();
            model.stats.blocked += connection.notices.iter().filter(is_block).count() as u64;
            model.confirm(channel, connection.confirms.len());
        }
    }

    /// Publishes bursts, often without waiting for the confirms of the earlier ones.
    async fn publish_on(&self, connection: &mut Connection, channel: usize) -> Result<(), Error> {
        let mut published = 0;

        while self.client.is_running() && self.client.below(60) > 0 {
            for _ in 0..=self.client.below(4) {
                let body = body((channel, published), self.client.below(600));
                connection.put_message(ORDERS, "", &Properties::default(), body.as_bytes());
                if self.has_bug(PlantedBug::RepeatedPublish) {
                    connection.put_message("", COPIES[0], &Properties::default(), body.as_bytes());
                    self.client.sleep_up_to(1_000).await;
                    return connection.close().await;
                }
                published += 1;
            }
            if self.has_bug(PlantedBug::EarlyReceipt) {
                self.model.lock().confirm(channel, published);
            }

            match self.client.below(8) {
                0 => drop(connection.confirm(published - 1).await?),
                1 => {
                    connection.synchronize().await?;
                    check_all_confirmed(connection, published)?;
                }
                _ => connection.flush().await?,
            }
            self.client.sleep_up_to(200).await;
        }

        if self.client.below(2) == 0 {
            connection.close().await?;
            check_all_confirmed(connection, published)?;
        }
        Ok(())
    }

    pub(super) async fn consume(self) {
        while self.client.is_running() {
            let mut connection = self.connect().await;

            let result = self.consume_on(&mut connection).await;
            self.check_end(result);
        }
    }

    async fn consume_on(&self, connection: &mut Connection) -> Result<(), Error> {
        let since = self.model.lock().tick();
        connection.prefetch([1, 5, 50][self.client.below(3)]).await?;
        connection.consume(WORK).await?;

        let mut acks = Vec::new();
        while self.client.is_running() && self.client.below(100) > 0 {
            let Ok(delivery) = self.clock().timeout(Duration::from_secs(1), connection.delivery()).await else {
                continue;
            };
            let delivery = delivery?;
            let id = self.observe(&delivery, since)?;

            self.client.sleep_up_to(30).await;
            acks.extend(self.settle(connection, &delivery, id));
            if self.client.below(6) == 0 {
                connection.synchronize().await?;
                self.model.lock().commit_acks(std::mem::take(&mut acks));
            }
        }

        if self.client.below(2) == 0 {
            connection.close().await?;
            self.model.lock().commit_acks(acks);
        }
        connection.deliveries.iter().try_for_each(|delivery| self.observe(delivery, since).map(drop))
    }

    /// Reports a delivery from [`WORK`] to the model.
    pub(super) fn observe(&self, delivery: &Delivery, consuming_since: u64) -> Result<Id, Error> {
        let id = id_of(&delivery.text()).map_err(Error::Unexpected)?;
        let is_marked = delivery.redelivered && !self.has_bug(PlantedBug::UnmarkedRedelivery);

        let checked = self.model.lock().deliver(id, is_marked, consuming_since);
        self.client.scenario.check(checked);
        Ok(id)
    }

    /// Requeues, rejects or acknowledges a message. Returns it if it was acknowledged.
    fn settle(&self, connection: &mut Connection, delivery: &Delivery, id: Id) -> Option<Id> {
        match self.client.below(8) {
            0 => connection.put_reject(delivery, true),
            1 | 2 if self.has_bug(PlantedBug::DroppedDeadLetter) => connection.put_ack(delivery),
            1 | 2 => {
                self.model.lock().reject(id);
                connection.put_reject(delivery, false);
            }
            _ => {
                self.model.lock().acknowledge(id);
                if !self.has_bug(PlantedBug::EarlyResponse) || self.client.below(4) > 0 {
                    connection.put_ack(delivery);
                }
                return Some(id);
            }
        }
        None
    }
}

fn check_all_confirmed(connection: &Connection, published: usize) -> Result<(), Error> {
    if connection.confirms.len() == published {
        return Ok(());
    }

    Err(Error::Unexpected("a response before the confirms of earlier publishes".to_owned()))
}
