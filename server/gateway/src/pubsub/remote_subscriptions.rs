//! What another node has [announced](super::interests) about its subscribers.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use kubemq_broker::Kind;
use kubemq_policy::access::{Access, Action};
use kubemq_replica::links::outgoing::{Offer, Outgoing};
use kubemq_replica::links::wire::{GroupMember, Interest, PubSubBatch, ServerMessage};

use super::{Pattern, PubSub};

/// Another node, whose subscribers receive messages from this one.
pub(super) struct RemoteNode {
    pub(super) id: u64,
    sender: Outgoing<ServerMessage>,
    /// Whether the last batch was rejected, so that an episode is logged once.
    is_dropping: AtomicBool,
}

impl RemoteNode {
    /// Queues a batch for the node's subscribers.
    pub(super) fn offer(&self, batch: PubSubBatch, payloads: Vec<Bytes>) -> Offer<ServerMessage> {
        let offer = self.sender.offer(ServerMessage::PubSub(batch), payloads);

        match offer {
            Offer::Rejected if !self.is_dropping.swap(true, Ordering::Relaxed) => tracing::warn!(
                node = self.id,
                "the connection to another node is full; dropping the events and failing the requests for its subscribers"
            ),
            Offer::Queued => self.is_dropping.store(false, Ordering::Relaxed),
            Offer::Rejected | Offer::Waiting(_) => {}
        }
        offer
    }
}

/// The subscribers without a group that another node has for a subject, or one member of a group.
pub(super) struct RemoteInterest {
    pub(super) node: Arc<RemoteNode>,
    pub(super) group: Box<str>,
    /// The member's client id, if the policy may allow it only some of the matching channels.
    client: Option<Arc<str>>,
    client_groups: Arc<[String]>,
    is_user: bool,
    is_behind: AtomicBool,
}

impl RemoteInterest {
    /// Returns whether this node's policy lets the member read a channel. Its own node checks again.
    pub(super) fn may_read(&self, access: Option<&Access>, kind: Kind, channel: &str) -> bool {
        let (Some(access), Some(client)) = (access, &self.client) else { return true };
        let access = if self.is_user { access.for_user(client) } else { access.for_groups(&self.client_groups) };

        access.allows(client, kind, channel, Action::Read)
    }

    /// Returns whether the other members of the group should be preferred.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed) || self.node.sender.is_stalled()
    }
}

/// Identifies an interest among those of one node.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct InterestKey {
    pattern: Pattern,
    channel: String,
    group: String,
    member: u64,
}

/// The subscriptions of another node. Messages are forwarded to them until this is dropped.
pub struct RemoteSubscriptions {
    pubsub: PubSub,
    node: Arc<RemoteNode>,
    interests: BTreeMap<InterestKey, Arc<RemoteInterest>>,
}

impl PubSub {
    /// Starts the record of the subscriptions of `node`, whose messages go to `sender`.
    #[must_use]
    pub fn remote_subscriptions(&self, node: u64, sender: Outgoing<ServerMessage>) -> RemoteSubscriptions {
        let node = Arc::new(RemoteNode { id: node, sender, is_dropping: AtomicBool::new(false) });
        RemoteSubscriptions { pubsub: self.clone(), node, interests: BTreeMap::new() }
    }
}

impl RemoteSubscriptions {
    /// Applies an announcement of the other node.
    pub fn update(&mut self, interest: Interest) {
        let Some(pattern) = Pattern::from_index(interest.pattern) else { return };
        let GroupMember { id, is_behind, client, client_groups, is_user } = interest.member.unwrap_or_default();
        let key = InterestKey { pattern, channel: interest.channel, group: interest.group, member: id };
        let routes = self.pubsub.routes(pattern);

        match self.interests.entry(key) {
            Entry::Occupied(known) if interest.ends => {
                let (key, ended) = known.remove_entry();
                routes.remove_remote(&key.channel, &ended);
            }
            Entry::Occupied(known) => known.get().is_behind.store(is_behind, Ordering::Relaxed),
            Entry::Vacant(_) if interest.ends => {}
            Entry::Vacant(new) => {
                let added = Arc::new(RemoteInterest {
                    node: Arc::clone(&self.node),
                    group: new.key().group.as_str().into(),
                    client: client.map(Arc::from),
                    is_user,
                    client_groups: client_groups.into(),
                    is_behind: is_behind.into(),
                });
                routes.add_remote(&new.key().channel, Arc::clone(&added));
                new.insert(added);
            }
        }
    }
}

impl Drop for RemoteSubscriptions {
    fn drop(&mut self) {
        for (key, interest) in &self.interests {
            self.pubsub.routes(key.pattern).remove_remote(&key.channel, interest);
        }
    }
}
