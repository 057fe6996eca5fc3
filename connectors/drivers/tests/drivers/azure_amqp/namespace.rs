//! A stand-in for an Azure namespace with the queue `canary` and the event hub `clicks`, written from Microsoft's
//! guides to its AMQP protocol. It has what other brokers lack: tokens, locks, batches, partitions and throttling.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use fe2o3_amqp::types::definitions::{Error, ErrorCondition, Role};
use fe2o3_amqp::types::messaging::message::__private::{Deserializable, Serializable};
use fe2o3_amqp::types::messaging::{
    Accepted, ApplicationProperties, Body, DeliveryState, Message, Rejected, TargetArchetype,
};
use fe2o3_amqp::types::performatives::{Attach, Begin, Close, Detach, Disposition, End, Flow, Performative, Transfer};
use fe2o3_amqp::types::primitives::{Array, SimpleValue, Timestamp, Uuid, Value};
use fe2o3_amqp::types::sasl::{SaslCode, SaslMechanisms, SaslOutcome};
use reqsign::hash::base64_hmac_sha256;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

pub const KEY: &str = "c2VjcmV0";
pub const MAX_MESSAGE_BYTES: usize = 1_100_000;
const LOCK_MILLISECONDS: i64 = 4000;
/// A connection that is silent for this long is closed. Otherwise a half-open one would take each message again
/// whenever its lock expires. As AMQP recommends, clients are told half of it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(40);
const WINDOW: u32 = 1 << 30;

type AmqpMessage = Message<Body<Value>>;

#[derive(Default)]
pub struct State {
    /// The queue's messages, by sequence number.
    pub queue: BTreeMap<u32, Queued>,
    pub partitions: Vec<Vec<AmqpMessage>>,
    pub created_at: i64,
    /// Bytes to replace in the encoding of each event, for what the library cannot encode.
    pub patches: Vec<(&'static [u8], &'static [u8])>,
    /// The condition with which messages are rejected.
    pub rejection: Option<&'static str>,
    /// Raising this detaches the links that send, as ten idle minutes do.
    pub idle_periods: usize,
    pub batches: usize,
    pub tokens: usize,
    pub connections: usize,
    sequence: u32,
}

pub struct Queued {
    pub message: AmqpMessage,
    pub deliveries: u32,
    /// The connection that holds the lock, and the lock's end.
    lock: Option<(usize, i64)>,
}

#[derive(Clone)]
pub struct Namespace {
    pub port: u16,
    state: Arc<Mutex<State>>,
}

impl Namespace {
    pub async fn start(partitions: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let state = Arc::new(Mutex::new(State { partitions: vec![Vec::new(); partitions], ..State::default() }));
        let namespace = Self { port: listener.local_addr().unwrap().port(), state };
        let shared = namespace.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                shared.state().connections += 1;
                let namespace = shared.clone();
                let id = shared.state().connections;
                tokio::spawn(async move {
                    namespace.serve(socket, Peer { id, ..Peer::default() }).await.ok();
                    let mut state = namespace.state();
                    state.queue.values_mut().for_each(|queued| _ = queued.lock.take_if(|lock| lock.0 == id));
                });
            }
        });
        namespace
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    async fn serve(&self, mut socket: TcpStream, mut peer: Peer) -> std::io::Result<()> {
        socket.set_nodelay(true)?;
        let mechanisms = SaslMechanisms { sasl_server_mechanisms: Array(vec!["ANONYMOUS".into()]) };
        let outcome = SaslOutcome { code: SaslCode::Ok, additional_data: None };
        socket.read_u64().await?;
        socket.write_all(&[&b"AMQP\x03\x01\0\0"[..], &frame(1, 0, &mechanisms, &[])].concat()).await?;
        let length = socket.read_u32().await? as usize;
        socket.read_exact(&mut vec![0; length - 4]).await?;
        socket.write_all(&frame(1, 0, &outcome, &[])).await?;
        socket.read_u64().await?;
        socket.write_all(b"AMQP\0\x01\0\0").await?;
        let mut input = Vec::with_capacity(1 << 20);
        let mut read_at = Instant::now();
        while !peer.is_closed && read_at.elapsed() < IDLE_TIMEOUT {
            if let Ok(read) = tokio::time::timeout(Duration::from_millis(20), socket.read_buf(&mut input)).await {
                peer.is_closed = read? == 0;
                read_at = Instant::now();
            }
            let length = |input: &[u8]| Some(u32::from_be_bytes(*input.first_chunk()?) as usize);
            while let Some(length) = length(&input).filter(|length| *length <= input.len()) {
                let frame: Vec<u8> = input.drain(..length).collect();
                let mut rest = &frame[8..];
                if !rest.is_empty() {
                    let performative = serde_amqp::from_reader(&mut rest).unwrap();
                    peer.receive(&mut self.state(), u16::from_be_bytes([frame[6], frame[7]]), performative, rest);
                }
            }
            peer.deliver(&mut self.state());
            socket.write_all(&std::mem::take(&mut peer.output)).await?;
        }
        Ok(())
    }
}

