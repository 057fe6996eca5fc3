//! The handlers of the requests that arrive on a link.

use futures_util::FutureExt as _;
use futures_util::future::abortable;
use kubemq_broker::State;

use super::{LEADERSHIP_TIMEOUT, MAX_WAITING, ServedLink};
use crate::links::Link;
use crate::links::request::Request;
use crate::links::requests::{Incoming, PeekedMessages, Responder};
use crate::pubsub::Pattern;
use crate::replication::leader::Leader as _;

impl ServedLink {
    /// Starts a request at once, in order with the other messages of the link. Its response may come later.
    pub(super) fn handle(&mut self, incoming: Incoming) {
        let server = &self.server;
        let replica = self.server.replica();
        match incoming {
            Incoming::Register(register, responder) => {
                let followers = server.followers.clone();
                let clock = replica.runtime().clock.clone();
                self.respond(responder, async move {
                    followers.wait_until_leader(register.term, LEADERSHIP_TIMEOUT, &clock).await.then_some(())
                });
            }
            Incoming::PeekQueue(peek, responder) => {
                let messages = server.leader.peek(&peek.queue, peek.from, peek.max);
                let shared_state = replica.shared_state().clone();
                let peeked =
                    move |messages| Some(PeekedMessages { messages, applied: shared_state.read(State::entry) });
                self.respond(responder, messages.map(peeked));
            }
            Incoming::AwaitArrival(request, responder) => {
                let arrival = server.leader.arrival(&request.queue);
                self.respond(responder, arrival.map(Some));
            }
            Incoming::PreparePurge(request, responder) => {
                let operation = server.leader.purge(&request.queue);
                self.respond(responder, operation.map(Result::ok));
            }
            Incoming::CountMembers(request, responder) => {
                self.sender
                    .send(responder.respond(replica.shared_state().subscribers().member_counts(&request.channel)));
            }
            Incoming::ReadHolders(read, responder) => {
                self.sender
                    .send(responder.respond(server.gateway.inspector().local_holders(read.queue, &read.sequences)));
            }
            Incoming::ReplaceStream(request, responder) => {
                let gateway = server.gateway.clone();
                self.respond(responder, async move { gateway.serve_replacement(request).await.then_some(()) });
            }
            Incoming::DisconnectClient(request, responder) => {
                self.sender.send(responder.respond(server.gateway.disconnect_locally(&request.client)));
            }
            Incoming::ReadPart(read, responder) => {
                let log = replica.log().clone();
                // If a peer's repair started one here, a message that is corrupt on both would keep both repairing.
                self.respond(responder, async move { log.read_part_untracked(read.entry, read.part).await.ok() });
            }
            Incoming::AwaitEntry(request, responder) => {
                let shared_state = replica.shared_state().clone();
                self.respond(responder, async move { shared_state.wait_until_applied(request.entry).await }.map(Some));
            }
            Incoming::Flush(_flush, responder) => {
                if let Some(peer) = &self.peer {
                    replica.links().on_ping(peer.node);
                }
                self.sender.send(responder.respond(()));
            }
            Incoming::SettleTransaction(settle, responder) => {
                let outcome = server.gateway.settle_forwarded(settle);
                self.respond(responder, outcome);
            }
            Incoming::ReadReport(read, responder) => {
                self.sender.send(responder.respond(server.gateway.inspector().report(read.with_clients)));
            }
            Incoming::ReadHealth(_read, responder) => self.sender.send(responder.respond(replica.health_report())),
            Incoming::Coordinate(Some(request), responder) => {
                let response = server.gateway.coordinator().enqueue(*request);
                self.respond(responder, response.map(Some));
            }
            Incoming::Coordinate(None, responder) => self.sender.send(responder.reject()),
            Incoming::ReadCounters(read, responder) => {
                let counters =
                    Pattern::from_index(read.pattern).map(|pattern| server.gateway.pubsub().channel_counters(pattern));
                self.respond(responder, std::future::ready(counters));
            }
        }
    }

    /// Sends `response` when it is ready, unless the caller cancels first. Rejects the request if `response` yields
    /// `None`, or if too many requests are waiting.
    fn respond<R: Request<Transport = Link>>(
        &mut self,
        responder: Responder<R>,
        response: impl Future<Output = Option<R::Response>> + Send + 'static,
    ) {
        if self.waiting.len() >= MAX_WAITING {
            return self.sender.send(responder.reject());
        }
        let call = responder.call();
        let sender = self.sender.clone();
        let (responding, handle) = abortable(async move {
            match response.await {
                Some(response) => sender.send(responder.respond(response)),
                None => sender.send(responder.reject()),
            }
        });
        self.calls.insert(call, handle);
        self.waiting.push(responding.map(move |_| Some(call)).boxed());
    }
}
