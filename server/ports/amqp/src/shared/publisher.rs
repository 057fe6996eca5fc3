//! Stores the messages of all channels of a connection, and sends their returns and confirms.
//!
//! One submission is in flight at a time, so nothing overtakes a retry. What arrives meanwhile forms the next one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kubemq_gateway::Error;
use kubemq_gateway::send::{PreparedRoute, RouteReceipt};
use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

use super::{Charge, Connection, Frames};
use crate::exception::{Code, Exception};
use crate::protocol::{BasicAck, BasicNack, BasicReturn, ConnectionBlocked, ConnectionUnblocked};
use crate::publishing::Publication;

/// The backoff while the messages cannot be stored for lack of space.
const BLOCKED_BACKOFF: Duration = Duration::from_millis(200);
/// The lists of a submission are reused, and keep the memory for this many messages.
const MAX_KEPT_MESSAGES: usize = 1_024;
/// The reply code of a message that is returned.
const NO_ROUTE: u16 = 312;

/// How far the messages of one channel have come.
pub(crate) struct Progress {
    channel: u16,
    finished: Mutex<Finished>,
    advanced: Notify,
}

/// Counts of a channel's messages.
#[derive(Clone, Copy, Default)]
pub(crate) struct Finished {
    /// Those that need nothing more.
    pub all: u64,
    /// Those of them that a full queue has rejected.
    pub rejected: u64,
}

impl Progress {
    pub(crate) fn new(channel: u16) -> Arc<Self> {
        Arc::new(Self { channel, finished: Mutex::default(), advanced: Notify::new() })
    }

    /// Waits until this many messages are finished. Cancel safe.
    pub(crate) async fn reached(&self, count: u64) -> Finished {
        while self.finished.lock().all < count {
            self.advanced.notified().await;
        }
        *self.finished.lock()
    }

    fn add(&self, all: usize, rejected: usize) {
        let mut finished = self.finished.lock();
        finished.all += all as u64;
        finished.rejected += rejected as u64;

        self.advanced.notify_one();
    }
}

/// What is needed of a message after its commit.
pub(crate) struct Publish {
    pub progress: Arc<Progress>,
    /// Its number, if its channel has confirms.
    pub confirm: Option<u64>,
    /// The message, if it is mandatory.
    pub returned: Option<Box<Publication>>,
    pub charge: Option<Charge>,
}

/// The messages that wait for the next submission.
#[derive(Default)]
pub(crate) struct Publisher {
    queued: Mutex<Submission>,
    has_messages: Notify,
    /// Whether no client waits for the messages any more.
    is_abandoned: AtomicBool,
}

/// Messages, with the same position in both lists.
#[derive(Default)]
struct Submission {
    routes: Vec<PreparedRoute>,
    publishes: Vec<Publish>,
}

impl Submission {
    fn clear(&mut self) {
        self.routes.clear();
        self.routes.shrink_to(MAX_KEPT_MESSAGES);
        self.publishes.clear();
        self.publishes.shrink_to(MAX_KEPT_MESSAGES);
    }
}

impl Publisher {
    pub(crate) fn push(&self, route: PreparedRoute, publish: Publish) {
        let mut queued = self.queued.lock();
        queued.routes.push(route);
        queued.publishes.push(publish);

        if queued.routes.len() == 1 {
            self.has_messages.notify_one();
        }
    }

    /// Stops waiting for space. Messages that can be stored still are.
    pub(crate) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
    }
}

impl Connection {
    /// Stores messages for as long as the connection exists.
    pub(crate) async fn store_messages(&self) {
        let mut has_failed = false;
        let mut submission = Submission::default();
        loop {
            self.publisher.has_messages.notified().await;
            std::mem::swap(&mut *self.publisher.queued.lock(), &mut submission);
            let Submission { routes, publishes } = &submission;

            // After a failure, a later message would leave a gap in the order.
            let mut stored = 0;
            if !has_failed && let Err(error) = self.store(routes, publishes, &mut stored).await {
                has_failed = true;
                self.fail(error);
            }
            for publish in &publishes[stored..] {
                publish.progress.add(1, 0);
            }
            submission.clear();
        }
    }