fn frame(kind: u8, channel: u16, performative: &impl serde::Serialize, payload: &[u8]) -> Vec<u8> {
    let body = serde_amqp::to_vec(performative).unwrap();
    let length = u32::try_from(8 + body.len() + payload.len()).unwrap();
    [&length.to_be_bytes()[..], &[2, kind], &channel.to_be_bytes(), &body, payload].concat()
}

fn encode(message: &AmqpMessage) -> Vec<u8> {
    serde_amqp::to_vec(&Serializable(message)).unwrap()
}

fn decode(bytes: &[u8]) -> AmqpMessage {
    serde_amqp::from_slice::<Deserializable<AmqpMessage>>(bytes).unwrap().0
}

fn now() -> i64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}

fn error(condition: &str) -> Option<Error> {
    Some(Error::new(ErrorCondition::Custom(condition.into()), None, None))
}

/// Returns when a signature expires, if it is valid.
fn verify(token: &str) -> Option<i64> {
    let query = token.strip_prefix("SharedAccessSignature ")?;
    let raw = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name));
    let signature = base64_hmac_sha256(KEY.as_bytes(), format!("{}\n{}", raw("sr=")?, raw("se=")?).as_bytes());
    let given = percent_encoding::percent_decode_str(raw("sig=")?).decode_utf8_lossy();
    (given == signature).then_some(raw("se=")?.parse::<i64>().ok()? * 1000)
}

/// One client connection.
#[derive(Default)]
struct Peer {
    id: usize,
    output: Vec<u8>,
    /// By channel, and whether the client receives.
    links: BTreeMap<(u16, bool), Link>,
    /// The next delivery id of each channel.
    delivery_ids: BTreeMap<u16, u32>,
    /// The sequence numbers of the queue's messages, by channel and delivery id.
    unsettled: BTreeMap<(u16, u32), u32>,
    authorized_until: i64,
    is_closed: bool,
}

#[derive(Default)]
struct Link {
    handle: u32,
    address: String,
    idle_periods: usize,
    /// How many messages were sent, and how many may be.
    sent: u32,
    limit: u32,
    /// The index of a partition's next event.
    position: usize,
    /// The first frame of an incomplete message, and its bytes.
    partial: Option<(Transfer, Vec<u8>)>,
}

impl Peer {
    fn send(&mut self, channel: u16, performative: &impl serde::Serialize) {
        self.output.extend(frame(0, channel, performative, &[]));
    }

