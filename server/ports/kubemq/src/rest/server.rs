//! The REST port: its listener, and the setup of its connections.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use axum::body::Body;
use futures_util::future::BoxFuture;
use kubemq_access::port::{JsonRoute, Listener, Port, Priority};
use kubemq_access::{Audience, PortKind};
use kubemq_gateway::sockets::OpenSocket;
use kubemq_listener::http::{self, CLOSE_TIMEOUT, Handler, Open, Server, Service};
use kubemq_listener::tls::Protocol;
use tokio::net::TcpListener;

use super::connection::RestConnection;
use super::flushes::FlushCounter;
use super::{Endpoints, Interface, Rest, RestOptions};
use crate::grpc::GrpcPort;

const KIND: PortKind =
    PortKind { connection_task: "rest-connection", alpn: Protocol::Http, audience: Audience::Clients };

/// KubeMQ's API over HTTP and WebSocket.
#[derive(Clone)]
pub struct RestPort {
    /// The address to listen on. `None` if the port is switched off.
    pub address: Option<SocketAddr>,
    /// Whether the node may run without the port if it cannot bind that address.
    pub is_optional: bool,
    /// Limits, timeouts and CORS settings.
    pub options: RestOptions,
    /// The gRPC port of the node. Both report the same to a ping, and share their latencies.
    pub grpc: GrpcPort,
    /// The routes of other protocols.
    pub extra_routes: Vec<JsonRoute>,
}

impl RestPort {
    /// The [key](Listener::key) of its listener.
    pub const KEY: &str = "rest";
}

impl Port for RestPort {
    fn listeners(&self) -> Vec<Listener> {
        let Some(address) = self.address else { return Vec::new() };
        let Self { options, grpc, extra_routes, .. } = self.clone();

        vec![Listener {
            name: "REST",
            key: Self::KEY,
            task: "rest",
            setting: "rest.port",
            flag: "--rest-port",
            address,
            priority: if self.is_optional { Priority::Optional } else { Priority::Low },
            advertised: None,
            serve: Box::new(move |listener, _, admission| {
                serve(listener, Arc::new(Interface::new(admission, options, &grpc, extra_routes)))
            }),
        }]
    }
}

/// Serves the API until the node's last calls have ended and its WebSockets have closed.
fn serve(listener: TcpListener, rest: Rest) -> BoxFuture<'static, ()> {
    let open = open_connection(Arc::clone(&rest));
    let server = Server { listener, options: rest.admission.client_port(KIND), service: Service::Http(open) };

    Box::pin(async move {
        let admission = &rest.admission;
        let runtime = &admission.runtime;
        let web_sockets = async {
            admission.final_stop.raised().await;
            runtime.clock.timeout(CLOSE_TIMEOUT, rest.web_sockets.idle()).await.ok();
        };
        tokio::join!(server.serve(runtime.clone(), admission.final_stop.raised()), web_sockets);
    })
}

/// Returns the function that sets up each connection. The first one builds the router, which keeps the start short.
fn open_connection(rest: Rest) -> Open {
    let security = rest.admission.security.clone();
    let shared = LazyLock::new(move || Endpoints::new(rest));

    Arc::new(move |io, peer, _| {
        let endpoints = shared.clone();
        let mut info = security.connection_info(KIND, &peer);
        let socket = OpenSocket::default();
        info.socket = Some(socket.socket());
        let flushes = FlushCounter::default();
        let io = RestConnection { io, socket, flushes: flushes.clone() };

        let handler: Handler = Box::new(move |mut request: http::Request| {
            request.extensions_mut().insert(flushes.clone());
            request.extensions_mut().insert(info.clone());
            endpoints.handle(request.map(Body::new))
        });
        (Box::new(io), handler)
    })
}
