//! The server side of a link, which serves the gateway of the node that opened it.
//!
//! One task serves each link. It handles messages in order, and requests that have to wait run concurrently within that
//! task.

mod events;
mod polls;
mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{AbortHandle, BoxFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kubemq_broker::{ChannelId, Operation, Sequences};
use kubemq_proto::kubemq::Subscribe;
use kubemq_raft::network::Replies;
use kubemq_raft::{Batch, Origin};
use kubemq_runtime::OnFailure;
use kubemq_runtime::sync::mpsc;
use prost::Message as _;

use self::polls::{Credit, ServedPoll};
use crate::dispatch::PollRequest;
use crate::links::message::{
    Claims, GroupClaim, Hello, JoinFields, LinkMessage, MemberCredit, Messages, Notification, Operations, Oversized,
    ServerMessage,
};
use crate::links::requests::Incoming;
use crate::links::{FollowerRegistry, Outgoing, outgoing};
use crate::pubsub::{Pattern, RemoteSubscriptions};
use crate::replication::leader::{Leader, Local};
use crate::replication::replica::Replica;
use crate::session::Gateway;

/// How long a node that lost its link has to reconnect before its clients' messages are released.
const RECONNECT_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The number of checks within that time, and their total limit while this node is not the confirmed leader.
const RECONNECT_CHECKS: u32 = 5;
const MAX_RECONNECT_CHECKS: u32 = 300;
/// How long the other node may send nothing before its link is closed. It pings, so it is frozen then, while its kernel
/// keeps the connection alive.
pub const LINK_SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of checks within that time. If this node was frozen itself, only one of them fails.
const SILENCE_CHECKS: u32 = 10;
/// After this many of those checks, pub/sub messages avoid the other node and no longer wait for it.
const STALL_CHECKS: u32 = 2;
/// How long an early request waits for this node to become the leader.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of polls and requests that wait on one link. Further requests are rejected, and further polls are
/// ignored.
pub const MAX_WAITING: usize = 64 * 1024;

/// Serves links. Clones share it.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) gateway: Gateway,
    /// The local leader, whether or not this node currently leads.
    pub(super) leader: Arc<Local>,
    pub(super) followers: FollowerRegistry,
}

impl Server {
    fn replica(&self) -> &Replica {
        self.gateway.replica()
    }

    /// Releases messages that a follower was settling when it died. Its settlement may be in this leader's log and not
    /// committed yet. Another consumer would then get a message that is about to disappear, and its own nack or requeue
    /// would have no effect. So they are released only once everything that was proposed so far is applied.
    fn release_after_commit(&self, follower: u64, settling: Vec<(ChannelId, Sequences)>) {
        let Some(&(channel, _)) = settling.first() else { return };
        let replica = self.replica().clone();
        let leaderships = self.replica().leadership().leaderships();
        let marker = replica.propose(vec![Operation::Ack { channel, sequences: Sequences::default() }.to_bytes()]);
        let release = async move {
            marker.await.ok();
            // A new term starts with a new record of what is in flight.
            if replica.leadership().leaderships() == leaderships {
                replica.shared_state().failover().release_unsettled(follower, || settling);
            }
        };
        drop(self.gateway.runtime().tasks.spawn("release-settling", OnFailure::Log, release));
    }

    /// Serves one link and returns the stream of its outgoing frames.
    pub(super) fn serve(&self, requests: Replies) -> Replies {
        let sender = Outgoing::new();
        sender.send(ServerMessage::Hello(self.replica().links().hello()));
        let frames = sender.frames().map(Ok).boxed();
        let link = ServedLink {
            server: self.clone(),
            sender,
            peer: None,
            polls: BTreeMap::new(),
            calls: BTreeMap::new(),
            members: BTreeMap::new(),
            waiting: FuturesUnordered::new(),
        };
        drop(self.gateway.runtime().tasks.spawn("link", OnFailure::Log, link.run(requests)));
        frames
    }
}

/// The other node, known after its handshake.
struct Peer {
    node: u64,
    subscriptions: RemoteSubscriptions,
}

struct ServedLink {
    server: Server,
    sender: Outgoing<ServerMessage>,
    peer: Option<Peer>,
    /// The open polls, with their credit.
    polls: BTreeMap<u64, Arc<Credit>>,
    calls: BTreeMap<u64, AbortHandle>,
    /// The group members.
    members: BTreeMap<u64, mpsc::UnboundedSender<MemberCredit>>,
    waiting: FuturesUnordered<BoxFuture<'static, Option<u64>>>,
}

