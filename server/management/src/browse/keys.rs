//! Lists the keys of a queue. The state knows only their hashes, so each text comes from a message or from a pause.

use std::collections::BTreeMap;

use kubemq_broker::{Channel, ChannelId, Feature, Kind, QueueKey, State};
use kubemq_formats::Message;
use kubemq_gateway::inspect::{KEYLESS, KeyBacklog, Restriction};
use kubemq_gateway::{Gateway, Session, queue_key};

use super::{Browser, readable};
use crate::audit::AuditEvent;
use crate::error::ManagementError;
use crate::pauses::{MAX_KEY_BYTES, audited_key, paused_key_text};
use crate::scan::SCAN_TIMEOUT;

/// Selects some keys of a queue.
#[derive(Clone, Debug)]
pub struct KeySearch {
    /// Only this key.
    pub key: Option<String>,
    /// The `next` of the previous page.
    pub after: Option<KeyRank>,
    /// The max number of keys; at least 1.
    pub limit: usize,
}

/// The position of a key in the list: paused keys come first, and then those with the most messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct KeyRank {
    is_active: bool,
    inverted_backlog: u32,
    hash: (u32, u64),
}

impl KeyRank {
    fn new(key: QueueKey, backlog: &KeyBacklog, is_paused: bool) -> Self {
        Self { is_active: !is_paused, inverted_backlog: u32::MAX - backlog.messages, hash: (key.first(), key.rest()) }
    }
}

/// A key that has stored messages or is paused. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub struct ListedKey {
    /// Its text, unless that is too long or cannot be read.
    pub text: Option<String>,
    /// Whether it stands for the messages that have no key, such as those that were sent before the rule was set.
    pub is_keyless: bool,
    /// The number of its stored messages.
    pub backlog: u64,
    /// How many of them are in flight.
    pub in_flight: u64,
    /// When the oldest was stored.
    pub oldest_at: Option<u64>,
    /// Whether an operator has paused it.
    pub is_paused: bool,
    /// Until when a consumer has postponed it.
    pub wait_end: Option<u64>,
    /// What keeps it from delivering.
    pub restriction: Option<Restriction>,
}

/// One page of the keys of a queue.
#[derive(Debug)]
pub struct KeyPage {
    /// The keys.
    pub items: Vec<ListedKey>,
    /// Where the next page starts.
    pub next: Option<KeyRank>,
    /// The number of keys in all pages.
    pub total: u64,
    /// Whether no leader confirmed that this node's state is current.
    pub is_stale: bool,
    /// The nodes that did not respond.
    pub missing: Vec<u64>,
}

struct Candidate {
    rank: KeyRank,
    key: QueueKey,
    backlog: KeyBacklog,
    text: Option<String>,
}

impl Browser {
    /// Lists the keys of a queue. A page ends early if reading their texts takes long.
    ///
    /// # Errors
    ///
    /// If the caller may not read the queue, the queue does not exist, or a member runs the previous release.
    pub async fn keys(&self, session: &Session, name: &str, search: &KeySearch) -> Result<KeyPage, ManagementError> {
        let (as_of, is_stale) = readable(session, Kind::Queue, name, None).await?;
        let gateway = session.gateway();
        let queue = as_of.channel;
        if !gateway.state().supports(Feature::Jobs) {
            return Err(ManagementError::NeedsLevel(Feature::Jobs.level()));
        }

        let slot = self.scanner.slot(gateway).await?;
        let mut candidates = candidates(gateway, queue, search.key.as_deref()).await;
        if search.key.is_none() {
            candidates.extend(keyless(gateway, queue, name).await?);
        }

        let total = candidates.len() as u64;
        candidates.retain(|candidate| Some(candidate.rank) > search.after);

        let remaining = candidates.len();
        if remaining > search.limit {
            candidates.select_nth_unstable_by_key(search.limit, |candidate| candidate.rank);
            candidates.truncate(search.limit);
        }
        candidates.sort_unstable_by_key(|candidate| candidate.rank);

        let read = read_texts(gateway, queue, name, &mut candidates).await?;
        candidates.truncate(read);
        let next = candidates.last().filter(|_| read < remaining).map(|candidate| candidate.rank);
        drop(slot);

        if !candidates.is_empty() {
            let key = search.key.as_deref().map(audited_key);
            let event = AuditEvent::on_channel("channel.keys", Kind::Queue, name).with("key", key);
            self.audit_read(session, event).await;
        }

        candidates.retain(|candidate| !is_drained(gateway, queue, candidate));
        let statuses = gateway.inspector().key_statuses(queue, candidates.iter().map(|it| it.key).collect()).await;
        let describe = |Candidate { rank, key, backlog, text }| {
            let status = statuses.by_key.get(&key).copied().unwrap_or_default();
            let messages = u64::from(backlog.messages);

            ListedKey {
                text,
                is_keyless: key == KEYLESS,
                backlog: messages,
                in_flight: status.in_flight.min(messages),
                oldest_at: (backlog.oldest_time > 0).then(|| gateway.time().past_wall_time(backlog.oldest_time)),
                is_paused: !rank.is_active,
                wait_end: status.wait_end.map(|end| gateway.time().offset().to_wall_time(end)),
                restriction: status.restriction,
            }
        };

        let items = candidates.into_iter().map(describe).collect();
        Ok(KeyPage { items, next, total, is_stale, missing: statuses.missing })
    }
}

