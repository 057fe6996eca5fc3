//! A TCP proxy in front of a server, which can go silent, break or strand connections, and switch to another server.

use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

/// The proxy's behavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Open,
    /// The server's responses are held back.
    Silent,
    /// Existing and new connections are broken.
    Broken,
}

struct State {
    mode: Mode,
    server: u16,
    /// How many connections were accepted. They are numbered in that order.
    accepted: u64,
    /// The connections below this number are closed.
    closed: u64,
    /// The connections below this number stay open and carry nothing.
    stranded: u64,
    interception: Option<Interception>,
}

/// Takes the next request that contains `text` out of its connection.
struct Interception {
    text: &'static [u8],
    requests: mpsc::Sender<Vec<u8>>,
}

/// A proxy to a local server.
pub struct FaultProxy {
    state: Arc<watch::Sender<State>>,
    /// The port that the proxy listens on at 127.0.0.1.
    pub port: u16,
}

impl FaultProxy {
    /// Starts a proxy to a server's port.
    pub async fn to(server: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let port = listener.local_addr().expect("the listener has an address").port();
        let state = State { mode: Mode::Open, server, accepted: 0, closed: 0, stranded: 0, interception: None };
        let state = Arc::new(watch::Sender::new(state));
        let states = state.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let State { server, accepted: number, .. } = *states.borrow();
                states.send_modify(|state| state.accepted += 1);
                let Ok(server) = TcpStream::connect(("127.0.0.1", server)).await else { continue };
                let (from_client, to_client) = client.into_split();
                let (from_server, to_server) = server.into_split();
                tokio::spawn(forward(from_client, to_server, states.clone(), number, false));
                tokio::spawn(forward(from_server, to_client, states.clone(), number, true));
            }
        });
        Self { state, port }
    }

    /// Holds back the server's responses from now on.
    pub fn silence(&self) {
        self.state.send_modify(|state| state.mode = Mode::Silent);
    }

    /// Breaks existing connections and new ones.
    pub fn break_connections(&self) {
        self.state.send_modify(|state| state.mode = Mode::Broken);
    }

    /// Forwards everything again, including data that was held back.
    pub fn open(&self) {
        self.state.send_modify(|state| state.mode = Mode::Open);
    }

    /// Closes the existing connections, as a server does with idle ones. New connections work.
    pub fn close_existing(&self) {
        self.state.send_modify(|state| state.closed = state.accepted);
    }

    /// Makes the existing connections half-open, as a firewall does that has forgotten them. New connections work.
    pub fn strand_existing(&self) {
        self.state.send_modify(|state| state.stranded = state.accepted);
    }

    /// Lets the half-open connections carry data again, including what they held back.
    pub fn release_stranded(&self) {
        self.state.send_modify(|state| state.stranded = 0);
    }

    /// Diverts the next small request that contains a text to the returned receiver. Its connection goes silent.
    pub fn intercept(&self, text: &'static [u8]) -> mpsc::Receiver<Vec<u8>> {
        let (requests, receiver) = mpsc::channel(1);
        self.state.send_modify(|state| state.interception = Some(Interception { text, requests }));
        receiver
    }

    /// Leads new connections to another server, as a DNS name does after a failover. Existing connections stay.
    pub fn switch_to(&self, server: u16) {
        self.state.send_modify(|state| state.server = server);
    }

    /// Leads new connections to another server, and closes the existing ones.
    pub fn redirect(&self, server: u16) {
        self.switch_to(server);
        self.close_existing();
    }
}

fn try_intercept(state: &mut State, request: &[u8]) -> bool {
    let is_match = |wanted: &mut Interception| request.windows(wanted.text.len()).any(|part| part == wanted.text);
    let Some(interception) = state.interception.take_if(is_match) else { return false };

    interception.requests.try_send(request.to_vec()).is_ok()
}

async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    states: Arc<watch::Sender<State>>,
    number: u64,
    can_hold_back: bool,
) {
    let mut state = states.subscribe();
    let is_broken = |state: &State| state.mode == Mode::Broken || number < state.closed;
    let mut bytes = vec![0; 64 << 10];
    loop {
        let read = tokio::select! {
            read = from.read(&mut bytes) => read.unwrap_or(0),
            _ = state.wait_for(is_broken) => return,
        };
        if !can_hold_back && states.send_if_modified(|state| try_intercept(state, &bytes[..read])) {
            tokio::io::copy(&mut from, &mut tokio::io::sink()).await.ok();
            return;
        }

        let may_pass = |state: &State| number >= state.stranded && (state.mode == Mode::Open || !can_hold_back);
        let waited = state.wait_for(|state| is_broken(state) || may_pass(state)).await;
        let has_broken = waited.map_or(true, |state| is_broken(&state));
        if read == 0 || has_broken || to.write_all(&bytes[..read]).await.is_err() {
            return;
        }
    }
}
