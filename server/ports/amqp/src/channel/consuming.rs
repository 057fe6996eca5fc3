//! The methods with which a client receives and settles messages.

use std::sync::Arc;

use bytes::Bytes;
use kubemq_policy::access::Action;
use kubemq_replica::LEADER_RETRY_BACKOFF;
use kubemq_runtime::sync::oneshot;

use super::consumer::Consumer;
use super::declarations::count;
use super::deliveries::{Recipient, Settlement};
use super::source::{Source, is_transient};
use super::{Channel, Mode};
use crate::documents::QueueDeclaration;
use crate::exception::{Code, Exception, shown};
use crate::names::{self, REPLY_QUEUE_PREFIX, REPLY_TO};
use crate::protocol::{
    BasicCancel, BasicCancelOk, BasicConsume, BasicConsumeOk, BasicGet, BasicGetEmpty, BasicQos, BasicQosOk,
    BasicRecoverOk,
};
use crate::service::Claim;

/// The max number of consumers on one channel.
pub const MAX_CONSUMERS: usize = 10_000;
/// How often `basic.get` tries again while the node cannot deliver.
const MAX_GET_RETRIES: usize = 100;

/// A channel's hold on a running consumer.
pub(super) struct Subscription {
    /// Dropping it stops the consumer.
    stop: oneshot::Sender<()>,
    /// It closes when the consumer has stopped.
    stopped: oneshot::Receiver<()>,
    claims: Vec<Claim>,
}

impl Subscription {
    /// Stops consumers, and returns what they hold in their queues.
    pub(super) async fn stop_all(subscriptions: impl IntoIterator<Item = Self>) -> Vec<Claim> {
        let stopping: Vec<_> =
            subscriptions.into_iter().map(|Self { stopped, claims, .. }| (stopped, claims)).collect();

        let mut all = Vec::new();
        for (stopped, claims) in stopping {
            stopped.await.ok();
            all.extend(claims);
        }
        all
    }
}

impl Channel {
    pub(super) fn set_prefetch(&mut self, method: &BasicQos) -> Result<(), Exception> {
        if method.prefetch_size != 0 {
            return Err(Code::NotImplemented.because(format_args!("prefetch_size!=0 ({})", method.prefetch_size)));
        }

        // The response comes before the deliveries that a higher limit allows.
        self.reply(BasicQosOk);
        if method.global || self.connection.capabilities.global_prefetch {
            self.deliveries.set_global_prefetch(method.prefetch_count);
        } else {
            self.consumer_prefetch = method.prefetch_count;
        }
        Ok(())
    }

    pub(super) async fn consume(&mut self, method: BasicConsume) -> Result<(), Exception> {
        let tag = self.unused_tag(&method.consumer_tag)?;
        let mut claims = Vec::new();

        let queue = if method.queue == REPLY_TO {
            self.create_reply_queue(&tag, method.no_ack, &mut claims).await?
        } else {
            self.queue_name(method.queue)?
        };
        let (recorded, claim) = self.client.add_consumer(&queue, method.exclusive, &method.arguments).await?;
        claims.push(claim);
        self.respond_unless(method.no_wait, BasicConsumeOk { consumer_tag: tag.clone() })?;

        let (stop, stopping) = oneshot::channel();
        let (running, stopped) = oneshot::channel();
        self.subscriptions.insert(tag.clone(), Subscription { stop, stopped, claims });

        let prefetch = (!method.no_ack).then_some(self.consumer_prefetch);
        let consumer = Consumer::new(Arc::clone(&self.deliveries), tag, recorded, prefetch);
        let run = async move {
            consumer.run(stopping).await;
            running.send(()).ok();
        };
        self.connection.group.spawn("amqp-consumer", Box::pin(run));
        Ok(())
    }

