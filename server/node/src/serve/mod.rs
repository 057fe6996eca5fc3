//! The server side of a link, which serves the gateway of the node that opened it.
//!
//! One task serves each link. It handles messages in order, and requests that have to wait run concurrently within that
//! task. What is meant for the leader goes to the replica, and the rest to the gateway.

mod events;
mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{AbortHandle, BoxFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kubemq_gateway::Gateway;
use kubemq_gateway::pubsub::{Pattern, RemoteSubscriptions};
use kubemq_proto::kubemq::Subscribe;
use kubemq_raft::network::Replies;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::links::outgoing::{self, Outgoing};
use kubemq_replica::links::wire::{
    Hello, Incoming, JoinFields, LinkMessage, MemberCredit, Notification, ServerMessage,
};
use kubemq_replica::links::{Links, PortRequest, PortResponse, Route};
use kubemq_replica::{LeaderService, NodeStatus, Replica, ServedFollower};
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{OnFailure, Runtime};
use kubemq_storage::log::Log;
use prost::Message as _;

/// How long the other node may send nothing before its link is closed. It pings, so it is frozen then, while its kernel
/// keeps the connection alive.
pub const LINK_SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of checks within that time. If this node was frozen itself, only one of them fails.
const SILENCE_CHECKS: u32 = 10;
/// After this many of those checks, pub/sub messages avoid the other node and no longer wait for it.
const STALL_CHECKS: u32 = 2;
/// The maximum number of polls and requests that wait on one link. Further requests are rejected, and further polls are
/// ignored.
pub const MAX_WAITING: usize = 64 * 1024;

/// Starts a port's request from another node, and returns the future of its response.
///
/// It is called in the order of the link's messages, on the link's task, so it must not block. The future is dropped if
/// the sender stops waiting, or if too many requests wait on the link.
pub type RequestHandler = Box<dyn Fn(PortRequest) -> BoxFuture<'static, PortResponse> + Send + Sync>;

/// Serves links. Clones share it.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) gateway: Gateway,
    leader: LeaderService,
    runtime: Runtime,
    links: Links,
    log: Log,
    shared_state: SharedState,
    status: NodeStatus,
    /// The handlers of the ports' requests.
    pub(super) routes: Arc<BTreeMap<Route, RequestHandler>>,
}

impl Server {
    pub(super) fn new(replica: &Replica, gateway: Gateway) -> Self {
        Self {
            gateway,
            leader: replica.leader_service(),
            runtime: replica.runtime().clone(),
            links: replica.links().clone(),
            log: replica.log().clone(),
            shared_state: replica.shared_state().clone(),
            status: replica.status(),
            routes: Arc::default(),
        }
    }

    /// Serves one link and returns the stream of its outgoing frames.
    pub(super) fn serve(&self, requests: Replies) -> Replies {
        let sender = Outgoing::new();
        sender.send(ServerMessage::Hello(self.links.hello()));
        let frames = sender.frames().map(Ok).boxed();
        let link = ServedLink {
            server: self.clone(),
            sender,
            peer: None,
            calls: BTreeMap::new(),
            members: BTreeMap::new(),
            waiting: FuturesUnordered::new(),
        };
        drop(self.runtime.tasks.spawn("link", OnFailure::Log, link.run(requests)));
        frames
    }
}

/// The other node, known after its handshake.
struct Peer {
    node: u64,
    follower: ServedFollower,
    subscriptions: RemoteSubscriptions,
}

struct ServedLink {
    server: Server,
    sender: Outgoing<ServerMessage>,
    peer: Option<Peer>,
    calls: BTreeMap<u64, AbortHandle>,
    /// The group members.
    members: BTreeMap<u64, mpsc::UnboundedSender<MemberCredit>>,
    waiting: FuturesUnordered<BoxFuture<'static, Option<u64>>>,
}

