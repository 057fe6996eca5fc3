//! Consumers on the stream that holds one message until it is settled or its visibility timeout expires.
//!
//! Disconnecting without settling counts as a receive, and so does settling too late. In neither case does the consumer
//! learn whether that was stored.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{join, stream};
use kubemq_port_kubemq::api::{ClientProfile, queue_stream};
use kubemq_proto::kubemq::{
    StreamQueueMessagesRequest as Request, StreamQueueMessagesResponse as Response, StreamRequestType as Type,
};
use kubemq_proto::strings::Rejection;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_runtime::Instant;
use kubemq_runtime::sync::mpsc;

use super::CHANNELS;
use super::clients::{CLIENT, Client, ClientContext};
use super::producers::Broken;
use crate::oracle::{ChannelNumber, Hold, Outcome, Sent, Settle};

/// The capacity of the request and response buffers. One stream never needs more.
const FRAME_BUFFER: usize = 8;
/// The maximum duration of a stream.
const STREAM_TIMEOUT: Duration = Duration::from_secs(60);
/// A message counts as released this long before its visibility timeout expires.
const VISIBILITY_MARGIN: Duration = Duration::from_millis(2);

impl Client {
    /// Holds one message for a while.
    pub(super) async fn hold_one(&self, channel: ChannelNumber) {
        let client = self.clone();
        let held = self.scenario.run_client(self.node(), STREAM_TIMEOUT, move |context| async move {
            let (requests, mut incoming) = mpsc::channel(FRAME_BUFFER);
            let (sender, responses) = mpsc::channel(FRAME_BUFFER);
            let incoming = stream::poll_fn(move |cx| incoming.poll_recv(cx));
            let session = context.running.node.session();
            let served = queue_stream::serve(&session, ClientProfile::default(), incoming, sender, Arc::default());
            let until = context.running.runtime.clock.now();
            let requests = Some(requests);
            let holder = Holder { client, context: context.clone(), channel, requests, responses, held: None, until };
            // The responses show how the stream ended.
            join!(served, context.until_disconnected(&session.caller.connection, holder.run())).0.ok();
        });
        held.await;
    }
}

struct Holder {
    client: Client,
    context: ClientContext,
    channel: ChannelNumber,
    requests: Option<mpsc::Sender<Result<Request, Broken>>>,
    responses: mpsc::Receiver<(Response, MemoryReservation)>,
    /// The delivery that the stream releases when it ends, or when the visibility timeout expires.
    held: Option<Hold>,
    until: Instant,
}

impl Holder {
    async fn run(mut self) {
        let rng = self.client.rng.clone();
        let Some(message) = self.receive(1 + self.client.below(3)).await else { return };
        self.sleep(Duration::from_micros(rng.below(20_000))).await;
        if rng.below(6) == 0 {
            let longer = Request { visibility_seconds: 2, ..Request::default() };
            match self.round_trip(Type::ModifyVisibility, longer).await {
                Some(response) if !response.is_error => self.until = self.now() + Duration::from_secs(2),
                _ => return,
            }
        }
        match rng.below(20) {
            0..8 => self.settle(Settle::Ack, message).await,
            8..12 => self.settle(Settle::Nack, message).await,
            12..14 => self.settle(Settle::Requeue(self.client.below(3)), message).await,
            14..16 => self.replace(message).await,
            16 => {
                self.sleep(self.until.since(self.now())).await;
                // The ack may still be in time.
                self.settle(Settle::Ack, message).await;
            }
            17 => {
                let response = self.next_response().await;
                if response.is_some_and(|response| response.error != Rejection::VisibilityExpired.to_string()) {
                    self.context.fail("a message was held beyond its visibility timeout");
                }
            }
            choice => {
                self.release();
                let requests = self.requests.take();
                if choice == 18 {
                    // Disappear without closing the stream or reading further responses.
                    return;
                }
                if let Some(requests) = requests
                    && rng.below(2) == 0
                {
                    drop(requests.try_send(Err(Broken)));
                }
                while self.responses.recv().await.is_some() {}
            }
        }
    }