    /// Returns the tag for a new consumer.
    fn unused_tag(&mut self, stated: &[u8]) -> Result<Bytes, Exception> {
        // These were canceled because their queues were deleted.
        self.subscriptions.retain(|_, subscription| !subscription.stop.is_closed());

        if self.subscriptions.len() >= MAX_CONSUMERS {
            return Err(Code::NotAllowed.because(format_args!("a channel may have at most {MAX_CONSUMERS} consumers")));
        }
        if self.subscriptions.contains_key(stated) {
            return Err(Code::NotAllowed.because(format_args!("attempt to reuse consumer tag '{}'", shown(stated))));
        }

        let random = &self.client.session.runtime().random;
        Ok(if stated.is_empty() { names::generate("amq.ctag-", random) } else { Bytes::copy_from_slice(stated) })
    }

    /// Creates the queue behind direct reply-to, and returns its name.
    async fn create_reply_queue(
        &mut self,
        tag: &Bytes,
        no_ack: bool,
        claims: &mut Vec<Claim>,
    ) -> Result<Bytes, Exception> {
        if !no_ack {
            return Err(Code::PreconditionFailed.because("reply consumer cannot acknowledge"));
        }
        if self.reply_queue.is_some() {
            return Err(Code::PreconditionFailed.because("reply consumer already set"));
        }

        let declaration = QueueDeclaration { exclusive: true, ..QueueDeclaration::default() };
        let (queue, claim) = self.client.declare_generated(REPLY_QUEUE_PREFIX, &declaration).await?;
        claims.extend(claim);

        let name = self.client.host.name_of(queue.channel());
        self.reply_queue = Some((name.clone(), tag.clone()));
        Ok(name)
    }

    pub(super) async fn cancel(&mut self, method: BasicCancel) -> Result<(), Exception> {
        let BasicCancel { consumer_tag, no_wait } = method;
        self.reply_queue.take_if(|(_, tag)| *tag == consumer_tag);

        let claims = Subscription::stop_all(self.subscriptions.remove(&consumer_tag)).await;
        Claim::release_all(claims).await;
        self.respond_unless(no_wait, BasicCancelOk { consumer_tag })
    }

    pub(super) async fn get(&mut self, method: BasicGet) -> Result<(), Exception> {
        let name = self.queue_name(method.queue)?;
        let queue = self.client.use_queue(&name, Action::Read).await?;
        if !self.client.record_use(&queue).await? {
            return Err(self.client.host.not_found(kubemq_broker::Kind::Queue, &name));
        }

        let source = Source::new(&self.client, &queue)?;
        let mut retries = 0..MAX_GET_RETRIES;
        let held = loop {
            match source.take(1, std::time::Duration::ZERO).await {
                Err(error) if is_transient(&error) && retries.next().is_some() => {
                    self.client.amqp.clock().sleep(LEADER_RETRY_BACKOFF).await;
                }
                result => break result?,
            }
        };
        let Some(held) = held else { return self.respond(BasicGetEmpty) };

        let (remaining, _) = self.client.count(&queue).await?;
        let recipient = Recipient::Get { remaining: count(remaining) };
        self.deliveries.deliver(held, &source, recipient, method.no_ack)?.finish().await;
        Ok(())
    }

    pub(super) fn settle(&mut self, tag: u64, multiple: bool, settlement: Settlement) -> Result<(), Exception> {
        let deliveries = self.deliveries.take(tag, multiple)?;

        match &mut self.mode {
            Mode::Transactional(transaction) if !deliveries.is_empty() => {
                transaction.settlements.push((deliveries, settlement));
            }
            _ => self.deliveries.settle(deliveries, settlement),
        }
        Ok(())
    }

    pub(super) async fn recover(&mut self, requeue: bool, responds: bool) -> Result<(), Exception> {
        if !requeue {
            return Err(Code::NotImplemented.because("requeue=false"));
        }

        self.deliveries.settle_all(Settlement::Requeue);
        self.wait_for_commits().await?;
        self.respond_unless(!responds, BasicRecoverOk)
    }
}
