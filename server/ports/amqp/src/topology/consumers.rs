//! Recording consumers in their queue, which decides about exclusive and single active consumers for the whole cluster.
//!
//! Under `x-single-active-consumer`, the names of the documents ascend in the order of their commits, and the first
//! consumer is the active one.

use bytes::Bytes;
use kubemq_broker::{Channel, Kind, Step};
use kubemq_policy::access::Action;
use kubemq_proto::amqp::Table;

use super::{Client, Queue};
use crate::documents::{
    CONSUMERS, ConsumerName, EXCLUSIVE_CONSUMERS, Holder, SHARED_CONSUMERS, Unreadable, check_consumer_arguments,
};
use crate::exception::{Code, Exception};
use crate::service::{Claim, Claimed};

/// A consumer that its queue has recorded.
pub(crate) struct RecordedConsumer {
    pub queue: Queue,
    document: Bytes,
}

impl RecordedConsumer {
    /// Returns whether the consumer may receive messages from `queue`.
    pub(crate) fn is_active_in(&self, queue: &Channel) -> bool {
        let is_first = || queue.documents().list(CONSUMERS).next().is_some_and(|(name, _)| name == self.document);

        !self.queue.declared.has_single_active_consumer || is_first()
    }
}

impl Client {
    /// Adds a consumer to a queue.
    pub(crate) async fn add_consumer(
        &self,
        name: &[u8],
        is_exclusive: bool,
        arguments: &Table,
    ) -> Result<(RecordedConsumer, Claim), Exception> {
        let subject = self.host.describe(Kind::Queue, name);
        let holder = self.holder.ok_or_else(|| Code::NotAllowed.because("only a connection can consume"))?;
        check_consumer_arguments(arguments, &subject)?;

        let rivals = if is_exclusive { CONSUMERS } else { EXCLUSIVE_CONSUMERS };
        loop {
            let queue = self.use_queue(name, Action::Read).await?;

            if let Some(rival) = self.first_consumer(&queue, rivals)? {
                if self.amqp.is_alive(rival.holder.owner).await {
                    return Err(Code::AccessRefused.because(format_args!("{subject} in exclusive use")));
                }
                // The queue gets a consumer again, so it stays even if it is auto-delete.
                self.amqp.remove(vec![Claimed { auto_delete: false, ..rival }.removal()]).await?;
                continue;
            }

            let (position, is_last) = self.next_position(&queue);
            let number = self.amqp.next_number();
            let document = ConsumerName { is_exclusive, position, owner: holder.owner, number }.encode();

            let address = queue.address.clone();
            let mut steps = vec![address.require_id(queue.id), address.require_none(rivals)];
            steps.extend(is_last);
            steps.push(address.put(vec![(document.clone(), holder.encode())]));

            let auto_delete = queue.stored.as_ref().is_some_and(|stored| stored.declaration.auto_delete);
            let durable = queue.stored.as_ref().is_some_and(|stored| stored.declaration.durable);
            let claimed = Claimed { queue: address, document: document.clone(), holder, auto_delete, durable };
            let claim = self.amqp.claim(claimed);
            if self.amqp.commit_chain(steps).await? {
                return Ok((RecordedConsumer { queue, document }, claim));
            }
            claim.forget();
        }
    }

    fn first_consumer(&self, queue: &Queue, prefix: &[u8]) -> Result<Option<Claimed>, Unreadable> {
        self.amqp.read(|state| {
            let Some(channel) = state.channel_by_id(queue.id) else { return Ok(None) };
            let first = channel.documents().list(prefix).next();

            first.map(|(name, holder)| Claimed::of(channel, name, Holder::decode(holder)?)).transpose()
        })
    }

    /// Returns the position of a new consumer, and the guard that keeps it from overtaking the active one.
    fn next_position(&self, queue: &Queue) -> (u64, Option<Step>) {
        if !queue.declared.has_single_active_consumer {
            return (0, None);
        }

        let last = self.amqp.read(|state| {
            let (name, holder) = state.channel_by_id(queue.id)?.documents().list(SHARED_CONSUMERS).last()?;
            Some((Bytes::copy_from_slice(name), holder.clone()))
        });
        let Some((name, holder)) = last else { return (0, Some(queue.address.require_none(CONSUMERS))) };

        let position = ConsumerName::position_in(&name).unwrap_or(0);
        (position + 1, Some(queue.address.require_document(name, holder)))
    }
}