impl ServedLink {
    async fn run(mut self, mut requests: Replies) {
        let replica = self.server.replica().clone();
        let next_check =
            || replica.runtime().clock.sleep(replica.links().stretch(LINK_SILENCE_TIMEOUT) / SILENCE_CHECKS);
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
        if let Notification::Hello(hello @ Hello { node, .. }) = notification {
            if self.peer.is_none() {
                self.server.replica().links().on_peer_handshake(hello);
                self.server.followers.connected(node);
                let subscriptions = self.server.gateway.pubsub().remote_subscriptions(node, self.sender.clone());
                self.peer = Some(Peer { node, subscriptions });
            }
            return;
        }
        let Some(&Peer { node, .. }) = self.peer.as_ref() else { return };
        let leader = Arc::clone(&self.server.leader);
        match notification {
            Notification::Hello(_) => {}
            Notification::Batch(batch) => self.submit(node, &batch, payloads),
            Notification::Claims(claims) => self.accept_claims(node, claims),
            Notification::OpenPoll(poll) => {
                let request = PollRequest { gateway: node, channel: poll.queue.into(), max_bytes: poll.max_bytes };
                self.open_poll(poll.poll_id, request);
            }
            Notification::PollCredit(want) => {
                if let Some(credit) = self.polls.get(&want.poll_id) {
                    credit.set(usize::try_from(want.messages).unwrap_or(usize::MAX));
                }
            }
            Notification::ClosePoll(poll) => {
                if let Some(credit) = self.polls.remove(&poll) {
                    credit.close();
                }
            }
            Notification::Release(Messages { channel, sequences }) => {
                leader.release(node, ChannelId(channel), &mut sequences.into_iter());
            }
            Notification::SkipOversized(Oversized { channel, sequence, bytes }) => {
                leader.skip_oversized(ChannelId(channel), sequence, bytes);
            }
            Notification::Settling(messages) => {
                leader.mark_settling(node, messages.channel(), &mut messages.sequences.into_iter())
            }
            Notification::Claim(messages) => {
                leader.claim(node, messages.channel(), &mut messages.sequences.into_iter())
            }
            Notification::Corrupt(found) => {
                leader.mark_corrupt(&found.into(), true);
            }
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
            Notification::Unread(events) => {
                if let Some(unread) = events.into_unread() {
                    self.server.gateway.replica().redeliver(&unread);
                }
            }
            Notification::Departure(departure) => {
                self.server.gateway.apply_departure(departure);
            }
            Notification::Quit(member) => drop(self.members.remove(&member)),
            Notification::Interest(interest) => {
                if let Some(peer) = &mut self.peer {
                    peer.subscriptions.update(interest);
                }
            }
            Notification::RequestDropped(request) => self.server.gateway.pubsub().record_remote_drop(&request.token),
            Notification::Response(reply) => {
                if let Some(response) = payloads.pop() {
                    self.server.gateway.pubsub().deliver_remote_response(&reply.token, response);
                }
            }
        }
    }

    /// Proposes a batch of the other node's outbox, and reports if it is rejected.
    fn submit(&self, node: u64, header: &Operations, operations: Vec<Bytes>) {
        let number = header.number;
        let sender = self.sender.clone();
        let on_error = Box::new(move |_| sender.send(ServerMessage::Rejected(number)));
        let deadline = self.server.gateway.runtime().clock.now() + Duration::from_millis(header.timeout_ms.into());
        let batch = Batch { origin: Origin { node, epoch: header.epoch }, number, operations: operations.into() };
        if self.server.leader.submit(batch, deadline, on_error).is_err() {
            self.sender.send(ServerMessage::Rejected(number));
        }
    }

    fn accept_claims(&self, node: u64, claims: Claims) {
        let held = claims.held.into_iter().map(|held| (held.channel(), held.sequences)).collect();
        let received = claims.received.into_iter().filter_map(GroupClaim::into_received).collect();
        let settling = self.server.replica().shared_state().failover().accept_claims(node, held, received);
        self.server.release_after_commit(node, settling);
        self.server.followers.claimed(node, claims.term);
    }

    fn open_poll(&mut self, number: u64, request: PollRequest) {
        let credit = Arc::new(Credit::default());
        if self.waiting.len() >= MAX_WAITING {
            return;
        }
        self.polls.insert(number, Arc::clone(&credit));
        let server = self.server.clone();
        let poll = ServedPoll { server, sender: self.sender.clone(), number, request, credit };
        self.waiting.push(poll.serve().map(|()| None).boxed());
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

    /// Cleans up after the link has ended. The messages that the peer's clients hold stay in flight for a moment, in
    /// case it reconnects.
    fn end(self) {
        self.sender.close();
        self.polls.values().for_each(|credit| credit.close());
        let Self { server, peer, waiting, .. } = self;
        drop(waiting);
        let Some(peer) = peer else { return };
        drop(peer.subscriptions);
        server.gateway.replica().links().on_incoming_link_ended(peer.node);
        if !server.followers.disconnected(peer.node) {
            return;
        }
        let runtime = server.gateway.runtime().clone();
        let release = async move {
            // Count only the time in which this node is the confirmed leader. A partitioned leader knows nothing about
            // the peer, which claims its messages once they reconnect. Also keep waiting for a peer that responds to
            // heartbeats: it will reconnect as soon as the attempt that it made during the partition times out.
            let mut missed_checks = 0;
            for _ in 0..MAX_RECONNECT_CHECKS {
                let grace_period = server.replica().links().stretch(RECONNECT_GRACE_PERIOD);
                let interval = grace_period / RECONNECT_CHECKS;
                server.gateway.runtime().clock.sleep(interval).await;
                if server.followers.is_linked(peer.node) {
                    return;
                }
                let is_missed = server.leader.leads_without(peer.node, interval);
                missed_checks = if is_missed { missed_checks + 1 } else { 0 };
                // A response counts from when its heartbeat was sent, so no single check may see one that came late.
                if missed_checks >= RECONNECT_CHECKS && server.leader.leads_without(peer.node, grace_period) {
                    break;
                }
            }
            server.release_after_commit(peer.node, server.replica().shared_state().failover().release_all(peer.node));
        };
        drop(runtime.tasks.spawn("release-held", OnFailure::Log, release));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use kubemq_raft::network::StreamKind;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::links::Link;
    use crate::links::request::{RequestError, Transport as _};
    use crate::links::requests::AwaitArrival;
    use crate::node::tests::start;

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
        let reply = node.replica().runtime().clock.timeout(Duration::from_secs(60), first_reply).await;
        link.handle(reply.unwrap(), Vec::new());
        let last = calls.pop().unwrap().now_or_never();
        assert!(matches!(last, Some(Err(RequestError::Rejected(_)))), "{last:?}");
        drop(replies);
        node.stop().await;
    }
}
