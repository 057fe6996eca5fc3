//! Typed requests between nodes.
//!
//! Each [`Request`] names its response type and the [`Transport`] that carries it. There are two transports. Links
//! carry the requests in `wire` and those of ports. The control connections of `kubemq_peers` carry those about
//! membership and bindings, which may take long and must work without a link. Both use [`Transport::call`] for one node
//! and [`Broadcast`] for many.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{join_all, maybe_done};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, Stream};
use kubemq_runtime::Clock;

/// A connection to one node that carries requests.
pub trait Transport {
    /// The wire form of any request.
    type Request;
    /// The wire form of any response.
    type Response;
    /// A response that has not arrived yet. Dropping it abandons the request.
    type Pending: Future<Output = Result<Self::Response, RequestError>> + Send + Unpin + 'static;

    /// Sends an encoded request. Use [`Transport::call`] instead.
    fn send(&self, request: Self::Request) -> Self::Pending;

    /// Sends a request and returns its response.
    fn call<R: Request<Transport = Self>>(&self, request: R) -> Call<R> {
        Call(self.send(request.encode()))
    }
}

/// How a transport carries responses of type `T`, whichever request they belong to.
pub trait ResponseCodec<T>: Transport {
    /// Returns the wire form of a response.
    fn encode(response: T) -> Self::Response;

    /// Decodes a response.
    ///
    /// # Errors
    ///
    /// [`RequestError::Failed`] if it is not a `T`.
    fn decode(response: Self::Response) -> Result<T, RequestError>;
}

/// A request to another node.
pub trait Request: Sized + 'static {
    /// What the other node returns.
    type Response;
    /// The transport that carries the request and its response.
    type Transport: ResponseCodec<Self::Response>;

    /// Returns the wire form of the request.
    fn encode(self) -> <Self::Transport as Transport>::Request;

    /// Returns the wire form of a response.
    fn encode_response(response: Self::Response) -> <Self::Transport as Transport>::Response {
        Self::Transport::encode(response)
    }

    /// Decodes a response.
    ///
    /// # Errors
    ///
    /// [`RequestError::Failed`] if it is not a response to this kind of request.
    fn decode_response(response: <Self::Transport as Transport>::Response) -> Result<Self::Response, RequestError> {
        Self::Transport::decode(response)
    }
}

/// Why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The other node received the request and rejected it.
    #[error("{0}")]
    Rejected(Cow<'static, str>),
    /// There was no connection, it broke, or the response was malformed. The request may have been executed.
    #[error("{0}")]
    Failed(Cow<'static, str>),
    /// The timeout of a broadcast passed. The request may have been executed.
    #[error("the node did not respond in time")]
    TimedOut,
}

/// The future of one response. Dropping it abandons the request.
#[must_use = "dropping a call abandons the request"]
pub struct Call<R: Request>(<R::Transport as Transport>::Pending);

impl<R: Request> Future for Call<R> {
    type Output = Result<R::Response, RequestError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(cx).map(|response| response.and_then(R::decode_response))
    }
}

/// One request, sent to several nodes.
#[must_use = "dropping a broadcast abandons its requests"]
pub struct Broadcast<R: Request> {
    calls: Vec<(u64, Call<R>)>,
    /// Nodes that should have got the request, but to which there is no connection.
    unconnected: Vec<u64>,
}

/// The outcome of a [`Broadcast`], by node id. Each node is in exactly one of the two maps.
#[derive(Debug, PartialEq, Eq)]
pub struct Responses<T> {
    /// The responses that arrived.
    pub received: BTreeMap<u64, T>,
    /// The nodes that did not respond, each with the cause.
    pub missing: BTreeMap<u64, RequestError>,
}

impl<R: Request + Clone> Broadcast<R> {
    /// Sends `request` to each node that has a connection.
    pub fn send(nodes: impl IntoIterator<Item = (u64, Option<R::Transport>)>, request: &R) -> Self {
        let mut calls = Vec::new();
        let mut unconnected = Vec::new();
        for (node, connection) in nodes {
            match connection {
                Some(connection) => calls.push((node, connection.call(request.clone()))),
                None => unconnected.push(node),
            }
        }
        Self { calls, unconnected }
    }

    /// Returns whether the request was sent to no node.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns whether the request was sent to every node that should have got it.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.unconnected.is_empty()
    }

    /// Waits for all responses, for at most `timeout`.
    pub async fn gather(self, clock: &Clock, timeout: Duration) -> Responses<R::Response> {
        let mut calls: Vec<_> = self.calls.into_iter().map(|(node, call)| (node, maybe_done(call))).collect();
        // A call that is not done after the timeout is reported below.
        clock.timeout(timeout, join_all(calls.iter_mut().map(|(_, call)| call))).await.ok();
        let unconnected = |node| (node, RequestError::Failed("there is no connection to the node".into()));
        let mut responses =
            Responses { received: BTreeMap::new(), missing: self.unconnected.into_iter().map(unconnected).collect() };
        for (node, mut call) in calls {
            match Pin::new(&mut call).take_output().unwrap_or(Err(RequestError::TimedOut)) {
                Ok(response) => drop(responses.received.insert(node, response)),
                Err(error) => drop(responses.missing.insert(node, error)),
            }
        }
        responses
    }

    /// Returns the outcome of each request that was sent, with its node, in the order of arrival. For a caller that may
    /// not need all of them, and that sets its own timeout.
    pub fn into_stream(self) -> impl Stream<Item = (u64, Result<R::Response, RequestError>)> + Unpin {
        let calls = self.calls.into_iter().map(|(node, call)| call.map(move |response| (node, response)));
        calls.collect::<FuturesUnordered<_>>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::links::message::{Reply, ServerMessage};
    use crate::links::requests::Flush;
    use crate::links::{Link, Outgoing};

    #[tokio::test]
    async fn a_broadcast_names_the_nodes_that_did_not_respond() {
        let links = [1, 2, 3, 4].map(|node| Link::new(node, Outgoing::new()));
        let nodes = links.iter().map(|link| (link.peer(), Some(link.clone()))).chain([(5, None)]);
        let broadcast = Broadcast::send(nodes, &Flush);
        let [_silent, responding, rejecting, broken] = &links;
        responding.handle(ServerMessage::Reply(Reply { call: 1, ..Reply::default() }), Vec::new());
        rejecting.handle(ServerMessage::Reply(Reply { call: 1, is_rejected: true, ..Reply::default() }), Vec::new());
        broken.end();
        let Responses { received, missing } = broadcast.gather(&Clock::real(), Duration::ZERO).await;
        assert_eq!(received, [(2, ())].into());
        let missing: Vec<_> = missing.into_iter().collect();
        use RequestError::{Failed, Rejected, TimedOut};
        assert!(
            matches!(missing[..], [(1, TimedOut), (3, Rejected(_)), (4, Failed(_)), (5, Failed(_))]),
            "{missing:?}"
        );
    }
}