impl ServedLink {
    async fn run(mut self, mut requests: Replies) {
        let clock = self.server.runtime.clock.clone();
        let links = self.server.links.clone();
        let next_check = || clock.sleep(links.stretch(LINK_SILENCE_TIMEOUT) / SILENCE_CHECKS);
        let mut check = std::pin::pin!(next_check());
        let mut silent_checks = 0;
        while silent_checks < SILENCE_CHECKS {
            let frame = tokio::select! {
                biased;
                frame = requests.next() => frame,
                Some(done) = self.waiting.next(), if !self.waiting.is_empty() => {
                    self.forget(done);
                    continue;
                }
                () = &mut check => {
                    check.set(next_check());
                    silent_checks += 1;
                    self.sender.set_stalled(silent_checks >= STALL_CHECKS);
                    continue;
                }
            };
            let Some(Ok(frame)) = frame else { break };
            if std::mem::take(&mut silent_checks) >= STALL_CHECKS {
                self.sender.set_stalled(false);
            }
            if frame.is_progress() {
                continue;
            }
            let Some(messages) = outgoing::read::<LinkMessage>(frame) else { break };
            for (message, payloads) in messages {
                match message {
                    LinkMessage::Notification(notification) => self.handle_notification(notification, payloads),
                    LinkMessage::Request(request) if self.peer.is_some() => {
                        self.handle(Incoming::decode(request, payloads))
                    }
                    // The handshake comes first.
                    LinkMessage::Request(_) => {}
                }
            }
            // Poll the waiting requests, so that a busy link does not starve them.
            while let Some(Some(done)) = self.waiting.next().now_or_never() {
                self.forget(done);
            }
        }
        self.end();
    }

    fn forget(&mut self, call: Option<u64>) {
        call.and_then(|call| self.calls.remove(&call));
    }

    fn handle_notification(&mut self, notification: Notification, mut payloads: Vec<Bytes>) {
        let Some(peer) = &mut self.peer else {
            // The handshake comes first.
            if let Notification::Hello(hello) = notification {
                self.accept(hello);
            }
            return;
        };

        match notification {
            Notification::Cancel(call) => {
                if let Some(call) = self.calls.remove(&call) {
                    call.abort();
                }
            }
            Notification::ForgetCounters(deleted) => {
                if let Some(pattern) = Pattern::from_index(deleted.pattern) {
                    self.server.gateway.pubsub().forget(pattern, &deleted.channel);
                }
            }
            Notification::Join(member) => {
                if let Some(subscribe) = payloads.pop() {
                    self.join(member, subscribe);
                }
            }
            Notification::MemberCredit(grant) => {
                if let Some(member) = self.members.get(&grant.member) {
                    // The member's subscription may already have ended.
                    member.send(grant).ok();
                }
            }
            Notification::Departure(departure) => {
                self.server.gateway.departures().apply(departure);
            }
            Notification::Quit(member) => drop(self.members.remove(&member)),
            Notification::Interest(interest) => peer.subscriptions.update(interest),
            Notification::RequestDropped(request) => self.server.gateway.pubsub().record_remote_drop(&request.token),
            Notification::Response(reply) => {
                if let Some(response) = payloads.pop() {
                    self.server.gateway.pubsub().deliver_remote_response(&reply.token, response);
                }
            }
            for_leader => {
                if let Some(poll) = peer.follower.notify(for_leader, payloads, self.waiting.len() < MAX_WAITING) {
                    self.waiting.push(poll.map(|()| None).boxed());
                }
            }
        }
    }

    fn accept(&mut self, hello: Hello) {
        let node = hello.node;
        let follower = self.server.leader.accept(hello, self.sender.clone());
        let subscriptions = self.server.gateway.pubsub().remote_subscriptions(node, self.sender.clone());

        self.peer = Some(Peer { node, follower, subscriptions });
    }