    async fn receive(&mut self, visibility: usize) -> Option<Hold> {
        let requested = self.context.request();
        let request = Request {
            channel: CHANNELS[self.channel].to_owned(),
            visibility_seconds: i32::try_from(visibility).unwrap_or(1),
            wait_time_seconds: 1,
            ..Request::default()
        };
        self.until = self.now() + STREAM_TIMEOUT;
        // No message means that the queue was empty or there was no leader.
        let message = self.round_trip(Type::ReceiveMessage, request).await?.message?;
        self.until = self.now() + Duration::from_secs(visibility as u64);
        let message = self
            .context
            .delivered_for_settlement(self.channel, &[message], self.context.within_poll(requested))?
            .pop()?;
        self.held = Some(message);
        Some(message)
    }

    async fn settle(&mut self, settle: Settle, message: Hold) {
        let (kind, channel) = match settle {
            Settle::Ack => (Type::AckMessage, ""),
            Settle::Nack => (Type::RejectMessage, ""),
            Settle::Requeue(to) => (Type::ResendMessage, CHANNELS[to]),
        };
        let ref_sequence = message.sequence;
        let settling = self.context.settling(settle, &[message]);
        let response =
            self.round_trip(kind, Request { ref_sequence, channel: channel.to_owned(), ..Request::default() }).await;
        let is_done = response.is_some_and(|response| !response.is_error);
        if is_done {
            self.held = None;
        }
        self.context.settled(settling, if is_done { Outcome::Done } else { Outcome::Unknown });
    }

    /// Replaces the message with another one.
    async fn replace(&mut self, message: Hold) {
        // Later messages get higher numbers.
        let number = self.context.scenario.cluster.world().now() / 1000;
        let id = (200 + self.client.number) << 32 | number;
        let sent = Sent { stream_id: number, ..self.client.message(self.client.below(3), false) };
        let modified_message = self.client.sending(&[(id, sent)]).pop();
        let settling = self.context.settling(Settle::Ack, &[message]);
        let response =
            self.round_trip(Type::SendModifiedMessage, Request { modified_message, ..Request::default() }).await;
        let (stored, settled) = match response {
            Some(response) if !response.is_error => {
                self.held = None;
                (Outcome::Done, Outcome::Done)
            }
            Some(response) if response.error == Rejection::AckFailed.to_string() => (Outcome::Done, Outcome::Unknown),
            Some(response) if response.error == Rejection::SendFailed.to_string() => {
                (Outcome::Unknown, Outcome::NotDone)
            }
            Some(response) if response.error == Rejection::NothingToAck.to_string() => {
                (Outcome::NotDone, Outcome::Unknown)
            }
            _ => (Outcome::Unknown, Outcome::Unknown),
        };
        self.client.sent(id, stored);
        self.context.settled(settling, settled);
    }

    async fn round_trip(&mut self, kind: Type, request: Request) -> Option<Response> {
        let request = Request { client_id: CLIENT.to_owned(), stream_request_type_data: kind.into(), ..request };
        // Requests on a closed stream are dropped.
        self.requests.as_ref()?.try_send(Ok(request)).ok();
        self.next_response().await
    }

    async fn next_response(&mut self) -> Option<Response> {
        let late = self.context.running.runtime.clock.sleep_until(self.until - VISIBILITY_MARGIN);
        tokio::select! {
            biased;
            () = late => self.release(),
            response = self.responses.recv() => return response.map(|(response, _)| response),
        }
        self.responses.recv().await.map(|(response, _)| response)
    }

    async fn sleep(&mut self, time: Duration) {
        let (clock, end) = (self.context.running.runtime.clock.clone(), self.now() + time);
        clock.sleep_until(end.min(self.until - VISIBILITY_MARGIN)).await;
        if self.now() + VISIBILITY_MARGIN >= self.until {
            self.release();
        }
        clock.sleep_until(end).await;
    }

    /// Records that the node may have released the message from now on.
    fn release(&mut self) {
        if let Some(message) = self.held.take() {
            self.context.settling(Settle::Nack, &[message]);
            // If the stream ends, the message keeps its position and its receive count goes up.
            self.context.scenario.oracle.lock().abandoned(&message);
        }
    }

    fn now(&self) -> Instant {
        self.context.running.runtime.clock.now()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.release();
    }
}
