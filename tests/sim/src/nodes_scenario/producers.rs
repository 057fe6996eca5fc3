//! Producers. They either pipeline requests on the upstream stream or make one call after another.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{join, stream};
use kubemq_gateway::stream::Ended;
use kubemq_port_kubemq::api::{KubemqApi as _, upstream};
use kubemq_proto::framed::Framed;
use kubemq_proto::kubemq::{
    QueueMessage, QueueMessagesBatchRequest, QueuesUpstreamRequest, QueuesUpstreamResponse, SendQueueMessageResult,
};
use kubemq_replica::Unavailable;
use kubemq_runtime::sync::mpsc;
use prost::Message as _;

use super::clients::{Client, ClientContext, outcome_of, to_wire};
use super::{AT_MOST_ONCE, DEAD_LETTERS, SCRATCH, SINGLE_CONSUMER};
use crate::oracle::{ChannelNumber, Id, Outcome, Sent};
use crate::run::PlantedBug;

/// The maximum number of requests on one stream.
const MAX_REQUESTS: usize = 64;
/// The size of the range of message numbers that each stream uses.
const NUMBERS_PER_STREAM: u64 = 1 << 16;
/// Longer than the ten seconds that a gateway waits for a leader.
const SEND_TIMEOUT: Duration = Duration::from_secs(12);

impl Client {
    pub(super) async fn produce(self) {
        let mut stream_id = 1;
        while self.is_running() {
            let mut next = stream_id * NUMBERS_PER_STREAM;
            if self.rng.below(3) == 0 {
                for _ in 0..self.below(20) {
                    // A message that is confirmed as stored precedes the next one, whichever node that is sent to.
                    let stored = self.send(self.next_messages(&mut next, 0)).await;
                    self.sleep_up_to(if stored { 25 } else { 100 }).await;
                }
            } else {
                let (client, node) = (self.clone(), self.node());
                let sent = self
                    .scenario
                    .run_client(node, 3 * SEND_TIMEOUT, move |context| client.stream(context, next, stream_id));
                sent.await;
                self.sleep_up_to(25).await;
            }
            stream_id += 1;
        }
    }

    /// Returns the messages of the next request.
    fn next_messages(&self, next: &mut u64, stream_id: u64) -> Vec<(Id, Sent)> {
        let count = match self.rng.below(12) {
            0 => 2 + self.rng.below(20),
            _ => 1,
        };
        let channel = match self.rng.below(12) {
            0..6 => self.below(3),
            6..9 => SINGLE_CONSUMER,
            9 => SCRATCH,
            _ => AT_MOST_ONCE,
        };
        // Occasionally, a request that does not fit in one batch.
        let large = self.rng.below(60) == 0;
        let mut sent: Vec<Sent> = (0..count).map(|_| self.message(channel, large)).collect();
        // Occasionally, so many messages with such a long delay that they are evicted from memory while they wait.
        if channel < SINGLE_CONSUMER && self.rng.below(40) == 0 {
            let delay = 8 + self.rng.below(12);
            sent.extend((0..130).map(|_| Sent { delay, ..self.message(channel, false) }));
        }
        let first = self.number << 32 | *next;
        *next += sent.len() as u64;
        (first..).zip(sent.into_iter().map(|sent| Sent { stream_id, ..sent })).collect()
    }

    pub(super) fn message(&self, channel: ChannelNumber, large: bool) -> Sent {
        let sometimes = |one_in, value| if self.rng.below(one_in) == 0 { value } else { 0 };
        let plain = channel == SINGLE_CONSUMER;
        let max_receive = u32::try_from(1 + self.rng.below(3)).unwrap_or(1);
        Sent {
            channel,
            at: self.scenario.cluster.world().now(),
            delay: if plain { 0 } else { sometimes(6, 1 + self.rng.below(6)) },
            expiration: if plain { 0 } else { sometimes(8, 1 + self.rng.below(20)) },
            max_receive: if plain || self.rng.below(2) == 0 { 0 } else { max_receive },
            dead_letter: (!plain && self.rng.below(2) == 0).then_some(DEAD_LETTERS),
            size: if large { 20_000 + self.below(150_000) } else { self.below(300) },
            stream_id: 0,
        }
    }

    /// Reports messages that are about to be sent to the oracle, and returns them in wire format.
    pub(super) fn sending(&self, sent: &[(Id, Sent)]) -> Vec<QueueMessage> {
        let mut oracle = self.scenario.oracle.lock();
        for (id, sent) in sent {
            oracle.sending(*id, *sent);
            if self.scenario.planted_bug == PlantedBug::EarlyReceipt {
                // The planted bug: confirm the message before it has reached any disk.
                self.scenario.check(oracle.sent(*id, Outcome::Done));
            }
        }
        sent.iter().map(|(id, sent)| to_wire(*id, sent)).collect()
    }

    /// Reports the outcome of a send to the oracle.
    pub(super) fn sent(&self, id: Id, outcome: Outcome) {
        if self.scenario.planted_bug == PlantedBug::EarlyReceipt {
            return;
        }
        self.scenario.cluster.world().trace(0, format_args!("sent {id:x}: {outcome:?}"));
        let checked = self.scenario.oracle.lock().sent(id, outcome);
        self.scenario.check(checked);
    }

    fn on_response(&self, ids: &[Id], results: &[SendQueueMessageResult]) -> bool {
        if ids.len() != results.len() {
            let text = format!("{} messages were sent, but {} results came back", ids.len(), results.len());
            self.scenario.cluster.world().fail(text);
        }
        for (id, result) in ids.iter().zip(results) {
            let outcome = if result.is_error { outcome_of(&result.error) } else { Some(Outcome::Done) };
            match outcome {
                Some(outcome) => self.sent(*id, outcome),
                None => self.scenario.cluster.world().fail(format!("message {id:x} was rejected: {}", result.error)),
            }
        }
        results.iter().all(|result| !result.is_error)
    }

