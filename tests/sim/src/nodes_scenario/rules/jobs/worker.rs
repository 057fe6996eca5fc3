//! Workers that take jobs at any node, and record what happens to each.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_broker::{Kind, WaitScope};
use kubemq_formats::Dequeued;
use kubemq_gateway::settle::{Held, RECEIPT_TAG};
use kubemq_replica::Submitted;
use kubemq_runtime::Random;
use parking_lot::Mutex;

use super::super::super::clients::{CLIENT, Client, ClientContext};
use super::super::channel::Channel;
use super::super::history::SendOutcome;
use super::super::stage::Stage;
use super::job::{Ending, Job};
use super::receipts;
use crate::cluster::CONVERGENCE_TIMEOUT;

/// How long the final worker waits after an empty response.
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);
/// How many empty responses in a row show that a message will never be delivered.
const MAX_EMPTY_POLLS: usize = 150;
/// The time of something that has not happened.
pub(super) const NEVER: u64 = u64::MAX;

/// How a worker polls and works.
#[derive(Clone, Copy)]
pub(super) struct Worker {
    /// The max number of messages in a response.
    pub(super) max: usize,
    pub(super) wait: Duration,
    /// Draws for how many milliseconds it holds a response.
    pub(super) hold_millis: fn(&Random) -> u64,
    /// Draws how it ends a job on its stream.
    pub(super) decide: fn(&Random) -> Ending,
    /// Whether a third of its streams with leases break, so that it goes on with the receipts.
    pub(super) loses_streams: bool,
}

impl Worker {
    /// Acks one ready message at once.
    pub(super) const PROMPT: Self =
        Self { max: 1, wait: Duration::ZERO, hold_millis: |_| 0, decide: |_| Ending::Ack, loses_streams: false };
}

/// A queue with the record of its deliveries, in the order in which they were received. Clones share it.
#[derive(Clone)]
pub(super) struct JobQueue {
    /// Makes and records the sends.
    pub(super) channel: Channel,
    pub(super) jobs: Arc<Mutex<Vec<Job>>>,
}

impl JobQueue {
    pub(super) fn new(stage: &Stage, name: &'static str) -> Self {
        Self { channel: Channel::new(stage, Kind::Queue, name), jobs: Arc::default() }
    }

    pub(super) fn stage(&self) -> &Stage {
        &self.channel.stage
    }

    pub(super) fn job(&self, index: usize) -> Job {
        self.jobs.lock()[index]
    }

    /// Changes the record of a job. `change` also gets the time.
    pub(super) fn update(&self, index: usize, change: impl FnOnce(&mut Job, u64)) {
        let mut job = self.job(index);
        change(&mut job, self.stage().now());

        self.jobs.lock()[index] = job;
        self.stage().scenario.cluster.world().trace(job.recipient.node, format_args!("{} {job:?}", self.channel.name));
    }

    /// Polls at any node for as long as `client` is running.
    pub(super) async fn work(&self, client: Client, worker: Worker) {
        while client.is_running() {
            self.poll(&client, client.node(), worker).await;
            client.sleep_up_to(60).await;
        }
    }

    /// Polls once at `node`, and ends the jobs. Returns how many there were.
    pub(super) async fn poll(&self, client: &Client, node: usize, worker: Worker) -> usize {
        let taken = Arc::new(Mutex::new(0..0));
        let stream = |context| self.clone().use_stream(context, worker, client.rng.clone(), Arc::clone(&taken));
        client.scenario.run_client(node, CONVERGENCE_TIMEOUT, stream).await;

        // The stream has broken, or its node has died.
        let taken = taken.lock().clone();
        let mut leased = Vec::new();
        for index in taken.clone().filter(|index| self.job(*index).ending.is_none()) {
            self.update(index, |job, now| job.stream_ended = now);
            match self.job(index).receipt {
                Some(_) => leased.push(receipts::go_on(self, client, index)),
                None => self.end(index, Ending::Release),
            }
        }

        join_all(leased).await;
        taken.len()
    }

    /// Runs at the node, and so dies with it. Writes the indexes of its jobs to `taken`.
    async fn use_stream(
        self,
        context: ClientContext,
        worker: Worker,
        random: Random,
        taken: Arc<Mutex<Range<usize>>>,
    ) -> Option<()> {
        let (mut held, indexes) = self.take(&context, worker).await?;
        taken.lock().clone_from(&indexes);
        context.running.runtime.clock.sleep(Duration::from_millis((worker.hold_millis)(&random))).await;

        if held.is_leased() && worker.loses_streams && random.below(3) == 0 {
            held.keep_leases();
            return Some(());
        }

        let mut confirmations = Vec::new();
        for index in indexes {
            let ending = (worker.decide)(&random);
            self.end(index, ending);
            confirmations.extend(self.submit(&mut held, index, ending).map(|it| self.confirm(index, it)));
        }

        drop(held);
        join_all(confirmations).await;
        Some(())
    }

