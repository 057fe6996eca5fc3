//! Reads an open connection, and passes each request to its channel.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kubemq_listener::ingest::Reservation;
use kubemq_runtime::sync::mpsc;

use super::Server;
use super::assembly::Assembly;
use super::handshake::Tuning;
use super::heartbeats::{self, Activity};
use super::input::{End, Input};
use super::login::Login;
use crate::channel::{Inbox, Request};
use crate::exception::{Code, Exception};
use crate::protocol::{ChannelOpen, ConnectionUpdateSecret, ConnectionUpdateSecretOk, Frame, Method};
use crate::shared::{Backlog, Connection, MAX_BACKLOG_BYTES};

/// The reader's side of an open channel.
struct OpenChannel {
    inbox: Inbox,
    assembly: Assembly,
    /// The size of the frames in `assembly`.
    partial_bytes: usize,
}

pub(super) struct Reader {
    server: Arc<Server>,
    connection: Arc<Connection>,
    pub input: Input,
    tuning: Tuning,
    login: Login,
    channels: BTreeMap<u16, OpenChannel>,
    /// Each channel has a clone until it has ended. Nothing is sent.
    alive: Option<(mpsc::Sender<()>, mpsc::Receiver<()>)>,
    backlog: Arc<Backlog>,
    /// The size of the messages that have arrived in part, on all channels.
    partial_bytes: usize,
    /// The memory of what has arrived since the last complete message.
    memory: Reservation,
    activity: Arc<Activity>,
}

impl Reader {
    pub(super) fn new(
        server: Arc<Server>,
        connection: Arc<Connection>,
        input: Input,
        tuning: Tuning,
        login: Login,
    ) -> Self {
        Self {
            backlog: Backlog::new(Arc::clone(&server.backlog)),
            memory: server.admission.ingest.reservation(),
            server,
            connection,
            input,
            tuning,
            login,
            channels: BTreeMap::new(),
            alive: Some(mpsc::channel(1)),
            partial_bytes: 0,
            activity: Arc::default(),
        }
    }

    pub(super) fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    pub(super) fn heartbeats(&self) -> impl Future<Output = ()> + use<> {
        heartbeats::run(Arc::clone(&self.connection), Arc::clone(&self.activity), self.tuning.heartbeat)
    }

    pub(super) fn log_failure(&self, error: &Exception) {
        self.server.log_failure(&self.login.info, error);
    }

    /// Tells the channels that no more requests come. The result completes when all of them have ended.
    pub(super) fn close_channels(&mut self) -> impl Future<Output = ()> + use<> {
        self.channels.clear();
        drop(self.memory.take());
        let ended = self.alive.take().map(|(_, ended)| ended);

        async move {
            if let Some(mut ended) = ended {
                ended.recv().await;
            }
        }
    }

    pub(super) async fn read_requests(&mut self) -> End {
        loop {
            if let Err(end) = self.read_some().await {
                return end;
            }
        }
    }