/// Returns the keys that have stored messages or are paused, or only the `wanted` one.
async fn candidates(gateway: &Gateway, queue: ChannelId, wanted: Option<&str>) -> Vec<Candidate> {
    let mut backlogs = gateway.inspector().key_backlogs(queue).await;
    let (keyed, paused, documents) = gateway.state().view(|view| {
        let keyed = view.state().channel_by_id(queue).map(Channel::keyed).unwrap_or_default();
        (keyed, view.paused_keys(queue).clone(), view.state().documents().clone())
    });

    let mut paused_texts = BTreeMap::new();
    for key in paused {
        backlogs.entry(keyed.comparable(key)).or_default();
        paused_texts.insert(keyed.comparable(key), paused_key_text(&documents, queue, key));
    }
    if let Some(key) = wanted.map(|text| keyed.comparable(queue_key(text))) {
        backlogs.retain(|other, _| *other == key);
    }

    let describe = |(key, backlog): (QueueKey, KeyBacklog)| {
        let pause = paused_texts.remove(&key);
        let rank = KeyRank::new(key, &backlog, pause.is_some());

        Candidate { rank, key, backlog, text: pause.flatten().or_else(|| wanted.map(str::to_owned)) }
    };
    backlogs.into_iter().map(describe).collect()
}

/// Returns the entry for the messages without a key, if there are any in a queue that has keys or a rule for them.
async fn keyless(gateway: &Gateway, queue: ChannelId, name: &str) -> Result<Option<Candidate>, ManagementError> {
    let has_rule = gateway.state().rules().resolve(Kind::Queue, name).is_some_and(|it| it.key_by().is_some());
    let look_up = |state: &State| {
        let queue = state.channel_by_id(queue).filter(|queue| has_rule || queue.keyed().all > 0)?;
        let messages = queue.waiting().checked_sub(queue.keyed().all).filter(|messages| *messages > 0)?;

        // Finding the oldest behind messages with a key would take another scan.
        Some((messages, queue.next_unsettled(0).filter(|head| queue.order(*head).key().is_none())))
    };
    let Some((messages, oldest)) = gateway.state().read_local(look_up) else { return Ok(None) };

    let mut backlog = KeyBacklog::default();
    backlog.messages = u32::try_from(messages).unwrap_or(u32::MAX);
    if let Some(oldest) = oldest
        && let Some(location) = gateway.state().index().message(queue, oldest).await?
    {
        backlog.oldest_time = gateway.inspector().read_delivery(&location).await?.map_or(0, |delivery| delivery.time);
    }

    Ok(Some(Candidate { rank: KeyRank::new(KEYLESS, &backlog, false), key: KEYLESS, backlog, text: None }))
}

/// Completes the first candidates, for as long as a search may take. Returns their number.
async fn read_texts(
    gateway: &Gateway,
    queue: ChannelId,
    name: &str,
    candidates: &mut [Candidate],
) -> Result<usize, ManagementError> {
    let clock = &gateway.runtime().clock;
    let deadline = clock.now() + SCAN_TIMEOUT;

    for (index, candidate) in candidates.iter_mut().enumerate().filter(|(_, candidate)| candidate.text.is_none()) {
        // Consumers take the newest message last, so it is the most likely to be still there.
        if let Some(location) = gateway.state().index().message(queue, candidate.backlog.last_sequence).await? {
            let delivery = gateway.inspector().read_delivery(&location).await?;
            let sent = delivery.and_then(|delivery| delivery.as_sent(Kind::Queue, name));
            candidate.text = sent.and_then(|sent| find_text(&sent.message, candidate.key));
        }

        if clock.now() >= deadline {
            return Ok(index + 1);
        }
    }
    Ok(candidates.len())
}

/// Returns the text that a message has its key from. The rule that chose the tag may have changed since.
fn find_text(message: &Message, key: QueueKey) -> Option<String> {
    let texts = message.tags.values().map(String::as_str).chain([message.metadata.as_str(), ""]);

    texts
        .filter(|text| text.len() <= MAX_KEY_BYTES)
        .find(|text| key.covered().contains(&queue_key(text)))
        .map(str::to_owned)
}

/// Returns whether a key has no text because its newest message was settled after the scan.
fn is_drained(gateway: &Gateway, queue: ChannelId, candidate: &Candidate) -> bool {
    let is_stored = |state: &State| {
        state.channel_by_id(queue).is_some_and(|queue| queue.is_unsettled(candidate.backlog.last_sequence))
    };

    let may_be_drained = candidate.text.is_none() && candidate.rank.is_active && candidate.key != KEYLESS;
    may_be_drained && !gateway.state().read_local(is_stored)
}
