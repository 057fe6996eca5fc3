//! The AMQP port. Its error codes and basic semantics are compared with RabbitMQ's in `tests/amqp`.

mod bounds;
mod cluster;
mod dead_letters;
mod one_broker;
mod reports;
mod security;

use kubemq_amqp_client::{Connection, Delivery, Error, Login, Properties, Table};
use kubemq_tests::wait::{WAIT_TIMEOUT, clock};
use kubemq_tests::{Client, Options, Server, wait_until};

const CONNECTION_FORCED: u16 = 320;
const ACCESS_REFUSED: u16 = 403;
const NOT_FOUND: u16 = 404;
const RESOURCE_LOCKED: u16 = 405;
const PRECONDITION_FAILED: u16 = 406;
const FRAME_ERROR: u16 = 501;
const NOT_ALLOWED: u16 = 530;

/// Adds the AMQP port to a server's options.
fn with_amqp(mut options: Options) -> Options {
    options.set(&["amqp.enable=true", "amqp.port=0"]);
    options
}

async fn start(settings: &[&str]) -> Server {
    Server::start_with(with_amqp(Options::of(settings))).await
}

/// Starts a server, and connects to it.
async fn connected() -> (Server, Connection) {
    let server = start(&[]).await;
    let amqp = connect(&server).await;

    (server, amqp)
}

/// Connects to the AMQP port in a server's ready line.
#[expect(clippy::disallowed_types, reason = "a test is a real client")]
async fn socket(server: &Server) -> tokio::net::TcpStream {
    let ready = server.ready().expect("a ready line");
    let port = ready["amqp"].as_str().unwrap().rsplit(':').next().unwrap();

    let socket = tokio::net::TcpStream::connect(format!("127.0.0.1:{port}")).await.unwrap();
    socket.set_nodelay(true).unwrap();
    socket
}

async fn log_in(server: &Server, login: Login<'_>) -> Result<Connection, Error> {
    Box::pin(Connection::open(socket(server).await, login, clock(), WAIT_TIMEOUT)).await
}

async fn connect(server: &Server) -> Connection {
    log_in(server, Login::default()).await.unwrap()
}

/// Returns the reply code with which a request was rejected.
#[track_caller]
fn code<T>(result: Result<T, Error>) -> u16 {
    match result.err() {
        Some(Error::Closed(code, _) | Error::ChannelClosed(code, _)) => code,
        other => panic!("expected a close, got {other:?}"),
    }
}

/// Waits until the broker closes a connection, and returns the reply code.
async fn close_code(amqp: &mut Connection) -> u16 {
    match amqp.failure().await {
        Error::Closed(code, _) => code,
        other => panic!("expected a connection.close, got {other:?}"),
    }
}

fn with_headers(headers: Table) -> Properties {
    Properties { headers: Some(headers), ..Properties::default() }
}

/// Waits until a queue has a message, and gets it.
async fn next(amqp: &mut Connection, queue: &str) -> Delivery {
    wait_until(&format!("a message in {queue}"), WAIT_TIMEOUT, async || amqp.get(queue).await.unwrap()).await
}

/// Gets and acknowledges the messages that are ready, and returns their bodies.
async fn drain(amqp: &mut Connection, queue: &str) -> Vec<String> {
    let mut bodies = Vec::new();
    while let Some(delivery) = amqp.get(queue).await.unwrap() {
        amqp.put_ack(&delivery);
        bodies.push(delivery.text());
    }
    bodies
}

/// Returns whether a queue exists. Unlike a passive declaration, this neither uses nor removes it.
async fn exists(server: &Server, queue: &str) -> bool {
    let listed = Client::connect(&server.grpc()).await.queues_info("").await;

    listed.queues.iter().any(|listed| listed.name == queue)
}

async fn wait_until_deleted(server: &Server, queue: &str) {
    let is_deleted = async || (!exists(server, queue).await).then_some(());

    wait_until(&format!("the deletion of {queue}"), WAIT_TIMEOUT, is_deleted).await;
}