    /// Sends stored events to a group member at the other node.
    fn join(&mut self, member: u64, subscribe: Bytes) {
        let (Ok(JoinFields { generation }), Ok(subscribe)) =
            (JoinFields::decode(subscribe.clone()), Subscribe::decode(subscribe))
        else {
            return self.sender.send(ServerMessage::MemberEnded(member));
        };
        let gateway = self.server.gateway.clone();
        let (grant_sender, grants) = mpsc::unbounded_channel();
        self.members.insert(member, grant_sender);
        let sender = self.sender.clone();
        self.waiting.push(
            async move {
                events::serve(&gateway, &subscribe, generation, member, grants, &sender).await;
                sender.send(ServerMessage::MemberEnded(member));
                None
            }
            .boxed(),
        );
    }

    /// Cleans up after the link has ended.
    fn end(self) {
        self.sender.close();
        drop(self.waiting);

        if let Some(peer) = self.peer {
            drop(peer.subscriptions);
            peer.follower.end();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use kubemq_raft::network::StreamKind;
    use kubemq_replica::links::wire::AwaitArrival;
    use kubemq_replica::links::{Link, RequestError, Transport as _};
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::testing::{open, options, start};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_port_request_reaches_its_route_and_an_unknown_route_is_rejected() {
        let mut opened = open(options(), &MemoryDisk::default()).await;
        opened.serve_requests(Route(7), Box::new(|request| std::future::ready(Ok(Some(request.body))).boxed()));
        let node = opened.start().await.unwrap();

        let sender = Outgoing::new();
        sender.send(LinkMessage::from(Notification::Hello(Hello { node: 2, incarnation: 1 })));
        let link = Link::new(1, sender.clone());
        let call = |route| link.call(PortRequest { route, identity: None, body: "echo".into() });
        let calls = futures_util::future::join(call(Route(7)), call(Route(8)));

        let requests = sender.frames().map(Ok).chain(stream::pending()).boxed();
        let receiving = node.endpoint().stream(StreamKind::Link, requests).for_each(|frame| {
            for (message, payloads) in outgoing::read::<ServerMessage>(frame.unwrap()).unwrap() {
                if matches!(message, ServerMessage::Reply(_)) {
                    link.handle(message, payloads);
                }
            }
            std::future::ready(())
        });
        let (served, unknown) = tokio::select! {
            biased;
            responses = calls => responses,
            () = receiving => panic!("the link has ended"),
        };

        assert_eq!(served, Ok(Some("echo".into())));
        assert!(matches!(unknown, Err(RequestError::Rejected(_))), "{unknown:?}");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn waiting_requests_on_a_link_are_bounded() {
        let node = start(&MemoryDisk::default()).await;
        let sender = Outgoing::new();
        sender.send(LinkMessage::from(Notification::Hello(Hello { node: 2, incarnation: 1 })));
        let link = Link::new(1, sender.clone());
        let arrival = || link.call(AwaitArrival { queue: "q".to_owned() });
        let mut calls: Vec<_> = std::iter::repeat_with(arrival).take(MAX_WAITING + 1).collect();
        // Keep the request stream open, or the link would end.
        let requests = sender.frames().map(Ok).chain(stream::pending()).boxed();
        let mut replies = node.endpoint().stream(StreamKind::Link, requests);
        let first_reply = async {
            loop {
                let frame = replies.next().await.unwrap().unwrap();
                let mut messages = outgoing::read::<ServerMessage>(frame).unwrap().into_iter();
                if let Some((reply, _)) = messages.find(|(message, _)| matches!(message, ServerMessage::Reply(_))) {
                    return reply;
                }
            }
        };
        let reply = node.gateway().runtime().clock.timeout(Duration::from_secs(60), first_reply).await;
        link.handle(reply.unwrap(), Vec::new());
        let last = calls.pop().unwrap().now_or_never();
        assert!(matches!(last, Some(Err(RequestError::Rejected(_)))), "{last:?}");
        drop(replies);
        node.stop().await;
    }
}
