//! Connecting to a broker that has several addresses, such as the nodes of a cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use kubemq_runtime::Clock;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{Channel, Error};
use tonic::{Code, Status};
use tower::{Service, ServiceExt as _};

use super::upload;
use crate::output::Failure;

/// How long one address may take to respond before the next is tried as well.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Tries the addresses in order, beginning at index `first`, and returns the first connection that succeeds with the
/// index of its address.
pub(crate) async fn first_to_connect<T>(
    clock: &Clock,
    addresses: &[String],
    first: usize,
    connect: impl AsyncFn(&str) -> Result<T, Failure>,
) -> Result<(usize, T), Failure> {
    let (mut attempts, mut failures, connect) = (FuturesUnordered::new(), Vec::new(), &connect);
    let mut untried = (0..addresses.len()).map(|offset| (first + offset) % addresses.len());
    while failures.len() < addresses.len() {
        if let Some(index) = untried.next() {
            attempts.push(Box::pin(async move { (index, connect(&addresses[index]).await) }));
        }
        match clock.timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some((index, Ok(connection)))) => return Ok((index, connection)),
            Ok(Some((_, Err(failure @ Failure::Usage(_))))) => return Err(failure),
            Ok(Some((_, Err(failure)))) => failures.push(failure.to_string()),
            Ok(None) | Err(_) => {}
        }
    }
    Err(Failure::Failed(match &failures[..] {
        [only] => only.clone(),
        all => format!("none of the broker's addresses responds:\n  {}", all.join("\n  ")),
    }))
}

/// Sends calls through one channel until a call fails there, and later ones through the next. It repeats no call.
#[derive(Clone, Debug)]
pub struct Failover {
    channels: Arc<[Channel]>,
    current: Arc<AtomicUsize>,
}

impl Failover {
    /// Starts with the channel at index `current`.
    pub(super) fn new(channels: Arc<[Channel]>, current: usize) -> Self {
        Self { channels, current: Arc::new(current.into()) }
    }
}

impl From<Channel> for Failover {
    fn from(channel: Channel) -> Self {
        Self::new([channel].into(), 0)
    }
}

impl Service<Request<Body>> for Failover {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { channels, current } = self.clone();
        let request = request.map(upload::track);

        Box::pin(async move {
            let index = current.load(Ordering::Relaxed);
            let response = channels[index].clone().oneshot(request).await;

            let status = response.as_ref().ok().and_then(|response| Status::from_header_map(response.headers()));
            if response.is_err() || status.is_some_and(|status| status.code() == Code::Unavailable) {
                // Of several calls that fail together, only one moves on.
                current
                    .compare_exchange(index, (index + 1) % channels.len(), Ordering::Relaxed, Ordering::Relaxed)
                    .ok();
            }
            response
        })
    }
}
