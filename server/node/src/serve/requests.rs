//! The handlers of the requests that arrive on a link.

use futures_util::FutureExt as _;
use futures_util::future::abortable;
use kubemq_gateway::pubsub::Pattern;
use kubemq_replica::links::wire::{Incoming, Responder};
use kubemq_replica::links::{Link, PortRequest, Request};

use super::{MAX_WAITING, ServedLink};

impl ServedLink {
    /// Starts a request at once, in order with the other messages of the link. Its response may come later.
    pub(super) fn handle(&mut self, incoming: Incoming) {
        debug_assert!(self.peer.is_some(), "a request is served before the link's handshake");

        let server = &self.server;
        match incoming {
            Incoming::Register(register, responder) => {
                let is_leader = server.leader.register(register.term);
                self.respond(responder, is_leader.map(|is_leader| is_leader.then_some(())));
            }
            Incoming::PeekQueue(peek, responder) => {
                let messages = server.leader.peek(&peek.queue, peek.from, peek.max);
                self.respond(responder, messages.map(Some));
            }
            Incoming::AwaitArrival(request, responder) => {
                let arrival = server.leader.arrival(&request.queue);
                self.respond(responder, arrival.map(Some));
            }
            Incoming::PreparePurge(request, responder) => {
                let operation = server.leader.purge(&request.queue);
                self.respond(responder, operation.map(Result::ok));
            }
            Incoming::CountReady(request, responder) => {
                self.respond(responder, server.leader.ready_count(request.queue))
            }
            Incoming::CountConsumers(request, responder) => {
                self.respond_now(responder, server.shared_state.view(|view| view.consumer_counts(&request.queues)));
            }
            Incoming::ReserveRetry(request, responder) => {
                self.respond(responder, std::future::ready(server.leader.retry_turn(request.queue, request.sequence)));
            }
            Incoming::CountMembers(request, responder) => {
                self.respond_now(responder, server.shared_state.subscribers().member_counts(&request.channel));
            }
            Incoming::ReadHolders(read, responder) => {
                self.respond_now(responder, server.gateway.settlements().local_holders(read.queue, &read.sequences));
            }
            Incoming::ReadDeliveries(read, responder) => {
                let gateway = server.gateway.clone();
                self.respond(responder, async move { Some(gateway.inspector().local_deliveries(&read).await) });
            }
            Incoming::ReplaceStream(request, responder) => {
                let gateway = server.gateway.clone();
                self.respond(responder, async move {
                    gateway.named_streams().serve_replacement(request).await.then_some(())
                });
            }
            Incoming::DisconnectClient(request, responder) => {
                self.respond_now(responder, server.gateway.sockets().disconnect_locally(&request.client));
            }
            Incoming::ReadPart(read, responder) => {
                let log = server.log.clone();
                // If a peer's repair started one here, a message that is corrupt on both would keep both repairing.
                self.respond(responder, async move { log.read_part_untracked(read.entry, read.part).await.ok() });
            }
            Incoming::AwaitEntry(request, responder) => {
                let shared_state = server.shared_state.clone();
                self.respond(responder, async move { shared_state.wait_until_applied(request.entry).await }.map(Some));
            }
            Incoming::Flush(_flush, responder) => {
                if let Some(peer) = &self.peer {
                    server.links.on_ping(peer.node);
                }
                self.respond_now(responder, ());
            }
            Incoming::ReadReport(read, responder) => {
                self.respond_now(responder, server.gateway.inspector().report(read.with_clients));
            }
            Incoming::ReadHealth(_read, responder) => self.respond_now(responder, server.status.health_report()),
            Incoming::ReadCounters(read, responder) => {
                let counters =
                    Pattern::from_index(read.pattern).map(|pattern| server.gateway.pubsub().channel_counters(pattern));
                self.respond(responder, std::future::ready(counters));
            }
            Incoming::Port(request, responder) => self.handle_port_request(request, responder),
        }
    }

    fn handle_port_request(&mut self, request: PortRequest, responder: Responder<PortRequest>) {
        let Some(handler) = self.server.routes.get(&request.route) else {
            return self.sender.send(responder.reject());
        };

        let response = handler(request);
        self.respond(responder, response.map(Result::ok));
    }

    fn respond_now<R: Request<Transport = Link>>(&self, responder: Responder<R>, response: R::Response) {
        self.sender.send(responder.respond(response));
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
