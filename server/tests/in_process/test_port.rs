//! A whole wire protocol, which uses only public interfaces. If this needs a change to another crate, so does the next
//! real protocol.
//!
//! A client sends `LOGIN NAME PASSWORD`, and then `SEND QUEUE BODY` or `RECEIVE QUEUE`. Each line gets one in response.
#![expect(clippy::disallowed_types, reason = "the client of the test has a socket")]

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kubemq_access::port::{Listener, Port, Priority};
use kubemq_access::users::{Password, Users};
use kubemq_access::{Admission, Audience, Credentials, IncomingCall, Phase, PortKind, Security, SecuritySettings};
use kubemq_formats::{Dequeued, Message};
use kubemq_gateway::receive::Take;
use kubemq_gateway::{Error, Session};
use kubemq_listener::Stream;
use kubemq_listener::accept::{Peer, accept_while_in_service};
use kubemq_listener::ingest::IngestBudget;
use kubemq_listener::tls::Protocol;
use kubemq_management::Management;
use kubemq_node::{Node, NodeResources, OpenedNode, Options};
use kubemq_policy::access::Access;
use kubemq_raft::network::NoPeers;
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::{Notify, watch};
use kubemq_storage::fs::MemoryDisk;
use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

const KIND: PortKind = PortKind { connection_task: "line", alpn: Protocol::Unnamed, audience: Audience::Clients };
const PASSWORD: &str = "a-long-password";
/// The timeout for anything in this test.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct LinePort {
    task_has_run: Arc<Notify>,
}

impl Port for LinePort {
    fn listeners(&self) -> Vec<Listener> {
        vec![Listener {
            name: "Lines",
            key: "lines",
            task: "lines",
            setting: "lines.port",
            flag: "--set lines.port",
            address: ([127, 0, 0, 1], 0).into(),
            priority: Priority::High,
            advertised: None,
            serve: Box::new(|socket, _, admission| Box::pin(serve(socket, admission))),
        }]
    }

    fn attach(&self, node: &mut OpenedNode) {
        let has_run = Arc::clone(&self.task_has_run);
        node.add_task("lines-task", Box::pin(async move { has_run.notify_one() }));
    }
}

async fn serve(socket: TcpListener, admission: Arc<Admission>) {
    let options = admission.client_port(KIND);
    let shared = Arc::clone(&admission);
    let connection = move |stream, peer| async move {
        Box::pin(serve_connection(&shared, stream, peer)).await.ok();
    };

    tokio::select! {
        biased;
        () = admission.stopping() => {}
        () = accept_while_in_service(socket, &options, &admission.runtime, connection) => {}
    }
}

async fn serve_connection(admission: &Admission, stream: Stream, peer: Peer) -> io::Result<()> {
    let peer = admission.security.connection_info(KIND, &peer);
    let mut lines = BufReader::new(stream).lines();
    let mut session = None;

    while let Some(line) = lines.next_line().await? {
        let words: Vec<&str> = line.splitn(3, ' ').collect();
        let result = match (words.as_slice(), &session) {
            (["LOGIN", name, password], _) => {
                let call = IncomingCall::new(Credentials::password(name, password), &peer);
                let admitted = admission.admit(&call).await;
                session = admitted.as_ref().ok().cloned();
                admitted.map(|_| "welcome".to_owned()).map_err(|rejection| rejection.to_string())
            }
            (["SEND", queue, body], Some(session)) => send(session, queue, body).await.map_err(|it| it.to_string()),
            (["RECEIVE", queue], Some(session)) => receive(session, queue).await.map_err(|it| it.to_string()),
            _ => Err("unexpected command".to_owned()),
        };

        let response = result.map_or_else(|error| format!("ERROR {error}\n"), |text| format!("OK {text}\n"));
        lines.get_mut().write_all(response.as_bytes()).await?;
    }
    Ok(())
}

async fn send(session: &Session, queue: &str, body: &str) -> Result<String, Error> {
    let body = body.to_owned().into();
    let message = Message { client: "lines".to_owned(), channel: queue.to_owned(), body, ..Message::default() };

    session.sender().send(message.into()).await.result?;
    Ok("sent".to_owned())
}

async fn receive(session: &Session, queue: &str) -> Result<String, Error> {
    let mut held = session.receiver().take(Take::new(queue, 1, session.after(TIMEOUT))).await?;
    let message = held.messages::<Dequeued>()?.remove(0).message;

    held.ack_all().await?;
    Ok(format!("{} from {}", String::from_utf8_lossy(&message.body), message.client))
}

/// Starts a node with the user `admin` behind the ports, in the steps that the program takes.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_port_logs_in_sends_and_receives() {
    let runtime = Runtime::real();
    let line_port = LinePort::default();
    let ports: [&dyn Port; 1] = [&line_port];

    let access = Access::default().with_users();
    let users = Users::new(Some(&Password::new(PASSWORD).unwrap()), access.clone(), &runtime).unwrap();
    let settings = SecuritySettings { users: Some(users), access, ..SecuritySettings::disabled(&runtime) };
    let (phase, phases) = watch::channel(Phase::Starting);
    let admission = Admission::new(runtime.clone(), Security::new(settings), IngestBudget::default(), phases);

    let bound = kubemq_access::port::bind(&ports, |_| {}).unwrap();
    let address = bound.addresses()[0].address;
    let mut serving = bound.serve(&admission, Duration::ZERO);

    let index = IndexWriter::start(|| Ok((MemoryIndex::default(), OpenOutcome::Fresh)), &runtime);
    let disk = Arc::new(MemoryDisk::default());
    let resources = NodeResources { runtime: runtime.clone(), disk, peers: Arc::new(NoPeers), index };
    let mut opened = Node::open(Options::new("/data"), resources).await.unwrap();
    kubemq_access::port::attach(&ports, &mut opened);
    let (node, _management) = Management::start(opened, kubemq_management::Options::default()).await.unwrap();
    node.ready().await;
    phase.send(Phase::Serving(node.gateway().clone()));

    let mut client = BufReader::new(TcpStream::connect(address).await.unwrap()).lines();
    let mut request = async |line: &str| {
        client.get_mut().write_all(format!("{line}\n").as_bytes()).await.unwrap();
        runtime.clock.timeout(TIMEOUT, client.next_line()).await.unwrap().unwrap().unwrap()
    };
    let rejection = request("LOGIN admin another-password").await;
    assert!(rejection.starts_with("ERROR") && rejection.ends_with("wrong user name or password"), "{rejection}");
    assert_eq!(request("SEND orders too early").await, "ERROR unexpected command");
    assert_eq!(request(&format!("LOGIN admin {PASSWORD}")).await, "OK welcome");
    assert_eq!(request("SEND orders two apples").await, "OK sent");
    assert_eq!(request("RECEIVE orders").await, "OK two apples from admin");
    runtime.clock.timeout(TIMEOUT, line_port.task_has_run.notified()).await.unwrap();

    phase.send(Phase::Stopping(node.gateway().clone()));
    runtime.clock.timeout(TIMEOUT, serving.closed()).await.unwrap();
    node.stop().await;
}
