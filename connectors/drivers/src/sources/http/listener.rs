//! The ports that bindings listen on. Bindings with the same address share a listener, which closes when the last of
//! them stops.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};

use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use kubemq_connectors::Failure;
use kubemq_listener::accept::Options;
use kubemq_listener::http::{self, Handler, Open, Server, Service};
use kubemq_listener::{bind, browser};
use kubemq_runtime::{OnFailure, Runtime};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::handler::RouteHandler;
use super::response;
use super::route::Route;
use super::tls::{Tls, client_name};

/// Maximum number of connections per port. Further connections wait until one closes.
const MAX_CONNECTIONS: usize = 10_000;

/// The open listeners. The list is global because a port belongs to the process.
static LISTENERS: LazyLock<Mutex<BTreeMap<SocketAddr, Arc<Listener>>>> = LazyLock::new(Mutex::default);

struct Listener {
    tls: Option<Tls>,
    /// The registered handlers, by registration id.
    handlers: Mutex<BTreeMap<u64, (Route, Arc<RouteHandler>)>>,
    stop: CancellationToken,
    is_closed: CancellationToken,
}

/// A handler's registration with a listener. Dropping it unregisters the handler.
pub(super) struct Registration {
    address: SocketAddr,
    id: u64,
}

impl Registration {
    /// Registers a handler at an address, and opens a listener there if there is none.
    ///
    /// # Errors
    ///
    /// Fails as unavailable if the port is in use. Fails permanently if another binding handles the same route there,
    /// or uses different TLS settings.
    pub(super) fn new(
        address: SocketAddr,
        tls: Option<&Tls>,
        route: Route,
        handler: Arc<RouteHandler>,
    ) -> Result<Self, Failure> {
        let mut listeners = LISTENERS.lock();
        let listener = match listeners.get(&address) {
            Some(listener) if listener.tls.as_ref() == tls => listener.clone(),
            Some(_) => {
                return Err(Failure::permanent(format_args!(
                    "another binding listens on {address} with different certificates: use the same certificates for \
                     both, or another address"
                )));
            }
            None => {
                let listener = Listener::open(address, tls.cloned())?;
                listeners.insert(address, listener.clone());
                listener
            }
        };
        let mut handlers = listener.handlers.lock();
        if let Some((other, method)) =
            handlers.values().find_map(|(other, handler)| Some((handler, other.conflict(&route)?)))
        {
            return Err(Failure::permanent(super::route_taken(&other.config.binding, method, address.port())));
        }
        let id = handlers.last_key_value().map_or(0, |(last, _)| last + 1);
        handlers.insert(id, (route, handler));
        Ok(Self { address, id })
    }

    /// Unregisters the handler. If it was the last one, waits until the port is closed.
    pub(super) async fn unregister(self) {
        let listener = LISTENERS.lock().get(&self.address).cloned();
        drop(self);
        if let Some(listener) = listener.filter(|listener| listener.stop.is_cancelled()) {
            listener.is_closed.cancelled().await;
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut listeners = LISTENERS.lock();
        let Some(listener) = listeners.get(&self.address).cloned() else { return };
        let mut handlers = listener.handlers.lock();
        handlers.remove(&self.id);
        if handlers.is_empty() {
            listener.stop.cancel();
            listeners.remove(&self.address);
        }
    }
}

impl Listener {
    fn open(address: SocketAddr, tls: Option<Tls>) -> Result<Arc<Self>, Failure> {
        let (socket, _) = bind::listen("the binding", address, "`listen`").map_err(|error| {
            if error.is_in_use() { Failure::port_in_use(error) } else { Failure::unavailable(error) }
        })?;
        let options = Options {
            max_connections: MAX_CONNECTIONS,
            tls: tls.clone().map(|tls| Arc::new(tls) as _),
            ..Options::new("http-source-connection")
        };
        let stop = CancellationToken::new();
        let is_closed = CancellationToken::new();
        // Wakes those waiting for the port to close, however the task ends.
        let stopped = stop.clone().cancelled_owned();
        let closed = is_closed.clone().drop_guard();
        let listener = Arc::new(Self { tls, handlers: Mutex::default(), stop, is_closed });
        let server = Server { listener: socket, options, service: Service::Http(Arc::clone(&listener).connections()) };
        let runtime = Runtime::real();
        runtime.tasks.clone().spawn("http-source", OnFailure::Log, async move {
            let _closed = closed;
            server.serve(runtime, stopped).await;
        });
        Ok(listener)
    }

    /// Returns the function that sets up each connection.
    fn connections(self: Arc<Self>) -> Open {
        Arc::new(move |stream, peer, _| {
            let listener = Arc::clone(&self);
            let caller = peer.address.to_canonical();
            let certificate = peer.certificate.as_ref().map(client_name);
            let handler: Handler = Box::new(move |request: http::Request| {
                let listener = Arc::clone(&listener);
                let certificate = certificate.clone();
                Box::pin(async move { listener.dispatch(request.map(Body::new), caller, certificate).await })
            });
            (Box::new(stream), handler)
        })
    }

    /// Dispatches a request to the handler with the most specific matching route.
    async fn dispatch(&self, request: Request, caller: IpAddr, certificate: Option<Arc<str>>) -> Response {
        let (head, body) = request.into_parts();
        let host = browser::host(&head).unwrap_or_default();
        let path = head.uri.path();
        let (handler, allowed_methods) = {
            let handlers = self.handlers.lock();
            let mut matching: Vec<_> = handlers
                .values()
                .filter_map(|(route, handler)| Some((route.matches(host, path)?, route, handler)))
                .collect();
            matching.sort_by_key(|(patterns, ..)| *patterns);
            let handler = matching.iter().find(|(_, route, _)| route.methods.contains(&head.method));
            let allowed_methods: Vec<Method> =
                matching.iter().flat_map(|(_, route, _)| route.methods.clone()).collect();
            (handler.map(|(.., handler)| Arc::clone(handler)), allowed_methods)
        };
        match handler {
            Some(handler) => handler.handle(&head, body, caller, certificate).await,
            None if allowed_methods.is_empty() => response::not_found(),
            None => response::method_not_allowed(&allowed_methods),
        }
    }
}
