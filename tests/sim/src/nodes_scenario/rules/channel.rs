//! The calls that clients make on one channel. Each is recorded in the channel's [`History`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_broker::{ChannelId, Kind, Operation, Outcome, State};
use kubemq_formats::{Dequeued, Enqueue, Message, Policy};
use kubemq_gateway::receive::Take;
use kubemq_gateway::settle::Held;
use kubemq_gateway::{Error, Session};
use kubemq_replica::{Submitted, Unavailable};
use kubemq_runtime::Random;
use parking_lot::{Mutex, MutexGuard};

use super::super::clients::{CLIENT, Client, ClientContext};
use super::history::{Action, Confirmation, Delivered, History, Polled, SendOutcome, Sent};
use super::stage::Stage;

/// How long a client waits for a response. A node waits ten seconds for a leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
/// How long to wait after an empty response before polling again, once the faults have ended.
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);
/// How many empty responses show that a message will never be delivered.
const MAX_EMPTY_POLLS: usize = 200;

/// A handle for calls on one channel that records each call.
#[derive(Clone)]
pub(super) struct Channel {
    pub(super) stage: Stage,
    pub(super) name: &'static str,
    kind: Kind,
    history: Arc<Mutex<History>>,
}

/// A message to send. Besides `key`, it gets the tags `unique` and `constant`, for planted bugs.
#[derive(Clone, Copy, Default)]
pub(super) struct Draft {
    pub(super) key: u64,
    pub(super) delay_seconds: u32,
    pub(super) padding: usize,
}

/// How a consumer polls and settles.
#[derive(Clone, Copy)]
pub(super) struct Consumer {
    /// The max number of messages in a response.
    pub(super) max: usize,
    pub(super) wait: Duration,
    /// The longest time for which it holds a response.
    pub(super) max_hold: Duration,
    /// Chooses what to do with a message.
    pub(super) decide: fn(&Delivered, &Random) -> Action,
}

impl Consumer {
    /// Acks what is ready without waiting.
    pub(super) const DRAIN: Self =
        Self { max: 50, wait: Duration::ZERO, max_hold: Duration::ZERO, decide: |_, _| Action::Ack };
}

/// Acks most messages, and returns the others to the queue in one of three ways.
pub(super) fn ack_most(_: &Delivered, random: &Random) -> Action {
    match random.below(8) {
        0 => Action::Nack,
        1 => Action::Abandon,
        2 => Action::Release,
        _ => Action::Ack,
    }
}