    /// Sends messages in one call. Returns whether all were stored.
    async fn send(&self, sent: Vec<(Id, Sent)>) -> bool {
        let mut messages = self.sending(&sent);
        let timeout = if self.rng.below(4) == 0 { SEND_TIMEOUT } else { Duration::from_secs(3) };
        let response = self.scenario.run_client(self.node(), timeout, move |context| async move {
            let session = context.running.node.session();
            match messages.pop() {
                Some(message) if messages.is_empty() => session.kubemq().send(message).await.map(|result| vec![result]),
                last => {
                    messages.extend(last);
                    let batch = QueueMessagesBatchRequest { messages, ..Default::default() };
                    let response = session.kubemq().send_batch(batch).await?;
                    Ok(response.map(|response| response.results).unwrap_or_default())
                }
            }
        });
        let ids: Vec<Id> = sent.iter().map(|(id, _)| *id).collect();
        let outcome = match response.await {
            Some(Ok(results)) => return self.on_response(&ids, &results),
            Some(Err(
                Unavailable::NotLeader
                | Unavailable::DiskStalled
                | Unavailable::CatchingUp
                | Unavailable::OutOfService(_),
            )) => Outcome::NotDone,
            Some(Err(_)) | None => Outcome::Unknown,
        };
        for id in ids {
            self.sent(id, outcome);
        }
        false
    }

    /// Sends many requests on one stream.
    async fn stream(self, context: ClientContext, next: u64, stream_id: u64) {
        let (requests, mut incoming) = mpsc::channel(MAX_REQUESTS);
        let (sender, responses) = mpsc::channel(MAX_REQUESTS);
        let incoming = stream::poll_fn(move |cx| incoming.poll_recv(cx));
        let session = context.running.node.session();
        let served = upstream::serve(&session, incoming, sender, Arc::default(), |_| Broken);
        let producer =
            Producer { client: self, requests: Some(requests), next, stream_id, outstanding: VecDeque::new() };
        let (ended, producer) = join!(served, producer.run(&context, responses));
        if ended == Ok(Ended::Finished) && !producer.outstanding.is_empty() {
            context.fail(format!("a stream ended cleanly without responses to {:x?}", producer.outstanding));
        }
    }
}

/// The error that ends a broken request stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Broken;

struct Producer {
    client: Client,
    requests: Option<mpsc::Sender<Result<Bytes, Broken>>>,
    next: u64,
    stream_id: u64,
    /// The messages of each outstanding request, oldest first.
    outstanding: VecDeque<Vec<Id>>,
}

impl Producer {
    async fn run(mut self, context: &ClientContext, mut responses: mpsc::Receiver<Framed>) -> Self {
        let (clock, max_outstanding) = (&context.running.runtime.clock, 1 + self.client.below(16));
        'requests: for _ in 0..1 + self.client.below(MAX_REQUESTS as u64) {
            let mut delay = clock.sleep(Duration::from_micros(self.client.rng.below(100_000)));
            loop {
                tokio::select! {
                    biased;
                    response = responses.recv() => match response {
                        // A client that gets an error such as "no leader" tries another node.
                        Some(group) if !self.on_responses(&group) => break 'requests,
                        Some(_) => {}
                        None => return self,
                    },
                    () = &mut delay, if self.outstanding.len() < max_outstanding => break,
                }
            }
            self.request();
        }
        match self.client.rng.below(4) {
            // Disappear without closing the stream.
            0 => return self,
            1 => drop(self.requests.take().map(|requests| requests.try_send(Err(Broken)))),
            _ => self.requests = None,
        }
        while let Some(group) = responses.recv().await {
            self.on_responses(&group);
        }
        self
    }

    fn request(&mut self) {
        let sent = self.client.next_messages(&mut self.next, self.stream_id);
        let ids: Vec<Id> = sent.iter().map(|(id, _)| *id).collect();
        let request_id = ids.first().map(Id::to_string).unwrap_or_default();
        let request = QueuesUpstreamRequest { request_id, messages: self.client.sending(&sent) };
        self.outstanding.push_back(ids);
        if let Some(requests) = &self.requests {
            // Requests on a closed stream are dropped.
            requests.try_send(Ok(request.encode_to_vec().into())).ok();
        }
    }

    /// Returns whether all messages of a group of requests were stored.
    fn on_responses(&mut self, group: &Framed) -> bool {
        let responses = group.decode().unwrap_or_else(|error| {
            self.client.scenario.cluster.world().fail(format!("a response does not decode: {error}"));
            Vec::new()
        });
        let mut are_stored = true;
        for response in &responses {
            are_stored &= self.on_response(response);
        }
        are_stored
    }

    /// Returns whether all messages of the request were stored.
    fn on_response(&mut self, response: &QueuesUpstreamResponse) -> bool {
        let oldest = self.outstanding.pop_front().unwrap_or_default();
        if oldest.first().map(Id::to_string).as_ref() != Some(&response.ref_request_id) {
            let text = format!(
                "received the response to {} while {oldest:?} was the oldest outstanding request",
                response.ref_request_id
            );
            self.client.scenario.cluster.world().fail(text);
        }
        self.client.on_response(&oldest, &response.results)
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        for id in self.outstanding.drain(..).flatten() {
            self.client.sent(id, Outcome::Unknown);
        }
    }
}