    /// Stores all these messages in order, and counts them in `stored`.
    async fn store(
        &self,
        routes: &[PreparedRoute],
        publishes: &[Publish],
        stored: &mut usize,
    ) -> Result<(), Exception> {
        let mut is_blocked = false;

        while *stored < routes.len() {
            self.output.wait_for_room().await;
            let results = self.client().session.sender().store_routes(&routes[*stored..]).await;
            let receipts: Vec<RouteReceipt> =
                results.iter().map_while(|result| result.as_ref().ok().copied()).collect();
            let error = results.into_iter().find_map(Result::err);

            if error.is_none() && std::mem::take(&mut is_blocked) && self.capabilities.blocked_notifications {
                self.output.send(0, ConnectionUnblocked);
            }
            self.finish(&publishes[*stored..][..receipts.len()], &receipts);
            *stored += receipts.len();

            let Some(error) = error else { continue };
            if !is_lack_of_space(&error) || self.publisher.is_abandoned.load(Ordering::Relaxed) {
                return Err(Exception { code: Code::ConnectionForced, ..error.into() });
            }
            if !std::mem::replace(&mut is_blocked, true) {
                self.report_blocked(&error);
            }
            self.amqp.clock().sleep(BLOCKED_BACKOFF).await;
        }
        Ok(())
    }

    fn report_blocked(&self, error: &Error) {
        let client = self.client();
        if let Some(count) = self.warnings.admit(self.amqp.clock().now(), &("blocked", &client.name)) {
            tracing::warn!(client = &*client.name, %error, count, "an AMQP connection is blocked until its messages fit");
        }

        if self.capabilities.blocked_notifications {
            let mut reason = error.to_string();
            reason.truncate(reason.floor_char_boundary(u8::MAX.into()));
            self.output.send(0, ConnectionBlocked { reason: reason.into() });
        }
    }

    /// Sends the returns and confirms of committed messages.
    fn finish(&self, publishes: &[Publish], mut receipts: &[RouteReceipt]) {
        for run in publishes.chunk_by(|earlier, later| Arc::ptr_eq(&earlier.progress, &later.progress)) {
            let own = receipts.split_off(..run.len()).unwrap_or_default();
            let progress = &run[0].progress;

            if run.iter().any(|publish| publish.confirm.is_some() || publish.returned.is_some()) {
                self.output.add(|frames| respond(frames, progress.channel, run, own));
            }
            progress.add(run.len(), own.iter().filter(|receipt| receipt.full > 0).count());
        }
    }
}

fn is_lack_of_space(error: &Error) -> bool {
    matches!(error, Error::NoSpace | Error::IndexFull | Error::TooManyKeys | Error::Quota(_))
}

/// Adds the responses to consecutive messages of one channel. Those that were stored share their acks.
fn respond(frames: &mut Frames, channel: u16, publishes: &[Publish], receipts: &[RouteReceipt]) {
    let mut ack: Option<BasicAck> = None;

    for (publish, receipt) in publishes.iter().zip(receipts) {
        if let Some(message) = publish.returned.as_ref().filter(|_| receipt.stored + receipt.full == 0) {
            let returned = BasicReturn {
                reply_code: NO_ROUTE,
                reply_text: "NO_ROUTE".into(),
                exchange: message.envelope.exchange.clone(),
                routing_key: message.envelope.routing_key.clone(),
            };
            frames.message(channel, returned, message);
        }

        let Some(delivery_tag) = publish.confirm else { continue };
        if receipt.full == 0 {
            ack = Some(BasicAck { delivery_tag, multiple: ack.is_some() });
            continue;
        }

        // A later ack of several messages must not seem to cover this one.
        if let Some(ack) = ack.take() {
            frames.method(channel, ack);
        }
        frames.method(channel, BasicNack { delivery_tag, multiple: false, requeue: false });
    }

    if let Some(ack) = ack {
        frames.method(channel, ack);
    }
}
