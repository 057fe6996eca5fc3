//! The Kafka listener: when it serves, and how it shuts down.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_access::limits::DRAIN_TIMEOUT;
use kubemq_access::{Admission, Connections};
use kubemq_listener::accept::{Peer, accept_while_in_service};
use kubemq_listener::disconnect::Disconnector;
use kubemq_listener::{Stream, socket_of};
use kubemq_runtime::sync::{Semaphore, mpsc, watch};
use kubemq_status::LogLimiter;
use socket2::SockRef;
use tokio::net::TcpListener;

use crate::connection;
use crate::session::Kafka;
use crate::session::types::Address;
use crate::shared::{KIND, ListenerOptions, MAX_CONCURRENT_COMPRESSIONS, PortState};

/// How long a node waits for its broker id to be saved. After that, it serves with an id that may still change.
const BROKER_ID_WAIT: Duration = Duration::from_secs(3);
/// How long a connection waits for a starting node. Clients give up on a silent connection after ten seconds.
const STARTUP_WAIT: Duration = Duration::from_secs(5);
/// How long a connection that is turned away may take to send its first request.
const RESET_WAIT: Duration = Duration::from_secs(1);

/// Whether the port serves.
#[derive(Clone)]
enum Availability {
    Starting,
    Serving(Kafka),
    Unready,
}

/// Serves Kafka clients until the node shuts down and their requests have ended.
///
/// `attached` returns the service of the node that the port is attached to. It is called once the node serves.
pub(crate) fn serve(
    listener: TcpListener,
    admission: Arc<Admission>,
    options: ListenerOptions,
    connections: Connections,
    attached: impl FnOnce() -> Option<Kafka> + Send + 'static,
) -> BoxFuture<'static, ()> {
    let port = Arc::new(PortState {
        admission: Arc::clone(&admission),
        options,
        connections,
        warnings: LogLimiter::default(),
        compressions: Arc::new(Semaphore::new(MAX_CONCURRENT_COMPRESSIONS)),
    });
    async move {
        let runtime = &admission.runtime;
        let (announce, availability) = watch::channel(Availability::Starting);
        // Nothing is sent: the channel closes when the last connection has dropped its sender.
        let (open, mut all_closed) = mpsc::channel::<()>(1);
        let accept_options = admission.client_port(KIND);
        let disconnector = accept_options.disconnector.clone();
        let starting = announce_start(Arc::clone(&port), attached, &announce);
        let serve = move |stream, peer| async move {
            let _open = open;
            serve_while_available(&port, availability, &disconnector, stream, peer).await;
        };
        tokio::select! {
            biased;
            () = admission.stopping() => {}
            () = starting => {}
            () = accept_while_in_service(listener, &accept_options, runtime, serve) => {}
        }
        runtime.clock.timeout(DRAIN_TIMEOUT, all_closed.recv()).await.ok();
        announce.send(Availability::Unready);
    }
    .boxed()
}

async fn serve_while_available(
    port: &PortState,
    mut availability: watch::Receiver<Availability>,
    disconnector: &Disconnector,
    stream: Stream,
    peer: Peer,
) {
    let _counted = port.connections.track();
    let started = async { availability.wait_for(|it| !matches!(it, Availability::Starting)).await.is_ok() };
    port.admission.runtime.clock.timeout(STARTUP_WAIT, started).await.ok();
    let current = availability.borrow().clone();
    let Availability::Serving(kafka) = current else { return reset(port, stream).await };
    if kafka.gateway().status().outage().is_some() || port.admission.security.why_not_ready().is_some() {
        return reset(port, stream).await;
    }

    let disconnect = disconnector.next_disconnect();
    let unready = async { availability.wait_for(|it| matches!(it, Availability::Unready)).await.is_ok() };
    tokio::select! {
        biased;
        () = disconnect => {}
        () = Box::pin(connection::serve(port, kafka, stream, peer)) => {}
        _ = unready => {}
    }
}

/// Turns a connection away. franz-go retries after a reset, whereas it takes an orderly close for a wrong TLS setting
/// and leaves its group. The reset waits for the first request, because an earlier one could fail the client's connect.
async fn reset(port: &PortState, stream: Stream) {
    let mut first_byte = [0];
    port.admission.runtime.clock.timeout(RESET_WAIT, socket_of(&stream).peek(&mut first_byte)).await.ok();
    SockRef::from(socket_of(&stream)).set_linger(Some(Duration::ZERO)).ok();
}

/// Announces when the port starts to serve. It returns only if the node fails to start.
async fn announce_start(
    port: Arc<PortState>,
    attached: impl FnOnce() -> Option<Kafka>,
    announce: &watch::Sender<Availability>,
) {
    let admission = &port.admission;
    let Some(gateway) = admission.serving().await else { return };
    let Some(kafka) = attached() else { return };
    if let Some(membership) = admission.membership.get() {
        membership.admitted().await;
    }
    gateway.leadership().wait_until_serving().await;
    let clock = &admission.runtime.clock;

    if let Some(host) = port.options.advertised_host.clone() {
        let address = Address { host, port: port.options.advertised_port };
        clock.timeout(BROKER_ID_WAIT, kafka.wait_for_broker_id(port.options.listener, &address)).await.ok();
    }

    announce.send(Availability::Serving(kafka));
    std::future::pending().await
}
