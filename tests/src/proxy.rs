//! A loopback TCP proxy that injects faults on request.
#![expect(clippy::disallowed_types, reason = "the proxy runs outside the broker and uses real sockets")]

use std::io;
use std::time::Duration;

use kubemq_runtime::OnFailure;
use kubemq_runtime::sync::watch;
use kubemq_runtime::task::AbortOnDrop;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

use crate::process::free_port;
use crate::wait::{runtime, sleep};

/// A network fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Traffic stops in both directions, and neither side sees an error.
    Partition,
    /// Requests reach the server, but its responses are held back.
    OneWay,
    /// Each chunk of data is delayed by this duration.
    Delay(Duration),
    /// Connections are reset.
    Reset,
    /// A connection is closed when it carries more than this many bytes at once.
    MaxChunk(usize),
}

/// A fault-injecting proxy. It stops accepting connections when dropped.
pub struct Proxy {
    port: u16,
    fault: watch::Sender<Option<Fault>>,
    _accepting: AbortOnDrop<()>,
}

impl Proxy {
    /// Starts a proxy in front of the port `server`.
    ///
    /// # Panics
    ///
    /// Panics when no port is free.
    #[must_use]
    pub fn in_front_of(server: u16) -> Self {
        let ((socket, port), (fault, faults)) = (free_port(), watch::channel(None));
        let listener = socket.listen(128).expect("to listen");
        let accepting = runtime().tasks.spawn("proxy", OnFailure::Log, async move {
            while let Ok((client, _)) = listener.accept().await {
                runtime().tasks.spawn("proxied", OnFailure::Log, forward(client, server, faults.clone()));
            }
        });
        Self { port, fault, _accepting: accepting.abort_on_drop() }
    }

    /// Returns the port that the proxy listens on.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Injects `fault` from now on. `None` ends it.
    pub fn set_fault(&self, fault: Option<Fault>) {
        self.fault.send(fault);
    }

    /// Injects `fault` for `time`.
    pub async fn fail(&self, fault: Fault, time: Duration) {
        self.fault.send(Some(fault));
        sleep(time).await;
        self.fault.send(None);
    }
}

async fn forward(mut client: TcpStream, server: u16, mut faults: watch::Receiver<Option<Fault>>) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", server)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    let requests = copy(from_client, to_server, faults.clone(), &[Fault::Partition]);
    let responses = copy(from_server, to_client, faults.clone(), &[Fault::Partition, Fault::OneWay]);
    tokio::select! {
        biased;
        _ = faults.wait_for(|fault| *fault == Some(Fault::Reset)) => {}
        ended = async { tokio::try_join!(requests, responses) } => return ended.map(drop),
    }
    client.set_zero_linger()?;
    server.set_zero_linger()
}

/// Forwards one direction of a connection, pausing during the `blocking` faults.
async fn copy(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut faults: watch::Receiver<Option<Fault>>,
    blocking: &[Fault],
) -> io::Result<()> {
    let mut bytes = vec![0; 64 * 1024];
    loop {
        let read = from.read(&mut bytes).await?;
        faults.wait_for(|fault| fault.is_none_or(|fault| !blocking.contains(&fault))).await.ok();
        let fault = *faults.borrow();
        if let Some(Fault::Delay(time)) = fault {
            sleep(time).await;
        }
        if matches!(fault, Some(Fault::MaxChunk(max)) if read > max) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        if read == 0 {
            return to.shutdown().await;
        }
        to.write_all(&bytes[..read]).await?;
    }
}