    async fn read_some(&mut self) -> Result<(), End> {
        let mut partial_bytes = 0;
        while let Some((channel, frame, bytes)) = self.input.take(self.tuning.max_frame_bytes)? {
            match (channel, frame) {
                (0, Frame::Heartbeat) => {}
                (0, Frame::Method(method)) => Box::pin(self.execute(method)).await?,
                (0, _) | (_, Frame::Heartbeat) => {
                    return Err(Code::UnexpectedFrame
                        .because(format_args!("type of frame is invalid on channel {channel}"))
                        .into());
                }
                (_, frame) => {
                    partial_bytes = if self.dispatch(channel, frame, bytes)? { partial_bytes + bytes } else { 0 };
                }
            }
        }

        // A message that has begun is read to its end, because it holds memory that the whole node shares.
        self.activity.is_paused.store(true, Ordering::Relaxed);
        if self.memory.is_empty() {
            self.backlog.wait_for_room().await;
        }
        self.memory.add(partial_bytes).await;
        self.activity.is_paused.store(false, Ordering::Relaxed);

        let stalled = || Code::ConnectionForced.because("the client sends a large message too slowly");
        self.memory.unless_stalled(self.input.fill()).await.ok_or_else(stalled)??;
        self.activity.has_read.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Executes a method of the connection itself.
    async fn execute(&mut self, method: Method) -> Result<(), End> {
        match method {
            Method::ConnectionClose(_) => Err(End::Closed),
            Method::ConnectionUpdateSecret(method) => {
                let renewed = self.login.renew(&self.server, &self.connection.client(), &method.new_secret).await;
                self.connection.replace_client(renewed.map_err(|error| error.in_method(ConnectionUpdateSecret::ID))?);

                self.connection.output.wait_for_room().await;
                self.connection.output.send(0, ConnectionUpdateSecretOk);
                Ok(())
            }
            other => {
                let reason = format!("unexpected method {} on channel 0", other.name());
                Err(Code::ChannelError.because(reason).in_method(other.id()).into())
            }
        }
    }

    /// Passes on a frame of this size. Returns whether it is kept as part of an incomplete message.
    fn dispatch(&mut self, number: u16, frame: Frame, bytes: usize) -> Result<bool, Exception> {
        let Some(channel) = self.channels.get_mut(&number) else {
            return self.open_channel(number, &frame, bytes).map(|()| false);
        };

        let request = channel.assembly.add(frame, self.server.settings.max_message_bytes)?;
        let is_kept = channel.assembly.keeps_frames();
        if is_kept {
            channel.partial_bytes += bytes;
            self.partial_bytes += bytes;

            if self.partial_bytes > MAX_BACKLOG_BYTES + self.server.settings.max_message_bytes {
                return Err(Code::NotAllowed.because("too many large messages are interleaved; send them one by one"));
            }
        }
        let Some(request) = request else { return Ok(is_kept) };

        let earlier_bytes = std::mem::take(&mut channel.partial_bytes);
        self.partial_bytes -= earlier_bytes;
        if earlier_bytes > 0 && !self.memory.is_empty() {
            drop(self.memory.take());
        }

        let is_last = match &request {
            Request::Method(Method::ChannelOpen(_)) => {
                return Err(Code::ChannelError.because("second 'channel.open' seen").in_method(ChannelOpen::ID));
            }
            // Unless the broker has closed the channel, this answers the close of an earlier one with the same number.
            Request::Method(Method::ChannelCloseOk(_)) if !channel.inbox.awaits_close_ok() => return Ok(false),
            Request::Method(Method::ChannelClose(_) | Method::ChannelCloseOk(_)) => true,
            _ => false,
        };

        channel.inbox.push(request, self.backlog.charge(earlier_bytes + bytes));
        if is_last {
            self.channels.remove(&number);
        }
        Ok(false)
    }

    fn open_channel(&mut self, number: u16, frame: &Frame, bytes: usize) -> Result<(), Exception> {
        let max = self.tuning.max_channels;

        match (frame, &self.alive) {
            (Frame::Method(Method::ChannelOpen(_)), _) if self.channels.len() >= max.into() => {
                let reason = format!("number of channels opened has reached the negotiated channel_max ({max})");
                Err(Code::NotAllowed.because(reason))
            }
            (Frame::Method(Method::ChannelOpen(_)), Some((alive, _))) => {
                let inbox = Inbox::open(&self.connection, number, alive.clone(), self.backlog.charge(bytes));
                self.channels.insert(number, OpenChannel { inbox, assembly: Assembly::Idle, partial_bytes: 0 });
                Ok(())
            }
            // Both sides have closed the channel at once.
            (Frame::Method(Method::ChannelCloseOk(_)), _) => Ok(()),
            (Frame::Method(method), _) => {
                Err(Code::ChannelError.because("expected 'channel.open'").in_method(method.id()))
            }
            _ => Err(Code::UnexpectedFrame.because("expected method frame, got non method frame instead")),
        }
    }
}