    fn receive(&mut self, state: &mut State, channel: u16, performative: Performative, payload: &[u8]) {
        match performative {
            Performative::Open(mut open) => {
                open.idle_time_out = Some(IDLE_TIMEOUT.as_millis() as u32 / 2);
                self.send(0, &open);
            }
            Performative::Begin(begin) => {
                self.delivery_ids.insert(channel, 0);
                self.send(channel, &Begin { remote_channel: Some(channel), incoming_window: WINDOW, ..begin });
            }
            Performative::Attach(attach) => self.attach(state, channel, attach),
            Performative::Flow(Flow { delivery_count, link_credit: Some(credit), .. }) => {
                if let Some(link) = self.links.get_mut(&(channel, true)) {
                    link.limit = delivery_count.unwrap_or(0) + credit;
                }
            }
            Performative::Flow(_) => {}
            Performative::Transfer(transfer) => self.transfer(state, channel, transfer, payload),
            Performative::Disposition(Disposition { first, last, state: outcome, .. }) => {
                for id in first..=last.unwrap_or(first) {
                    let Some(sequence) = self.unsettled.remove(&(channel, id)) else { continue };
                    let lock = state.queue.get_mut(&sequence).and_then(|queued| queued.lock.take());
                    if lock.is_some_and(|(_, end)| end > now()) && matches!(outcome, Some(DeliveryState::Accepted(_))) {
                        state.queue.remove(&sequence);
                    }
                }
            }
            Performative::Detach(detach) => {
                let before = self.links.len();
                self.links.retain(|key, link| key.0 != channel || link.handle != detach.handle.0);
                if self.links.len() < before {
                    self.send(channel, &Detach { error: None, ..detach });
                }
            }
            Performative::End(_) => {
                self.links.retain(|key, _| key.0 != channel);
                self.send(channel, &End { error: None });
            }
            Performative::Close(_) => {
                self.send(0, &Close { error: None });
                self.is_closed = true;
            }
        }
    }

    fn attach(&mut self, state: &State, channel: u16, attach: Attach) {
        let is_receiver = attach.role == Role::Receiver;
        let handle = attach.handle.0;
        let address = match (is_receiver, attach.target.as_deref()) {
            (false, Some(TargetArchetype::Target(target))) => target.address.clone(),
            _ => attach.source.as_ref().unwrap().address.clone(),
        };
        let mut link = Link { handle, address: address.unwrap(), idle_periods: state.idle_periods, ..Link::default() };
        let filter = attach.source.as_ref().and_then(|source| source.filter.as_ref()?.values().next());
        if let Some(Value::Described(filter)) = filter {
            let Value::String(text) = &filter.value else { panic!("the filter is not a string") };
            let offset = text.strip_prefix("amqp.annotation.x-opt-offset > '").unwrap().trim_end_matches('\'');
            link.position = offset.strip_prefix("o").map_or(0, |index| index.parse::<usize>().unwrap() + 1);
        }
        self.links.insert((channel, is_receiver), link);
        let role = if is_receiver { Role::Sender } else { Role::Receiver };
        let max_message_size = (!is_receiver).then_some(MAX_MESSAGE_BYTES as u64);
        self.send(channel, &Attach { role, initial_delivery_count: Some(0), max_message_size, ..attach });
        if !is_receiver {
            let flow = Flow {
                next_incoming_id: Some(0),
                incoming_window: WINDOW,
                next_outgoing_id: 0,
                outgoing_window: WINDOW,
                handle: Some(handle.into()),
                delivery_count: Some(0),
                link_credit: Some(WINDOW),
                available: None,
                drain: false,
                echo: false,
                properties: None,
            };
            self.send(channel, &flow);
        }
    }

