//! The checks after the faults and the clients have ended.

use std::time::Duration;

use kubemq_amqp_client::{Delivery, Error};
use kubemq_broker::{Channel, Kind, State};
use kubemq_formats::names::is_forward_queue;

use super::model::{Contents, Id, id_of};
use super::{AmqpClient, COPIES, FAILED, RETRY, WORK, tenants};
use crate::cluster::CONVERGENCE_TIMEOUT;

/// By then, a connection whose client has left has stored all that it will.
const CLEANUP_TIME: Duration = Duration::from_secs(5);

impl AmqpClient {
    /// Returns a summary of the work done.
    pub(super) async fn check_final_state(&self) -> Result<String, String> {
        let cluster = &self.client.scenario.cluster;
        cluster.wait_until_converged().await?;
        cluster.world().sleep(CLEANUP_TIME).await;
        self.wait_until_idle().await?;

        let contents = Contents {
            copies: [self.ids_in(COPIES[0]).await?, self.ids_in(COPIES[1]).await?],
            work: self.ids_in(WORK).await?,
            failed: [self.ids_in(FAILED[0]).await?, self.ids_in(FAILED[1]).await?],
        };
        let model = self.model.lock();
        model.check_contents(&contents)?;

        Ok(format!(
            "{} messages, {} dead letters, {:?}",
            contents.copies[0].len(),
            contents.failed[0].len(),
            model.stats
        ))
    }

    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Option<T> {
        let cluster = &self.client.scenario.cluster;

        cluster.inspect(cluster.leader()?, |running| running.node.gateway().state().read_local(read))
    }

    /// Waits until no dead letter is on its way, and no exclusive queue is left.
    async fn wait_until_idle(&self) -> Result<(), String> {
        let is_busy = |queue: &&Channel| {
            let is_passage = is_forward_queue(queue.name()) || &**queue.name() == RETRY;
            queue.name().starts_with(tenants::PREFIX) || (is_passage && queue.waiting() > 0)
        };

        let clock = self.clock();
        let deadline = clock.now() + CONVERGENCE_TIMEOUT;
        loop {
            match self.read(|state| state.channels(Kind::Queue).find(is_busy).map(|queue| queue.name().to_string())) {
                Some(None) => return Ok(()),
                queue if clock.now() > deadline => return Err(format!("the queue {queue:?} is never cleared")),
                _ => clock.sleep(Duration::from_millis(100)).await,
            }
        }
    }

    async fn ids_in(&self, queue: &str) -> Result<Vec<Id>, String> {
        let since = self.model.lock().tick();
        let deliveries = Box::pin(self.take_all(queue)).await.map_err(|error| format!("{queue}: {error}"))?;

        let id = |delivery: &Delivery| match queue {
            WORK => self.observe(delivery, since).map_err(|error| error.to_string()),
            _ => id_of(&delivery.text()),
        };
        deliveries.iter().map(id).collect()
    }

    /// Consumes as many messages as the queue stores. None may be held any more, and no other consumer may be left.
    async fn take_all(&self, queue: &str) -> Result<Vec<Delivery>, Error> {
        let mut connection = self.connect().await;
        let consumers = connection.inspect(queue).await?.consumer_count;
        if consumers > 0 {
            return Err(Error::Unexpected(format!("a count of {consumers} consumers, although all have ended")));
        }

        let stored = self.read(|state| state.channel(Kind::Queue, queue).map(Channel::waiting)).flatten();
        connection.consume(queue).await?;
        connection.wait_for(|connection| (Some(connection.deliveries.len() as u64) == stored).then_some(())).await?;

        connection.close().await?;
        Ok(connection.deliveries.into())
    }
}
