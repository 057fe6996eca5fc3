//! The door to a broker: what a binding can ask of it, in this process or over a network.
//!
//! The node implements it on a caller of the binding's own identity, without a socket and without copying a body. An
//! address that is not this broker's leads to a client's connection with the same methods.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
/// How messages of a channel are passed on. Among bindings a "kind" is that of a source or a target.
pub use kubemq_broker::Kind as Pattern;

use crate::{Failure, Message};

/// What a queue message is sent with, and was sent with. Nothing of it holds for other patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// After how many seconds it is dropped unread; 0: never.
    pub expiration_seconds: u32,
    /// For how many seconds nobody receives it.
    pub delay_seconds: u32,
    /// How often it may be received before it goes to the dead letters; 0: as often as the broker allows.
    pub max_receive_count: u32,
    /// The queue of its dead letters; empty where it has none.
    pub dead_letter_queue: String,
}

/// A stored message in the binding's hands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    /// The message. Its sequence is what it is settled by.
    pub message: Message,
    /// How often it was handed out, this time included.
    pub receive_count: u32,
    /// What it was sent with.
    pub policy: Policy,
    /// When it is dropped unread, in nanoseconds since the Unix epoch; 0: never.
    pub expires_at: i64,
}

/// Who reads a channel, and what of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The channel; for events it may have wildcards.
    pub channel: String,
    /// Those of a group share the messages; empty for who wants all.
    pub group: String,
    /// Where a reader of stored events begins that was not here before.
    pub start: Start,
}

/// Where a reader of stored events begins. One that was here before goes on where it was.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// With what is stored from now on.
    #[default]
    New,
    /// With the oldest that is kept.
    First,
    /// With the last that was stored.
    Last,
    /// With the one of this sequence.
    Sequence(u64),
    /// With the first that was stored at this moment or later, in seconds since the Unix epoch.
    Time(u64),
    /// With what was stored in the last so many seconds.
    Ago(u64),
}

/// An answer to a command or a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// Whether it was carried out.
    pub executed: bool,
    /// Why not; empty where it was.
    pub error: String,
    /// Metadata; of queries only.
    pub metadata: String,
    /// The body; of queries only.
    pub body: Bytes,
    /// Tags.
    pub tags: BTreeMap<String, String>,
}

/// What came to a subscriber.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Arrival {
    /// The event, command or query.
    pub message: Message,
    /// Where the answer goes; nothing for events.
    pub asked: Option<Asked>,
}

/// What is needed to answer a command or a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Asked {
    /// Its id.
    pub id: String,
    /// Where who asked waits for the answer.
    pub reply_channel: String,
    /// For how long he waits, from when he asked.
    pub timeout: Duration,
}

/// The broker that bindings run in.
pub trait Home: Send + Sync + 'static {
    /// Returns it as the client of this name, with what that client may do.
    fn client(&self, client: &str) -> Arc<dyn Broker>;

    /// Returns what no other broker is called. It stays the same.
    fn id(&self) -> String;

    /// Returns whether an address, as `host:port`, is its own.
    fn is_here(&self, address: &str) -> bool;

    /// Returns what verifies the tokens of callers from outside, as the broker does it for its own clients.
    ///
    /// # Errors
    ///
    /// `Invalid`, where no token can be genuine by this key.
    fn verifier(&self, tokens: &Tokens) -> Result<Verifier, Failure>;
}

/// What tokens have to be like.
#[derive(Default)]
pub struct Tokens {
    /// The secret, the public key in PEM, or the set of keys in JSON by which they are known to be genuine.
    pub key: String,
    /// How they are signed, as HS256. Only a set of keys says that itself.
    pub algorithm: Option<String>,
    /// Who may have made them; anybody, where there is none.
    pub issuers: Vec<String>,
    /// Whom they may be made for; anybody, where there is none.
    pub audiences: Vec<String>,
}

/// Returns for whom a token is, where it says so, or why it is not taken.
pub type Verifier = Arc<dyn Fn(&str) -> Result<Option<Arc<str>>, String> + Send + Sync>;

/// A broker, as one client of it. All methods are those of that client, with what it may do.
#[async_trait]
pub trait Broker: Send + Sync + 'static {
    /// Sends a message to its channel: a queue message, an event or a stored event. What is stored is durable when this
    /// returns. The message's id is kept; without one it is given one. Where it names a client, it is sent as from him, but
    /// only where this client may send.
    ///
    /// # Errors
    ///
    /// [`Failure`]: it was not sent, or, where it is `Unavailable`, perhaps not.
    async fn send(&self, pattern: Pattern, message: Message, policy: &Policy) -> Result<(), Failure>;

    /// Asks a command or a query of the responders of its channel, and waits for the answer.
    ///
    /// # Errors
    ///
    /// [`Failure`]: nobody answered in time, or it could not be asked.
    async fn request(&self, pattern: Pattern, message: Message, timeout: Duration) -> Result<Answer, Failure>;

    /// Begins to read what is stored in a channel: a queue, or stored events.
    ///
    /// # Errors
    ///
    /// [`Failure`] where this client may not, or not now.
    async fn open(&self, pattern: Pattern, subscription: &Subscription) -> Result<Box<dyn Stored>, Failure>;

    /// Subscribes to events, commands or queries. What is sent after this returns is received.
    ///
    /// # Errors
    ///
    /// [`Failure`] where this client may not, or not now.
    async fn subscribe(&self, pattern: Pattern, subscription: &Subscription) -> Result<Box<dyn Live>, Failure>;

    /// Answers a command or a query.
    ///
    /// # Errors
    ///
    /// [`Failure`] where the answer cannot be one. That nobody waits any more is none.
    async fn answer(&self, asked: &Asked, answer: Answer) -> Result<(), Failure>;

    /// Finds out whether it can be reached and takes messages.
    ///
    /// # Errors
    ///
    /// [`Failure`] where it cannot or does not, or does not let this client in.
    async fn probe(&self) -> Result<(), Failure>;
}

/// Reads what is stored in a channel. What it took and did not settle is there for others when it is dropped.
#[async_trait]
pub trait Stored: Send + Sync + 'static {
    /// Takes messages in their order: at least one, then those that are there already, up to `most`. Returns none when
    /// `wait` is over. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Failure`] where it cannot be read now; nothing was taken then.
    async fn take(&self, most: usize, wait: Duration) -> Result<Vec<Delivery>, Failure>;

    /// Settles messages by their sequences: they are done with and never come again. What is not held is passed over.
    ///
    /// # Errors
    ///
    /// [`Failure`] where it is not known whether they are settled: they may come again.
    async fn settle(&self, sequences: &[u64]) -> Result<(), Failure>;

    /// Gives a message back that failed, to be received again: that counts, and it keeps its place. It goes where its own
    /// policy says when that was the last time.
    ///
    /// # Errors
    ///
    /// As [`settle`](Stored::settle).
    async fn give_back(&self, sequence: u64) -> Result<(), Failure>;

    /// Returns how many messages wait behind those that were taken, where that is known.
    fn lag(&self) -> Option<u64> {
        None
    }
}

/// Receives what is not stored. Dropping it ends the subscription.
#[async_trait]
pub trait Live: Send + 'static {
    /// Waits for the next one. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Failure`] where the subscription has ended.
    async fn next(&mut self) -> Result<Arrival, Failure>;
}
