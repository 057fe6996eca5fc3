//! The AMQP port as start-up sees it: its listener, and what it adds to the node.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kubemq_access::limits::DRAIN_TIMEOUT;
use kubemq_access::port::{JsonRoute, Listener, Port, Priority};
use kubemq_access::{Admission, Audience, Connections, PortKind};
use kubemq_listener::accept::{Peer, accept_while_in_service};
use kubemq_listener::tls::Protocol;
use kubemq_listener::{Stream, socket_of};
use kubemq_node::OpenedNode;
use kubemq_runtime::sync::mpsc;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpListener;

use crate::connection::{ConnectionSettings, HANDSHAKE_TIMEOUT, Server};
use crate::service::Amqp;
use crate::{http_publish, upkeep};

const KIND: PortKind =
    PortKind { connection_task: "amqp-connection", alpn: Protocol::Unnamed, audience: Audience::Clients };

/// After this time without traffic, the kernel checks whether the client's machine is still there. Clients may switch
/// heartbeats off.
const TCP_KEEPALIVE_TIME: Duration = Duration::from_secs(60);

/// The settings of the AMQP port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmqpSettings {
    /// The listen address.
    pub address: SocketAddr,
    /// What its connections obey.
    pub connections: ConnectionSettings,
}

/// The AMQP 0-9-1 protocol. Clones share state.
#[derive(Clone)]
pub struct AmqpPort(Arc<Shared>);

struct Shared {
    /// `None` if the port is switched off.
    settings: Option<AmqpSettings>,
    connections: Connections,
    /// The services on the node that was attached last.
    amqp: Mutex<Option<Amqp>>,
    server: OnceLock<Arc<Server>>,
}

impl AmqpPort {
    /// Creates the port. Without settings, it has no listener.
    #[must_use]
    pub fn new(settings: Option<AmqpSettings>) -> Self {
        let connections = Connections::default();

        Self(Arc::new(Shared { settings, connections, amqp: Mutex::default(), server: OnceLock::new() }))
    }

    /// Returns the counter of open connections.
    #[must_use]
    pub fn connections(&self) -> &Connections {
        &self.0.connections
    }

    /// Returns the port's services, once it is attached to a node.
    #[must_use]
    pub fn amqp(&self) -> Option<Amqp> {
        self.0.amqp.lock().clone()
    }

    /// Returns the route that publishes over HTTP, unless the port is switched off.
    #[must_use]
    pub fn publish_route(&self) -> Option<JsonRoute> {
        let settings = Arc::new(self.0.settings.as_ref()?.connections.clone());
        let port = self.clone();

        Some(JsonRoute {
            path: http_publish::PATH,
            handle: Arc::new(move |call| {
                let amqp = port.amqp();
                let settings = Arc::clone(&settings);
                Box::pin(async move { http_publish::respond(amqp, &settings, call).await })
            }),
        })
    }

    /// Serves clients until the node shuts down and their connections have ended.
    async fn serve(self, socket: TcpListener, admission: Arc<Admission>, settings: ConnectionSettings) {
        // Nothing is sent: the channel closes when the last connection has dropped its sender.
        let (open, mut all_closed) = mpsc::channel::<()>(1);
        let options = admission.client_port(KIND);
        let shared = Arc::clone(&admission);
        let serve = move |stream, peer| async move {
            self.serve_connection(shared, settings, stream, peer).await;
            drop(open);
        };

        tokio::select! {
            biased;
            () = admission.stopping() => {}
            () = accept_while_in_service(socket, &options, &admission.runtime, serve) => {}
        }

        admission.final_stop.raised().await;
        admission.runtime.clock.timeout(DRAIN_TIMEOUT, all_closed.recv()).await.ok();
    }

    async fn serve_connection(
        &self,
        admission: Arc<Admission>,
        settings: ConnectionSettings,
        stream: Stream,
        peer: Peer,
    ) {
        let _counted = self.0.connections.track();
        SockRef::from(socket_of(&stream)).set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEPALIVE_TIME)).ok();

        let started = admission.runtime.clock.timeout(HANDSHAKE_TIMEOUT, admission.serving()).await;
        let Some(amqp) = started.ok().flatten().and_then(|_| self.amqp()) else { return };

        let info = admission.security.connection_info(KIND, &peer);
        let server = self.0.server.get_or_init(|| Server::new(amqp, admission, settings));
        Arc::clone(server).serve(Box::new(stream), info).await;
    }
}

impl Port for AmqpPort {
    fn listeners(&self) -> Vec<Listener> {
        let Some(AmqpSettings { address, connections }) = self.0.settings.clone() else { return Vec::new() };
        let port = self.clone();

        vec![Listener {
            name: "AMQP",
            key: "amqp",
            task: "amqp",
            setting: "amqp.port",
            flag: "--set amqp.port",
            address,
            priority: Priority::High,
            advertised: None,
            serve: Box::new(move |socket, _, admission| Box::pin(port.serve(socket, admission, connections))),
        }]
    }

    fn attach(&self, node: &mut OpenedNode) {
        let amqp = Amqp::attach(node);
        node.add_task("amqp-upkeep", Box::pin(upkeep::run(amqp.clone())));

        *self.0.amqp.lock() = Some(amqp);
    }
}
