//! KubeMQ's calls and streams respect the caller's deadline.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_gateway::stream::Ended;
use kubemq_gateway::{Caller, Deadline, Gateway, Session};
use kubemq_node::testing::{options, start, start_in};
use kubemq_proto::kubemq::{
    QueueMessage, QueuesDownstreamRequest, QueuesDownstreamResponse, ReceiveQueueMessagesRequest, Request,
};
use kubemq_proto::strings::Rejection;
use kubemq_runtime::clock::TimeSource;
use kubemq_runtime::sync::{mpsc, watch};
use kubemq_runtime::{Clock, Instant, Runtime, UnixNanos};
use kubemq_storage::fs::MemoryDisk;

use crate::api::{ClientProfile, KubemqApi as _, downstream};

/// Longer than any test runs, in seconds.
const HOUR: i32 = 3600;

const NEVER: Instant = Instant::from_nanos(u64::MAX);

/// Real time that stops at a limit, so that a stall of the machine cannot make the node miss a deadline.
#[derive(Clone)]
struct LimitedTime {
    real: Clock,
    limit: watch::Sender<Instant>,
}

impl LimitedTime {
    fn new() -> Self {
        Self { real: Clock::real(), limit: watch::channel(NEVER).0 }
    }

    /// Stops the time `duration` from now, and returns the current time.
    fn stop_after(&self, duration: Duration) -> Instant {
        let mut now = NEVER;
        self.limit.send_if_modified(|limit| {
            now = self.real.now().min(*limit);
            *limit = now + duration;
            true
        });
        now
    }

    fn resume(&self) {
        self.limit.send(NEVER);
    }
}

impl TimeSource for LimitedTime {
    fn now(&self) -> Instant {
        let limit = self.limit.borrow();
        self.real.now().min(*limit)
    }

    fn wall(&self) -> UnixNanos {
        self.real.wall()
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        let time = self.clone();
        Box::pin(async move {
            time.real.sleep_until(deadline).await;
            time.limit.subscribe().wait_for(|&limit| limit >= deadline).await.unwrap();
        })
    }
}

fn session_with_deadline(gateway: &Gateway, timeout: Duration) -> Session {
    let deadline = Deadline::after(timeout, gateway.runtime().clock.now());
    gateway.session(Caller { deadline, ..Caller::default() })
}

/// Returns the number of messages, or the error, of a receive that would wait for an hour.
async fn receive(session: &Session) -> Result<usize, String> {
    let request = ReceiveQueueMessagesRequest {
        client_id: "c".to_owned(),
        channel: "q".to_owned(),
        max_number_of_messages: 10,
        wait_time_seconds: HOUR,
        ..ReceiveQueueMessagesRequest::default()
    };
    let (response, ..) = session.kubemq().receive(request).await.unwrap();
    if response.is_error { Err(response.error) } else { Ok(response.messages.len()) }
}

/// The same for an auto-ack Get on a stream, with a wait in milliseconds.
async fn get(session: &Session, wait_timeout: i32) -> Result<usize, String> {
    let request = QueuesDownstreamRequest {
        client_id: "c".to_owned(),
        channel: "q".to_owned(),
        request_type_data: 1,
        max_items: 10,
        wait_timeout,
        auto_ack: true,
        ..QueuesDownstreamRequest::default()
    };
    let requests = futures_util::stream::iter([Ok::<_, std::convert::Infallible>(request)]);
    let (sender, mut responses) = mpsc::channel(1);
    let served = downstream::serve(session, ClientProfile::default(), requests, sender, Arc::default()).await;
    assert_eq!(served, Ok(Ended::Finished));
    let response: QueuesDownstreamResponse = responses.recv().await.unwrap().0.decode().unwrap().remove(0);
    if response.is_error { Err(response.error) } else { Ok(response.messages.len()) }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_arrive_before_the_deadline_or_stay_in_the_queue() {
    let time = LimitedTime::new();
    let runtime = Runtime { clock: Clock::new(time.clone()), ..Runtime::real() };
    let node = start_in(runtime, options(), Arc::new(MemoryDisk::default())).await;
    let gateway = node.gateway();

    for round in 0..2 {
        let client_id = "c".to_owned();
        let channel = "q".to_owned();
        let message = QueueMessage { client_id, channel, body: "x".into(), ..QueueMessage::default() };
        assert!(!node.session().kubemq().send(message).await.unwrap().is_error);

        let too_late = Err(Rejection::DeadlineExceeded.to_string());
        assert_eq!(receive(&session_with_deadline(gateway, Duration::ZERO)).await, too_late, "the queue is not empty");
        assert_eq!(get(&session_with_deadline(gateway, Duration::ZERO), 0).await, too_late, "the queue is not empty");

        let now = time.stop_after(Duration::from_millis(900));
        let deadline = Deadline::after(Duration::from_secs(1), now);
        let session = gateway.session(Caller { deadline, ..Caller::default() });
        let take = async { if round == 0 { receive(&session).await } else { get(&session, HOUR * 1000).await } };
        assert_eq!(time.real.timeout(Duration::from_secs(60), take).await, Ok(Ok(1)));
        time.resume();
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_outlasts_the_deadline_is_an_error() {
    let node = start(&MemoryDisk::default()).await;
    let gateway = node.gateway();
    let timeout = Duration::from_millis(200);
    let too_late = Err(Rejection::DeadlineExceeded.to_string());
    assert_eq!(receive(&session_with_deadline(gateway, timeout)).await, too_late);
    assert_eq!(get(&session_with_deadline(gateway, timeout), HOUR * 1000).await, too_late);
    assert_eq!(get(&session_with_deadline(gateway, Duration::from_secs(3600)), 1).await, Ok(0));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_times_out_before_the_callers_deadline() {
    let node = start(&MemoryDisk::default()).await;
    let request = Request {
        client_id: "c".to_owned(),
        channel: "q".to_owned(),
        request_type_data: 1,
        body: "x".into(),
        timeout: 100,
        ..Request::default()
    };
    let session = session_with_deadline(node.gateway(), Duration::from_millis(100));
    assert_eq!(session.kubemq().request(request).await, Err(Rejection::RequestTimedOut));
    node.stop().await;
}
