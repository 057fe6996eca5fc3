//! Dead-letter exchanges. Every way to die moves a message to its queue's forward queue, which the leader consumes.
//!
//! One chain stores the rewritten message in its targets and removes it here, so it is always in exactly one place.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Cause, ChannelId, Kind, Name};
use kubemq_formats::names::default_dead_letter_queue;
use kubemq_formats::{Dequeued, Message};
use kubemq_gateway::receive::Consumer;
use kubemq_gateway::send::Routed;
use kubemq_gateway::settle::Held;
use kubemq_gateway::{Caller, Error};
use kubemq_proto::amqp::{Envelope, FORWARDED_TAG, Table};
use kubemq_replica::Submitted;
use kubemq_replica::catalog::RETRY_BACKOFF;
use kubemq_status::LogLimiter;

use super::deaths::{self, has_reached_limit, is_cycle};
use crate::documents::{Address, Forwarding};
use crate::exception::{Code, Exception};
use crate::routing::{self, Route, Selector};
use crate::service::{Amqp, Dropped};

/// The max number of messages that are forwarded at once.
const MAX_TAKE: usize = 256;
/// How long one take waits for a message.
const TAKE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Forwards the messages of a forward queue until it is deleted.
pub(super) async fn run(amqp: &Amqp, id: ChannelId, name: Arc<str>) {
    let log = LogLimiter::default();
    let forward = async {
        loop {
            let Err(error) = forward_all(amqp, id, &name).await;
            if error.code != Code::ConnectionForced && log.admit(amqp.clock().now(), &()).is_some() {
                tracing::warn!(queue = &*name, %error, "dead letters wait for their dead-letter exchange; will retry");
            }
            amqp.clock().sleep(RETRY_BACKOFF).await;
        }
    };

    tokio::select! {
        biased;
        () = amqp.gateway().state().deleted(id) => {}
        () = forward => {}
    }
}

async fn forward_all(amqp: &Amqp, id: ChannelId, name: &str) -> Result<std::convert::Infallible, Exception> {
    let session = amqp.gateway().session(Caller::default());
    let consumer: Consumer = session.receiver().consumer(String::new(), name.to_owned())?.streaming();

    loop {
        let held = consumer.take(consumer.fetch(MAX_TAKE, session.after(TAKE_TIMEOUT))).await?;
        if held.channel_id() != Some(id) {
            continue;
        }

        let forwarding = amqp.read(|state| state.channel_by_id(id).map(Forwarding::of)).transpose()?.flatten();
        let forwarding = forwarding.ok_or_else(|| Code::NotFound.because("their queue has none any more"))?;
        Box::pin(Forwarder { amqp, forwarding, held }.forward()).await?;
    }
}

/// Forwards one batch. Dropping it releases the messages that are not forwarded.
struct Forwarder<'a> {
    amqp: &'a Amqp,
    forwarding: Forwarding,
    held: Held,
}