    /// Takes messages. Returns them with the indexes of their jobs, or `None` if there are none.
    async fn take(&self, context: &ClientContext, worker: Worker) -> Option<(Held, Range<usize>)> {
        let session = context.running.node.session();
        let consumer = session.receiver().consumer(CLIENT.to_owned(), self.channel.name.to_owned()).ok()?.leasing();
        let mut recipient = context.request().recipient;

        let mut held = consumer.take(consumer.fetch(worker.max, session.after(worker.wait))).await.ok()?;
        let messages: Vec<Dequeued> = held.messages().map_err(|error| context.fail(error.to_string())).ok()?;
        if messages.is_empty() {
            return None;
        }

        // A poll moves on to the next leader, and starts over there.
        recipient.leadership = context.leadership();
        self.stage().delivered_under(recipient.leadership);

        let first = self.jobs.lock().len();
        for Dequeued { message, sequence, receive_count: count, .. } in messages {
            let id: usize = message.id.parse().ok()?;
            let receipt = message.tags.get(RECEIPT_TAG).and_then(|text| text.parse().ok());
            if receipt.is_some() != held.is_leased() {
                context.fail(format!("message {id} has only one of a lease and a receipt"));
            }

            let job = Job {
                id,
                key: self.channel.history().sends[id].key,
                sequence,
                count,
                recipient,
                received: self.stage().now(),
                receipt,
                stream_ended: NEVER,
                extended: recipient.requested,
                last_held: 0,
                ending: None,
                ended: NEVER,
                confirmed: NEVER,
            };
            context.scenario.cluster.world().trace(context.node, format_args!("{} {job:?}", self.channel.name));
            self.jobs.lock().push(job);
        }

        let end = self.jobs.lock().len();
        Some((held, first..end))
    }

    /// Records that the worker begins to end a job.
    pub(super) fn end(&self, index: usize, ending: Ending) {
        self.update(index, |job, now| {
            job.ending = Some(ending);
            job.ended = now;
        });
    }

    /// Starts a settlement. Returns `None` if the ending has no confirmation.
    fn submit(&self, held: &mut Held, index: usize, ending: Ending) -> Option<Submitted> {
        let sequences = [self.job(index).sequence];
        let has_bug = |name| self.stage().has_bug(name);

        match ending {
            Ending::Ack => Some(held.ack(&sequences)),
            Ending::Nack => Some(held.nack(&sequences)),
            Ending::Abandon => Some(held.abandon(&sequences)),
            Ending::Postpone(scope, delay) if has_bug("short-wait") => {
                Some(held.postpone(&sequences, scope, delay / 2))
            }
            Ending::Postpone(WaitScope::Key, delay) if has_bug("narrow-wait") => {
                Some(held.postpone(&sequences, WaitScope::Message, delay))
            }
            Ending::Postpone(_, Duration::ZERO) if has_bug("counted-wait") => Some(held.abandon(&sequences)),
            Ending::Postpone(scope, delay) => Some(held.postpone(&sequences, scope, delay)),
            Ending::Release | Ending::AckByReceipt | Ending::NackByReceipt => None,
        }
    }

    async fn confirm(&self, index: usize, settlement: Submitted) {
        if settlement.await.is_ok() {
            self.update(index, |job, now| job.confirmed = now);
        }
    }

    /// Waits for the end of the faults, and empties the queue. Checks that no message is stuck or lost, and returns all jobs.
    pub(super) async fn finish(&self) -> Result<Vec<Job>, String> {
        self.stage().calm().await?;
        let client = self.stage().client(self.channel.name, 0);
        let leader = client.scenario.leader().await?;

        let mut empty_polls = 0;
        while self.channel.inspect(leader, |queue| queue.waiting() + queue.totals().delayed).unwrap_or(0) > 0 {
            empty_polls = if self.poll(&client, leader, Worker::PROMPT).await == 0 { empty_polls + 1 } else { 0 };
            if empty_polls > MAX_EMPTY_POLLS {
                let first = self.channel.inspect(leader, kubemq_broker::Channel::first_sequence).flatten();
                return Err(format!("messages of {} are never delivered, from {first:?} on", self.channel.name));
            }
            if empty_polls > 0 {
                client.scenario.cluster.world().sleep(DRAIN_INTERVAL).await;
            }
        }

        let jobs = self.jobs.lock().clone();
        let is_ack = |job: &&Job| matches!(job.ending, Some(Ending::Ack | Ending::AckByReceipt));
        for (id, sent) in self.channel.history().sends.iter().enumerate() {
            if sent.outcome == SendOutcome::Stored && !jobs.iter().filter(is_ack).any(|job| job.id == id) {
                return Err(format!("message {id} is lost: {sent:?}"));
            }
        }
        Ok(jobs)
    }
}
