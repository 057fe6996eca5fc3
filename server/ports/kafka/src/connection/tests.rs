//! The timeouts of a connection, on a clock that skips every wait.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_listener::ingest::IngestBudget;
use kubemq_runtime::clock::TimeSource;
use kubemq_runtime::sync::{Semaphore, mpsc};
use kubemq_runtime::{Clock, Instant, UnixNanos};

use super::end::End;
use super::frames::Frames;
use super::responses::{InFlight, Outcome, write_all};
use crate::handlers::Response;

struct NoWaits;

impl TimeSource for NoWaits {
    fn now(&self) -> Instant {
        Instant::default()
    }

    fn wall(&self) -> UnixNanos {
        UnixNanos(0)
    }

    fn sleep_until(&self, _: Instant) -> BoxFuture<'static, ()> {
        std::future::ready(()).boxed()
    }
}

#[test]
fn an_idle_client_is_disconnected() {
    let (_client, server) = tokio::io::duplex(100);
    let mut frames = Frames::new(server, IngestBudget::default(), Clock::new(NoWaits));
    assert!(matches!(frames.next(100).now_or_never(), Some(Err(End::Closed))));
}

#[test]
fn a_client_that_does_not_read_is_disconnected() {
    let (_client, server) = tokio::io::duplex(100);
    let (responses, in_flight) = mpsc::channel(1);
    let mut response = Response::default();
    response.pieces.push(Bytes::from(vec![0; 101]));
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
    assert!(responses.try_send(InFlight { outcome: Outcome::Ready(response), permit }).is_ok());
    let written = write_all(server, in_flight, &Clock::new(NoWaits)).now_or_never();
    assert!(matches!(written, Some(Err(End::NotReading))));
}
