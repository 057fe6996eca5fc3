//! One client's connection.
//!
//! Requests take effect in the order in which they arrive, and responses leave in that order. Only produce requests
//! overlap: each is queued in the outbox while earlier ones wait for their commit. Any other request runs alone.

mod end;
mod frames;
mod login;
mod responses;
mod sasl;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use kubemq_access::ConnectionInfo;
use kubemq_gateway::sockets::OpenSocket;
use kubemq_listener::accept::Peer;
use kubemq_listener::{Stream, socket_of};
use kubemq_runtime::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use kubemq_runtime::{Clock, Instant};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::ReadHalf;

use self::end::End;
use self::frames::{Frames, RequestFrame};
use self::login::Login;
use self::responses::{InFlight, Outcome};
use crate::errors;
use crate::handlers::{self, Response, produce};
use crate::protocol::{self, Api, Header, Request, RequestError};
use crate::session::Kafka;
use crate::session::types::Address;
use crate::shared::{KIND, LOGIN_TIMEOUT, MAX_REQUEST_BYTES, PortState};

/// The max number of produce requests of one connection that wait for their responses. Further ones are not read.
pub const MAX_REQUESTS_IN_FLIGHT: u32 = 64;
/// The max size of a request before the client has logged in.
pub const MAX_LOGIN_REQUEST_BYTES: usize = 64 * 1024;
/// A produce request counts once more against [`MAX_REQUESTS_IN_FLIGHT`] for every so many topics and partitions,
/// because its response grows with them.
const ITEMS_PER_PERMIT: usize = 512;
/// After this time without traffic, the kernel checks whether the client's machine is still there.
const TCP_KEEPALIVE_TIME: Duration = Duration::from_secs(60);

/// Serves a connection until it ends.
pub(crate) async fn serve(port: &PortState, kafka: Kafka, stream: Stream, peer: Peer) {
    let socket = OpenSocket::default();
    let info = port.admission.security.connection_info(KIND, &peer);
    let info = ConnectionInfo { socket: Some(socket.socket()), ..info };
    let result = tokio::select! {
        biased;
        () = std::future::poll_fn(|cx| socket.poll_disconnected(cx)) => return,
        result = run(port, kafka, stream, info) => result,
    };

    let Err(end) = result else { return };
    if matches!(end, End::Closed) {
        return;
    }
    let from = peer.address.to_canonical().to_string();
    if let Some(connections) = port.admit_warning(&from) {
        tracing::warn!(from, reason = %end, connections, "closed the connection of a Kafka client");
    }
}

async fn run(port: &PortState, kafka: Kafka, stream: Stream, info: ConnectionInfo) -> Result<(), End> {
    let admission = &port.admission;
    let clock = &admission.runtime.clock;
    SockRef::from(socket_of(&stream)).set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEPALIVE_TIME)).ok();
    let local_host = socket_of(&stream).local_addr()?.ip().to_canonical().to_string();
    let host = port.options.advertised_host.clone().unwrap_or(local_host);
    let own_address = Address { host, port: port.options.advertised_port };
    let login = Login::start(port, kafka, info, own_address).await?;
    let (input, output) = tokio::io::split(stream);
    let (responses, in_flight) = mpsc::channel(MAX_REQUESTS_IN_FLIGHT as usize);
    let requests = Requests {
        port,
        frames: Frames::new(input, admission.ingest.clone(), clock.clone()),
        login,
        login_deadline: Some(clock.now() + LOGIN_TIMEOUT),
        permits: Arc::new(Semaphore::new(MAX_REQUESTS_IN_FLIGHT as usize)),
        responses,
    };
    // The responses to earlier requests are still written when reading ends, but not the other way round.
    let reading = async { Ok(requests.serve_all().await) };
    let (end, ()) = tokio::try_join!(biased; reading, responses::write_all(output, in_flight, clock))?;
    Err(end)
}

/// Runs a step of a connection, which ends at the deadline if there is one.
async fn until<T>(
    clock: &Clock,
    deadline: Option<Instant>,
    step: impl Future<Output = Result<T, End>>,
) -> Result<T, End> {
    match deadline {
        Some(deadline) => clock.timeout_at(deadline, step).await.unwrap_or(Err(End::Closed)),
        None => step.await,
    }
}

/// The half of a connection that reads and serves requests.
struct Requests<'a> {
    port: &'a PortState,
    frames: Frames<ReadHalf<Stream>>,
    login: Login<'a>,
    /// `None` once the client is authenticated and has sent a request.
    login_deadline: Option<Instant>,
    permits: Arc<Semaphore>,
    responses: mpsc::Sender<InFlight>,
}