    fn transfer(&mut self, state: &mut State, channel: u16, transfer: Transfer, payload: &[u8]) {
        let Some(link) = self.links.get_mut(&(channel, false)) else { return };
        let more = transfer.more;
        link.partial.get_or_insert((transfer, Vec::new())).1.extend(payload);
        let Some((first, bytes)) = link.partial.take_if(|_| !more) else { return };
        let message = decode(&bytes);
        let address = link.address.clone();
        let mut outcome = DeliveryState::Accepted(Accepted {});
        if address.ends_with("$cbs") || address.ends_with("$management") {
            let response = self.manage(state, &address, &message);
            self.send_message(channel, vec![0], true, &encode(&response));
        } else if let Some(condition) = state.rejection {
            outcome = DeliveryState::Rejected(Rejected { error: error(condition) });
        } else if first.message_format == Some(0x8001_3700) {
            state.batches += 1;
            message.body.try_as_data().unwrap().for_each(|data| state.store(&address, &message, decode(data)));
        } else {
            state.store(&address, &message, message.clone());
        }
        let role = Role::Receiver;
        let first = first.delivery_id.unwrap();
        let state = Some(outcome);
        self.send(channel, &Disposition { role, first, last: None, settled: true, state, batchable: false });
    }

    fn manage(&mut self, state: &mut State, node: &str, request: &AmqpMessage) -> AmqpMessage {
        let text = |name: &str| match request.application_properties.as_ref().unwrap().get(name) {
            Some(SimpleValue::String(text)) => text.as_str(),
            _ => "",
        };
        let (status, entries): (i32, Vec<(&str, Value)>) = match (node, text("operation"), request.body.try_as_value())
        {
            ("$cbs", "put-token", Ok(Value::String(token))) => {
                state.tokens += 1;
                self.authorized_until =
                    verify(token).filter(|_| text("name").starts_with("sb://127.0.0.1/c")).unwrap_or(0);
                (if self.authorized_until > 0 { 202 } else { 401 }, Vec::new())
            }
            ("canary/$management", "com.microsoft:renew-lock", Ok(Value::Map(body))) => {
                let Some(Value::Array(tokens)) = body.get(&Value::from("lock-tokens")) else { panic!("no tokens") };
                let renew = |token: &Value| {
                    let mut queue = state.queue.iter_mut();
                    let found = queue.find(|(sequence, _)| *token == Value::Uuid(lock_token(**sequence)));
                    let lock = found.and_then(|(_, queued)| queued.lock.as_mut()).filter(|lock| lock.1 > now());
                    lock.map(|lock| lock.1 = now() + LOCK_MILLISECONDS).is_some()
                };
                (if tokens.0.iter().all(renew) { 200 } else { 410 }, Vec::new())
            }
            ("$management", "READ", _) if text("name") != "clicks" || verify(text("security_token")).is_none() => {
                (401, Vec::new())
            }
            ("$management", "READ", _) if text("type") == "com.microsoft:partition" => {
                let count = state.partitions[text("partition").parse::<usize>().unwrap()].len();
                let last = count.checked_sub(1).map_or("-1".to_owned(), |index| format!("o{index}"));
                (200, vec![("last_enqueued_offset", last.into())])
            }
            ("$management", "READ", _) => {
                let ids = Value::Array((0..state.partitions.len()).map(|id| id.to_string().into()).collect());
                (200, vec![("partition_ids", ids), ("created_at", Timestamp::from(state.created_at).into())])
            }
            _ => (400, Vec::new()),
        };
        let name = if node.starts_with('$') { "status-code" } else { "statusCode" };
        let body = Value::Map(entries.into_iter().map(|(name, value)| (name.into(), value)).collect());
        let properties = ApplicationProperties::builder().insert(name, status).build();
        Message::builder().application_properties(properties).body(Body::from(body)).build()
    }

    /// Sends a message on a channel's link, and returns its delivery id.
    fn send_message(&mut self, channel: u16, tag: Vec<u8>, settled: bool, bytes: &[u8]) -> u32 {
        let link = self.links.get_mut(&(channel, true)).unwrap();
        let id = self.delivery_ids[&channel];
        link.sent += 1;
        self.delivery_ids.insert(channel, id + 1);
        let mut chunks = bytes.chunks(60_000).peekable();
        while let Some(chunk) = chunks.next() {
            let transfer = Transfer {
                handle: link.handle.into(),
                delivery_id: Some(id),
                delivery_tag: Some(tag.clone().into()),
                message_format: Some(0),
                settled: Some(settled),
                more: chunks.peek().is_some(),
                rcv_settle_mode: None,
                state: None,
                resume: false,
                aborted: false,
                batchable: false,
            };
            self.output.extend(frame(0, channel, &transfer, chunk));
        }
        id
    }

