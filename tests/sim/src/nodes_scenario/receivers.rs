//! Consumers that use unary calls. Received messages are acknowledged before the response is sent; peeked messages stay
//! in the queue.

use std::time::Duration;

use kubemq_port_kubemq::api::KubemqApi as _;
use kubemq_proto::kubemq::{QueueMessage, ReceiveQueueMessagesRequest, ReceiveQueueMessagesResponse};
use kubemq_replica::Unavailable;

use super::clients::{CLIENT, Client, ClientContext, Requested};
use super::{AT_MOST_ONCE, CHANNELS, Scenario};
use crate::oracle::{ChannelNumber, Outcome, Settle};

impl Client {
    /// Consumes from the at-most-once channel.
    pub(super) async fn receive(self) {
        while self.is_running() {
            if self.rng.below(3) == 0 {
                self.consume(AT_MOST_ONCE).await;
            } else {
                let (node, max) = (self.node(), 1 + self.below(12));
                let received = self.scenario.run_client(node, Duration::from_secs(30), move |context| async move {
                    context.receive_auto_ack(AT_MOST_ONCE, max).await.is_ok()
                });
                received.await;
            }
            self.sleep_up_to(15).await;
        }
    }

    pub(super) async fn peek(&self, channel: ChannelNumber) {
        let (node, max) = (self.node(), 1 + self.below(12));
        let peeked = self.scenario.run_client(node, Duration::from_secs(30), move |context| async move {
            let request = context.request();
            let Ok(response) = context.call(channel, max, true).await else { return };
            // A peeked message may expire before the response arrives, because a peek also removes expired messages and
            // waits for that.
            let Some(observations) = context.observations(channel, &response.messages, request) else { return };
            let mut oracle = context.scenario.oracle.lock();
            oracle.stats.peeked += observations.len() as u64;
            context.scenario.check(observations.iter().try_for_each(|observation| oracle.seen(observation)));
        });
        peeked.await;
    }
}

impl ClientContext {
    /// Receives up to `max` auto-acknowledged messages. Returns how many there were, including expired ones.
    pub(super) async fn receive_auto_ack(&self, channel: ChannelNumber, max: usize) -> Result<u64, Unavailable> {
        let request = self.request();
        let pending_auto_ack = self.pending_auto_ack(channel, max);
        let response = self.call(channel, max, false).await;
        pending_auto_ack.arrived();
        let response = response?;
        self.record_auto_acked(channel, &response.messages, request);
        Ok(response.messages.len() as u64 + u64::try_from(response.messages_expired).unwrap_or(0))
    }

    async fn call(
        &self,
        channel: ChannelNumber,
        max: usize,
        is_peak: bool,
    ) -> Result<ReceiveQueueMessagesResponse, Unavailable> {
        let request = ReceiveQueueMessagesRequest {
            client_id: CLIENT.to_owned(),
            channel: CHANNELS[channel].to_owned(),
            max_number_of_messages: i32::try_from(max).unwrap_or(i32::MAX),
            wait_time_seconds: 1,
            is_peak,
            ..Default::default()
        };
        let (response, ..) = self.running.node.session().kubemq().receive(request).await?;
        if response.is_error {
            self.fail(format!("a receive was rejected: {}", response.error));
        }
        Ok(response)
    }

    /// Reports auto-acknowledged messages to the oracle. They may have expired since they were taken: the commit may
    /// have had to wait for a majority.
    pub(super) fn record_auto_acked(&self, channel: ChannelNumber, messages: &[QueueMessage], request: Requested) {
        if self.running.node.gateway().status().is_ready() && self.leadership() == request.recipient.leadership {
            let Some(holds) = self.delivered(channel, messages, request) else { return };
            self.settled(self.settling(Settle::Ack, &holds), Outcome::Done);
            return;
        }
        let Some(observations) = self.observations(channel, messages, request) else { return };
        let deliver =
            |observation| self.scenario.oracle.lock().delivered_across_failover(observation, request.recipient);
        match observations.iter().map(deliver).collect::<Result<Vec<_>, _>>() {
            Ok(holds) => self.settled(self.settling(Settle::Ack, &holds), Outcome::Unknown),
            Err(reason) => self.fail(reason),
        }
    }

    /// Starts waiting for a response whose messages are acknowledged before it is sent.
    pub(super) fn pending_auto_ack(&self, channel: ChannelNumber, max_messages: usize) -> PendingAutoAck {
        PendingAutoAck { scenario: self.scenario.clone(), channel, max_messages }
    }
}

/// An outstanding response with auto-acknowledged messages. If the connection ends before it arrives, they are lost,
/// and no client knows which ones they were.
pub(super) struct PendingAutoAck {
    scenario: Scenario,
    channel: ChannelNumber,
    max_messages: usize,
}

impl PendingAutoAck {
    pub(super) fn arrived(mut self) {
        self.max_messages = 0;
    }
}

impl Drop for PendingAutoAck {
    fn drop(&mut self) {
        if self.max_messages > 0 {
            self.scenario.oracle.lock().lost(self.channel, self.max_messages, self.scenario.cluster.world().now());
        }
    }
}