impl<'a> Requests<'a> {
    fn clock(&self) -> &'a Clock {
        &self.port.admission.runtime.clock
    }

    async fn serve_all(mut self) -> End {
        loop {
            if let Err(end) = self.serve_next().await {
                return end;
            }
        }
    }

    async fn serve_next(&mut self) -> Result<(), End> {
        let clock = self.clock();
        let frame = until(clock, self.deadline(), self.next_frame()).await?;
        // Without tokens, the first request may be a join or a fetch that waits for longer than a login may take.
        self.end_login_deadline();
        until(clock, self.deadline(), self.serve_frame(frame)).await?;
        self.end_login_deadline();
        Ok(())
    }

    /// Returns when the connection is closed unless the client authenticates.
    fn deadline(&self) -> Option<Instant> {
        self.login_deadline.or(self.login.expires_at())
    }

    fn end_login_deadline(&mut self) {
        if self.login.is_authenticated() {
            self.login_deadline = None;
        }
    }

    async fn next_frame(&mut self) -> Result<RequestFrame, End> {
        let max_bytes = if self.login.is_authenticated() { MAX_REQUEST_BYTES } else { MAX_LOGIN_REQUEST_BYTES };
        tokio::select! {
            biased;
            () = self.port.admission.stop.raised() => Err(End::Closed),
            frame = self.frames.next(max_bytes) => frame,
        }
    }

    async fn serve_frame(&mut self, frame: RequestFrame) -> Result<(), End> {
        let RequestFrame { bytes, mut memory } = frame;
        if self.login.expects_bare_message() {
            return self.serve_bare_sasl_message(&bytes).await;
        }
        match protocol::decode(bytes) {
            Ok((header, Request::Produce(request))) => {
                let items: usize = request.topic_data.iter().map(|topic| 1 + topic.partition_data.len()).sum();
                let permit = self.acquire((1 + items / ITEMS_PER_PERMIT) as u32).await?;
                let context = self.login.context(&header)?;
                let rate_error = tokio::select! {
                    biased;
                    paced = produce::pace(context, &request, memory.has_overdraft()) => paced.err(),
                    // The client has given up. With `acks=0` it may leave as soon as it has sent.
                    () = self.frames.abandoned(), if request.acks != 0 => return Err(End::Closed),
                };

                let producing = produce::submit(context, header, request, &mut memory, rate_error).await;
                self.respond(Outcome::Producing(producing), permit).await
            }
            Ok((header, request)) => {
                // The request may wait for a long time, so it must not keep the right to exceed the budget.
                let _memory = memory.take();
                Box::pin(self.serve_alone(&header, request)).await
            }
            Err(RequestError::Unsupported { key, correlation_id, .. }) if key == Api::ApiVersions as i16 => {
                let header = Header { api: Api::ApiVersions, version: 0, correlation_id, client_id: String::new() };
                let response =
                    Response::new(&header, &handlers::api_versions(self.login.kafka(), errors::UNSUPPORTED_VERSION));
                let permit = self.acquire(1).await?;
                self.respond(Outcome::Ready(response), permit).await
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Serves a request after all earlier ones have their responses.
    async fn serve_alone(&mut self, header: &Header, request: Request) -> Result<(), End> {
        let permit = self.acquire(MAX_REQUESTS_IN_FLIGHT).await?;
        if let Request::ApiVersions(request) = &request {
            self.login.set_software(&request.client_software_name);
        }

        let mut login_error = errors::NONE;
        let response = match request {
            Request::ApiVersions(_) => Response::new(header, &handlers::api_versions(self.login.kafka(), errors::NONE)),
            Request::SaslHandshake(request) => {
                let response = self.login.handshake(header, &request.mechanism);
                login_error = response.error_code;
                Response::new(header, &response)
            }
            Request::SaslAuthenticate(request) => {
                let response = Box::pin(self.login.authenticate(&request.auth_bytes)).await?;
                login_error = response.error_code;
                Response::new(header, &response)
            }
            request if self.login.is_rejected_as_remote() => {
                handlers::remote::reject(header, request, self.login.own_address()).ok_or(End::Closed)?
            }
            request => {
                // Other requests take effect even if their client leaves at once.
                let only_waits = matches!(header.api, Api::Fetch | Api::JoinGroup | Api::SyncGroup);
                tokio::select! {
                    biased;
                    response = handlers::handle(self.login.context(header)?, header, request) => {
                        response.ok_or(End::Closed)?
                    }
                    () = self.frames.closed(), if only_waits => return Err(End::Closed),
                }
            }
        };

        self.respond(Outcome::Ready(response), permit).await?;
        if login_error == errors::NONE { Ok(()) } else { Err(End::Closed) }
    }

    /// After version 0 of the handshake, success is a frame with the mechanism's reply, and failure a closed connection.
    async fn serve_bare_sasl_message(&mut self, message: &[u8]) -> Result<(), End> {
        let permit = self.acquire(MAX_REQUESTS_IN_FLIGHT).await?;
        let reply = Box::pin(self.login.authenticate(message)).await?;
        if reply.error_code != errors::NONE {
            return Err(End::Closed);
        }

        self.respond(Outcome::Ready(Response { pieces: vec![reply.auth_bytes], ..Response::default() }), permit).await
    }

    async fn acquire(&mut self, count: u32) -> Result<OwnedSemaphorePermit, End> {
        let permits = Arc::clone(&self.permits);
        permits.acquire_many_owned(count.min(MAX_REQUESTS_IN_FLIGHT)).await.map_err(|_| End::Closed)
    }

    async fn respond(&mut self, outcome: Outcome, permit: OwnedSemaphorePermit) -> Result<(), End> {
        // The session has denied a request whose token expired meanwhile. Clients give up on that error, whereas they
        // log in again after a closed connection.
        if self.login.expires_at().is_some_and(|expires_at| self.clock().now() >= expires_at) {
            return Err(End::Closed);
        }
        self.responses.send(InFlight { outcome, permit }).await.map_err(|_| End::Closed)
    }
}