    /// Detaches the links that may not stay, and sends messages to the others.
    fn deliver(&mut self, state: &mut State) {
        let entities = self.links.iter().filter(|(_, link)| !link.address.contains("$cbs") && !self.is_closed);
        for (channel, is_receiver) in entities.map(|(key, _)| *key).collect::<Vec<_>>() {
            let link = &self.links[&(channel, is_receiver)];
            let is_idle = !is_receiver && link.idle_periods < state.idle_periods;
            if is_idle || self.authorized_until < now() {
                let error = error(if is_idle { "amqp:link:detach-forced" } else { "amqp:unauthorized-access" });
                self.send(channel, &Detach { handle: link.handle.into(), closed: true, error });
                self.links.remove(&(channel, is_receiver));
                continue;
            }
            while is_receiver && self.deliver_next(state, channel).is_some() {}
        }
    }

    fn deliver_next(&mut self, state: &mut State, channel: u16) -> Option<()> {
        let link = self.links.get_mut(&(channel, true)).filter(|link| link.sent < link.limit)?;
        if let Some(partition) = link.address.strip_prefix("clicks/ConsumerGroups/$Default/Partitions/") {
            let event = state.partitions[partition.parse::<usize>().unwrap()].get(link.position)?;
            link.position += 1;
            let mut bytes = encode(event);
            for (old, new) in &state.patches {
                if let Some(start) = bytes.windows(old.len()).position(|window| window == *old) {
                    bytes[start..start + old.len()].copy_from_slice(new);
                }
            }
            self.send_message(channel, vec![0], true, &bytes);
            return Some(());
        }
        let is_free = |queued: &Queued| link.address == "canary" && queued.lock.is_none_or(|(_, end)| end <= now());
        let (sequence, queued) = state.queue.iter_mut().find(|(_, queued)| is_free(queued))?;
        let end = now() + LOCK_MILLISECONDS;
        queued.lock = Some((self.id, end));
        queued.deliveries += 1;
        annotate(&mut queued.message, "x-opt-locked-until", Timestamp::from(end).into());
        // The first three fields of a GUID are little-endian.
        let tag = [&sequence.to_le_bytes()[..], &[2, 1, 4, 3], &[5; 8]].concat();
        let id = self.send_message(channel, tag, false, &encode(&queued.message));
        self.unsettled.insert((channel, id), *sequence);
        Some(())
    }
}

fn lock_token(sequence: u32) -> Uuid {
    Uuid::try_from(&[&sequence.to_be_bytes()[..], &[1, 2, 3, 4], &[5; 8]].concat()[..]).unwrap()
}

fn annotate(message: &mut AmqpMessage, name: &str, value: Value) {
    message.message_annotations.get_or_insert_default().insert(name.into(), value);
}

impl State {
    /// Stores a message. The partition is the length of the envelope's key.
    fn store(&mut self, address: &str, envelope: &AmqpMessage, mut message: AmqpMessage) {
        if address == "canary" {
            self.sequence += 1;
            annotate(&mut message, "x-opt-sequence-number", Value::Long(self.sequence.into()));
            self.queue.insert(self.sequence, Queued { message, deliveries: 0, lock: None });
            return;
        }
        let index = match envelope.message_annotations.as_ref().and_then(|annotations| annotations.values().next()) {
            Some(Value::String(key)) => key.len() % self.partitions.len(),
            _ => address.strip_prefix("clicks/Partitions/").map_or(0, |id| id.parse().unwrap()),
        };
        let events = &mut self.partitions[index];
        annotate(&mut message, "x-opt-sequence-number", Value::Long(events.len() as i64));
        annotate(&mut message, "x-opt-offset", format!("o{}", events.len()).into());
        events.push(message);
    }
}