impl Channel {
    pub(super) fn new(stage: &Stage, kind: Kind, name: &'static str) -> Self {
        Self { stage: stage.clone(), name, kind, history: Arc::default() }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Reads the channel in the state of `node`. Returns `None` if the node is down or does not have the channel.
    pub(super) fn inspect<T>(&self, node: usize, read: impl FnOnce(&kubemq_broker::Channel) -> T) -> Option<T> {
        let running = self.stage.scenario.cluster.running(node)?;
        running.node.gateway().state().read_local(|state| state.channel(self.kind, self.name).map(read))
    }

    /// Sends one message through `node`. Returns its id and the outcome.
    pub(super) async fn send(&self, node: usize, draft: Draft) -> (usize, SendOutcome) {
        let (scenario, kind, started) = (&self.stage.scenario, self.kind, self.stage.now());
        let applied_time =
            scenario.cluster.running(node).map_or(0, |it| it.node.gateway().state().read_local(State::time));
        let id = self.history().sends.len();
        let (key, is_delayed) = (draft.key, draft.delay_seconds > 0);
        let sent = Sent { key, is_delayed, started, applied_time, ended: started, outcome: SendOutcome::Unknown };
        self.history().sends.push(sent);
        let tags = [("key", draft.key), ("unique", id as u64), ("constant", 0)];
        let message = Message {
            id: id.to_string(),
            client: CLIENT.to_owned(),
            channel: self.name.to_owned(),
            body: vec![7; 1 + draft.padding].into(),
            tags: tags.map(|(name, value)| (name.to_owned(), value.to_string())).into(),
            ..Message::default()
        };
        let policy = Some(Policy { delay_seconds: draft.delay_seconds, ..Policy::default() });
        let response = scenario.manage(node, |session, _| async move {
            match kind {
                Kind::Queue => session.sender().send(Enqueue { policy, ..message.into() }).await.result,
                _ => session.events().store_event(message).await.and_then(|published| published.result),
            }
        });
        let outcome = match response.await {
            Some(Ok(receipt)) if receipt.is_duplicate => SendOutcome::Duplicate,
            Some(Ok(_)) => SendOutcome::Stored,
            Some(Err(Error::KeyFull(_))) => SendOutcome::KeyFull,
            Some(Err(
                Error::QueueFull
                | Error::Unavailable(Unavailable::NotLeader | Unavailable::DiskStalled | Unavailable::OutOfService(_)),
            )) => SendOutcome::Rejected,
            Some(Err(Error::Unconfirmed)) | None => SendOutcome::Unknown,
            Some(Err(error)) => {
                scenario.check(Err(format!("{}: a send at node {node} failed: {error}", self.name)));
                SendOutcome::Rejected
            }
        };
        scenario.cluster.world().trace(node, format_args!("{} send {id} key {}: {outcome:?}", self.name, draft.key));
        self.history().sends[id] = Sent { ended: self.stage.now(), outcome, ..sent };
        (id, outcome)
    }

    /// Sends the messages that `draft` draws for as long as `client` is running, up to `max_gap_millis` apart.
    pub(super) async fn produce(&self, client: Client, max_gap_millis: u64, draft: impl Fn(&Random) -> Draft) {
        while client.is_running() {
            self.send(client.node(), draft(&client.rng)).await;
            client.sleep_up_to(max_gap_millis).await;
        }
    }

    /// Polls at any node for as long as `client` is running.
    pub(super) async fn consume(&self, client: Client, consumer: Consumer) {
        while client.is_running() {
            self.poll(client.node(), consumer, &client.rng).await;
            client.sleep_up_to(100).await;
        }
    }

    /// Polls once at `node`, holds the messages for a while, and settles them. Returns their deliveries.
    pub(super) async fn poll(&self, node: usize, consumer: Consumer, random: &Random) -> Vec<Delivered> {
        let taken = Arc::new(Mutex::new(0..0));
        let (channel, random, written) = (self.clone(), random.clone(), Arc::clone(&taken));
        let polling = self.stage.scenario.run_client(node, CALL_TIMEOUT, |context| async move {
            let session = context.running.node.session();
            let (mut held, indexes) = channel.take(&context, &session, consumer).await?;
            written.lock().clone_from(&indexes);
            if !indexes.is_empty() && !consumer.max_hold.is_zero() {
                let hold_for = consumer.max_hold * u32::try_from(random.below(100)).ok()? / 100;
                session.runtime().clock.sleep(hold_for).await;
            }
            let settle = |index: usize| {
                let delivery = channel.history().deliveries[index];
                let action = (consumer.decide)(&delivery, &random);
                channel.history().deliveries[index] = Delivered { action, ended: channel.stage.now(), ..delivery };
                Some(channel.confirm(&context, index, channel.act(&session, &mut held, delivery.sequence, action)?))
            };
            let confirmations: Vec<_> = indexes.filter_map(settle).collect();
            drop(held);
            join_all(confirmations).await;
            Some(())
        });
        polling.await;
        // A consumer that died with its node holds nothing.
        let (mut history, indexes) = (self.history(), taken.lock().clone());
        let deliveries = &mut history.deliveries[indexes];
        deliveries.iter_mut().for_each(|delivery| delivery.ended = delivery.ended.min(self.stage.now()));
        deliveries.to_vec()
    }

    /// Takes messages. Returns them with the indexes of their deliveries in the history.
    async fn take(
        &self,
        context: &ClientContext,
        session: &Session,
        consumer: Consumer,
    ) -> Option<(Held, std::ops::Range<usize>)> {
        let mut recipient = context.request().recipient;
        let stored_before = self.inspect(recipient.leadership.node, kubemq_broker::Channel::next_sequence).unwrap_or(0);
        let mut held =
            session.receiver().take(Take::new(self.name, consumer.max, session.after(consumer.wait))).await.ok()?;
        // A poll moves on to the next leader, and starts over there.
        recipient.leadership = context.leadership();
        let times: Vec<u64> = held.deliveries.iter().map(|delivery| delivery.time).collect();
        let messages: Vec<Dequeued> = held.messages().map_err(|error| context.fail(error.to_string())).ok()?;
        if !messages.is_empty() {
            self.stage.delivered_under(recipient.leadership);
        }
        let unsettled = self.inspect(context.node, |queue| {
            std::iter::successors(queue.next_unsettled(0), |last| queue.next_unsettled(last + 1)).collect::<Vec<u64>>()
        });
        let (mut history, received) = (self.history(), self.stage.now());
        let (poll, first, is_full) = (history.polls.len(), history.deliveries.len(), messages.len() == consumer.max);
        let unsettled = unsettled.unwrap_or_default();
        history.polls.push(Polled { recipient, received, is_full, stored_before, unsettled });
        for (Dequeued { message, sequence, receive_count: count, .. }, stored_at) in messages.into_iter().zip(times) {
            let id: usize = message.id.parse().ok()?;
            let event = format_args!("{} receive {id} as sequence {sequence} count {count}", self.name);
            self.stage.scenario.cluster.world().trace(context.node, event);
            let key = history.sends[id].key;
            history.deliveries.push(Delivered {
                id,
                key,
                sequence,
                count,
                stored_at,
                poll,
                recipient,
                received,
                ended: u64::MAX,
                action: Action::Release,
                confirmation: None,
            });
        }
        Some((held, first..history.deliveries.len()))
    }

    /// Starts a settlement. Returns `None` if the action has no confirmation.
    fn act(&self, session: &Session, held: &mut Held, sequence: u64, action: Action) -> Option<Submitted> {
        match action {
            Action::Ack => Some(held.ack(&[sequence])),
            Action::Nack if self.stage.has_bug("forgotten-nack") => Some(held.nack(&[])),
            Action::Nack => Some(held.nack(&[sequence])),
            Action::Abandon => Some(held.abandon(&[sequence])),
            Action::Requeue => Some(held.requeue(&[sequence], session.settler().destination(CLIENT, self.name).ok()?)),
            Action::Release => None,
        }
    }

    async fn confirm(&self, context: &ClientContext, index: usize, settlement: Submitted) {
        let outcomes = settlement.await;
        let Delivered { id, action, .. } = self.history().deliveries[index];
        context
            .scenario
            .cluster
            .world()
            .trace(context.node, format_args!("{} {action:?} {id}: {outcomes:?}", self.name));
        let Ok(outcomes) = outcomes else { return };
        let was_gone = matches!(outcomes[..], [Outcome::Settled { count: 0 } | Outcome::Moved { count: 0 }]);
        let confirmation = Confirmation { at: self.stage.now(), term: context.leadership().term, was_gone };
        self.history().deliveries[index].confirmation = Some(confirmation);
    }

    /// Waits for the end of the faults, receives all remaining messages, and checks all deliveries.
    pub(super) async fn finish(&self, consumer: Consumer) -> Result<(), String> {
        self.stage.calm().await?;
        let (scenario, mut empty_polls) = (&self.stage.scenario, 0);
        let (leader, random) = (scenario.leader().await?, scenario.cluster.world().random(self.name));
        while self.inspect(leader, |queue| queue.waiting() + queue.totals().delayed).unwrap_or(0) > 0 {
            if self.poll(leader, consumer, &random).await.is_empty() {
                empty_polls += 1;
                if empty_polls > MAX_EMPTY_POLLS {
                    return Err(format!("messages of {} are never delivered", self.name));
                }
                scenario.cluster.world().sleep(DRAIN_INTERVAL).await;
            }
        }
        self.history().check_deliveries(&self.stage)
    }

    /// Applies an operation to the channel that bypasses the dispatcher, as a planted bug would.
    pub(super) async fn tamper(&self, node: usize, operation: impl FnOnce(ChannelId) -> Operation) {
        let Some(id) = self.inspect(node, kubemq_broker::Channel::id) else { return };
        let operations = vec![operation(id).to_bytes()];
        let submitting = self.stage.scenario.cluster.call(node, CALL_TIMEOUT, |running| async move {
            running.node.gateway().proposer().submit(operations).await.ok()
        });
        submitting.await;
    }
}
