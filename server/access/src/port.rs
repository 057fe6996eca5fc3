//! The seam between start-up and a wire protocol.
//!
//! A protocol implements [`Port`]. Start-up takes a list of ports through three steps, and knows nothing else about them:
//!
//! 1. [`bind`] opens their sockets, before anything is written to the data directory.
//! 2. [`BoundPorts::serve`] starts serving. There is no node yet, so [`Admission`] makes calls wait.
//! 3. [`attach`] lets each port register its tasks and link requests with the node, before that starts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use kubemq_gateway::Session;
use kubemq_listener::bind::{BindError, listen};
use kubemq_node::OpenedNode;
use kubemq_runtime::{OnFailure, Task};
use tokio::net::TcpListener;

use crate::admission::Admission;

/// A `POST` route that one protocol adds to the HTTP port of another, which admits its calls and reads their bodies.
#[derive(Clone)]
pub struct JsonRoute {
    /// The path, with `{name}` for each parameter.
    pub path: &'static str,
    /// Responds to a call.
    pub handle: Arc<dyn Fn(JsonCall) -> BoxFuture<'static, JsonResponse> + Send + Sync>,
}

/// An admitted call of a [`JsonRoute`].
pub struct JsonCall {
    /// The caller's session.
    pub session: Session,
    /// The decoded parameters of the path, in order.
    pub parameters: Vec<String>,
    /// The body, which has not been parsed.
    pub body: Bytes,
}

/// The response of a [`JsonRoute`].
pub struct JsonResponse {
    /// The HTTP status.
    pub status: u16,
    /// The JSON text.
    pub body: String,
}

/// A wire protocol for clients.
pub trait Port: Send + Sync {
    /// Returns the sockets that it wants. A port that is switched off has none.
    fn listeners(&self) -> Vec<Listener>;

    /// Registers its tasks and link requests with a node that is about to start.
    ///
    /// This is called for a port that is switched off too, because other nodes may need this one for their clients. It
    /// is called again if the node is opened again after it failed to start, and only the last node serves.
    fn attach(&self, _node: &mut OpenedNode) {}
}

/// Serves a socket, which is bound to the given address. The future must end at a shutdown, and not before.
pub type Serve = Box<dyn FnOnce(TcpListener, SocketAddr, Arc<Admission>) -> BoxFuture<'static, ()> + Send>;

/// A socket that a port wants.
pub struct Listener {
    /// The protocol's name in the ready line and in errors.
    pub name: &'static str,
    /// The key of its address in the JSON form of the ready line. No other listener may have the same.
    pub key: &'static str,
    /// The name of the task that serves it.
    pub task: &'static str,
    /// The setting for its port number.
    pub setting: &'static str,
    /// The command-line flag for its port number, which errors recommend.
    pub flag: &'static str,
    /// The address to listen on.
    pub address: SocketAddr,
    /// What happens if its address is taken.
    pub priority: Priority,
    /// The address that its clients are told to use, if that is configured.
    pub advertised: Option<Advertised>,
    /// Serves the socket.
    pub serve: Serve,
}

/// The order in which listeners are bound. It decides which of two listeners with the same address fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The node does not start without the listener.
    High,
    /// The same, but the listener is bound after those above.
    Low,
    /// The listener is bound last. If that fails, the node logs a warning and runs without it.
    Optional,
}

/// The address that clients are told to use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertised {
    /// The host, without brackets.
    pub host: String,
    /// The port number. `None` means the one that was bound.
    pub port: Option<u16>,
}

impl Advertised {
    /// Returns `HOST:PORT`.
    fn text(&self, bound: SocketAddr) -> String {
        let host = &self.host;
        let port = self.port.unwrap_or(bound.port());

        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// Where a listener is bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listening {
    /// Its [`Listener::name`].
    pub name: &'static str,
    /// Its [`Listener::key`].
    pub key: &'static str,
    /// The address of its socket.
    pub address: SocketAddr,
    /// The `HOST:PORT` that its clients are told to use, if that is configured.
    pub advertised: Option<String>,
}

/// The sockets of all ports, before they are served.
pub struct BoundPorts(Vec<BoundListener>);

struct BoundListener {
    /// Its position among the listeners of all ports.
    position: usize,
    listening: Listening,
    socket: TcpListener,
    task: &'static str,
    serve: Serve,
}

/// Binds the listeners of all ports, and reports each to `on_bound` before it binds the next.
///
/// # Errors
///
/// [`BindError`] for the first listener that cannot be bound and is not optional.
pub fn bind(ports: &[&dyn Port], mut on_bound: impl FnMut(&Listening)) -> Result<BoundPorts, BindError> {
    let mut listeners: Vec<_> = ports.iter().flat_map(|port| port.listeners()).enumerate().collect();
    listeners.sort_by_key(|(_, listener)| listener.priority);

    let mut bound: Vec<BoundListener> = Vec::new();
    for (position, listener) in listeners {
        let Listener { name, key, task, flag, priority, advertised, serve, .. } = listener;
        debug_assert!(bound.iter().all(|other| other.listening.key != key), "two listeners have the key {key}");

        let (socket, address) = match listen(name, listener.address, flag) {
            Ok(listening) => listening,
            Err(error) if priority == Priority::Optional => {
                tracing::warn!("{name} is disabled: {error}");
                continue;
            }
            Err(error) => return Err(error),
        };

        let advertised = advertised.map(|advertised| advertised.text(address));
        let listening = Listening { name, key, address, advertised };
        on_bound(&listening);
        bound.push(BoundListener { position, listening, socket, task, serve });
    }

    bound.sort_by_key(|listener| listener.position);
    Ok(BoundPorts(bound))
}

impl BoundPorts {
    /// Returns where the listeners are bound, in the order of their ports.
    #[must_use]
    pub fn addresses(&self) -> Vec<Listening> {
        self.0.iter().map(|listener| listener.listening.clone()).collect()
    }

    /// Starts the task of `admission`, and one for each listener. They run until its phase says that the node stops.
    ///
    /// `grace` is the time for the whole shutdown.
    #[must_use]
    pub fn serve(self, admission: &Arc<Admission>, grace: Duration) -> ServingPorts {
        let spawn = |name, future| (name, admission.runtime.tasks.spawn(name, OnFailure::StopNode, future));

        let mut tasks = vec![spawn("admission", Arc::clone(admission).run(grace))];
        for BoundListener { listening, socket, task, serve, .. } in self.0 {
            tasks.push(spawn(task, serve(socket, listening.address, Arc::clone(admission))));
        }
        ServingPorts(tasks)
    }
}

/// The tasks that serve the ports, with their names. Dropping this leaves them running.
pub struct ServingPorts(Vec<(&'static str, Task<()>)>);

impl ServingPorts {
    /// Waits until a task ends, and returns its name. Before a shutdown, that is a failure. Cancel safe.
    pub async fn first_ended(&mut self) -> &'static str {
        std::future::poll_fn(|cx| {
            let ended = self.0.iter_mut().position(|(_, task)| task.poll_unpin(cx).is_ready());
            ended.map_or(Poll::Pending, |index| Poll::Ready(self.0.remove(index).0))
        })
        .await
    }

    /// Waits until the shutdown has ended all calls, and every port has closed its connections.
    pub async fn closed(&mut self) {
        join_all(self.0.drain(..).map(|(_, task)| task)).await;
    }
}

/// Attaches all ports to a node that was just opened.
pub fn attach(ports: &[&dyn Port], node: &mut OpenedNode) {
    for port in ports {
        port.attach(node);
    }
}