impl Forwarder<'_> {
    async fn forward(mut self) -> Result<(), Exception> {
        let deaths: Vec<_> = self.held.deliveries.iter().map(|delivery| delivery.death).collect();
        let messages = self.held.messages::<Dequeued>()?;
        let sequences: Vec<u64> = messages.iter().map(|message| message.sequence).collect();

        let mut commits = Vec::new();
        let mut result = Ok(());
        for (dequeued, death) in messages.into_iter().zip(deaths) {
            let death = death.unwrap_or(kubemq_broker::Death { cause: Cause::Rejected, attempts: 0 });
            match self.submit(dequeued, death).await {
                Ok(commit) => commits.push(commit),
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }

        for commit in commits {
            let rejection = Error::first_of(&commit.await?).filter(|error| *error != Error::AlreadySettled);
            result = result.and(rejection.map_or(Ok(()), |error| Err(error.into())));
        }
        self.held.restore(&sequences);
        result
    }

    async fn submit(&mut self, dequeued: Dequeued, death: kubemq_broker::Death) -> Result<Submitted, Exception> {
        let Dequeued { message, sequence, stored_at, .. } = dequeued;
        let Forwarding { queue, host, to } = self.forwarding.clone();

        let (envelope, keys) = self.rewrite(&message, death.cause, stored_at);
        let mut route = self.route(&envelope, &keys)?;

        let no_headers = Table::default();
        let headers = envelope.properties.headers.as_ref().unwrap_or(&no_headers);
        let has_targets = !route.queues.is_empty();
        route.queues.retain(|(_, queue)| !is_cycle(headers, &host.name_of(queue)));

        let mut tags = envelope.to_tags();
        tags.insert(FORWARDED_TAG.to_owned(), "true".to_owned());
        let routed = Routed {
            message: Message { tags, ..message.clone() },
            via: None,
            queues: &route.queues,
            ttl: None,
            delay: route.delay,
            priority: None,
        };

        // A message that has only waited for its time, or made way for others, is still work.
        let failure = (!matches!(death.cause, Cause::Expired | Cause::Overflow)).then_some((death, queue.as_str()));
        if !route.queues.is_empty() {
            match self.held.forward(sequence, routed, failure) {
                Ok(commit) => return Ok(commit),
                // These would block the others forever.
                Err(
                    Error::MessageTooLarge
                    | Error::InvalidTag(_)
                    | Error::Delay
                    | Error::TooManyQueues(_)
                    | Error::LargerThanQueue(_),
                ) => {
                    return self.keep(sequence, message, death).await;
                }
                Err(error) => return Err(error.into()),
            }
        }

        // A receive limit drops no message, even if its retries form a cycle.
        if to.keeps_unroutable || has_targets && has_reached_limit(headers) {
            return self.keep(sequence, message, death).await;
        }
        let why = if has_targets { Dropped::InCycle } else { Dropped::NoQueue };
        self.amqp.unroutable().record(&host, &envelope, why, self.amqp.clock().now());
        Ok(self.held.ack(&[sequence]))
    }

    /// Returns the envelope in which a dead letter is published, and its routing keys.
    fn rewrite(&self, message: &Message, cause: Cause, died_at: i64) -> (Envelope, Vec<Bytes>) {
        let Forwarding { queue, host, to } = &self.forwarding;
        let queue = host.name_of(queue.as_str());
        let mut envelope = Envelope::from_message(&message.tags, &queue, &message.id);

        let properties = &mut envelope.properties;
        let headers = properties.headers.get_or_insert_with(Table::default);
        let own_key = || vec![envelope.routing_key.clone()];
        let mut keys = routing::keys(&envelope.routing_key, Some(headers)).unwrap_or_else(|_| own_key());

        let death = deaths::Death {
            queue: &queue,
            cause,
            exchange: &envelope.exchange,
            keys: &keys,
            expiration: properties.expiration.take(),
            time: Duration::from_nanos(died_at.unsigned_abs()).as_secs(),
        };
        death.record(headers, message.tags.contains_key(FORWARDED_TAG));

        if let Some(key) = &to.routing_key {
            envelope.routing_key = key.clone();
            keys = vec![key.clone()];
        }
        envelope.exchange = to.exchange.clone();
        (envelope, keys)
    }

    fn route(&self, envelope: &Envelope, keys: &[Bytes]) -> Result<Route, Exception> {
        let host = &self.forwarding.host;
        let headers = envelope.properties.headers.as_ref();
        let selector = Selector { host, exchange: &envelope.exchange, keys, headers };

        Ok(self.amqp.read(|state| routing::route(state, selector))?.unwrap_or_default())
    }

    /// Makes a message that cannot be forwarded our own dead letter of its queue.
    async fn keep(
        &mut self,
        sequence: u64,
        message: Message,
        death: kubemq_broker::Death,
    ) -> Result<Submitted, Exception> {
        let queue = self.forwarding.queue.as_str();
        let name = Name::new(&default_dead_letter_queue(queue)).map_err(|error| Code::InternalError.because(error))?;
        let find = || {
            self.amqp.read(|state| state.channel(Kind::Queue, name.as_str()).map(|it| (it.id(), Arc::clone(it.name()))))
        };

        let queues = loop {
            match find() {
                Some(found) => break [found],
                None => {
                    self.amqp.commit_chain(vec![Address { kind: Kind::Queue, name: name.clone() }.create()]).await?
                }
            };
        };
        let routed = Routed { message, via: None, queues: &queues, ttl: None, delay: Duration::ZERO, priority: None };
        Ok(self.held.forward(sequence, routed, Some((death, queue)))?)
    }
}
