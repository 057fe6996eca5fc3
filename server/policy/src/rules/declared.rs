//! The arguments of all declared queues, as this node has applied them.
//!
//! Clients create and delete such queues all the time. So they are kept beside the rule sets, which all share them, and a
//! change touches only the entry of its own queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kubemq_broker::{ARGUMENTS_DOCUMENT, Channel, ChannelId, Kind, State};
use kubemq_formats::document::{UnreadableDocument, decode_value};
use kubemq_formats::names::is_forward_queue;
use parking_lot::{Mutex, RwLock};

use super::arguments::{QueueArguments, ReadyBounds};
use super::settings::Settings;

/// The arguments of the queues that have any.
#[derive(Debug, Default)]
pub struct DeclaredQueues {
    table: RwLock<Table>,
    // These counts of queues let a node that has none skip the lock.
    all: AtomicUsize,
    unreadable: AtomicUsize,
    with_ready_bounds: AtomicUsize,
    with_processing_timeout: AtomicUsize,
}

#[derive(Debug, Default)]
struct Table {
    by_id: BTreeMap<ChannelId, Arc<Declared>>,
    by_name: BTreeMap<Arc<str>, Arc<Declared>>,
}

#[derive(Debug)]
struct Declared {
    id: ChannelId,
    name: Arc<str>,
    document: Bytes,
    arguments: Result<QueueArguments, UnreadableDocument>,
    /// The result of the last merge.
    merged: Mutex<Option<Merged>>,
}

#[derive(Debug)]
struct Merged {
    of_rules: Option<Arc<Settings>>,
    settings: Arc<Settings>,
}

impl Declared {
    fn new(queue: &Channel, document: &Bytes) -> Self {
        Self {
            id: queue.id(),
            name: Arc::clone(queue.name()),
            document: document.clone(),
            arguments: decode_value(&format!("arguments of queue {}", queue.name()), document),
            merged: Mutex::default(),
        }
    }

    fn merge(&self, of_rules: Option<Arc<Settings>>) -> Option<Arc<Settings>> {
        let Ok(arguments) = &self.arguments else { return of_rules };
        let address = |settings: &Option<Arc<Settings>>| settings.as_ref().map(Arc::as_ptr);

        let mut last = self.merged.lock();
        last.take_if(|last| address(&last.of_rules) != address(&of_rules));
        let merged = last.get_or_insert_with(|| {
            let settings = Arc::new(arguments.merge(of_rules.as_deref().cloned().unwrap_or_default()));
            Merged { of_rules, settings }
        });
        Some(Arc::clone(&merged.settings))
    }
}

fn is_zero(count: &AtomicUsize) -> bool {
    count.load(Ordering::Relaxed) == 0
}

impl DeclaredQueues {
    /// Returns whether no queue has arguments.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        is_zero(&self.all)
    }

    /// Returns whether a queue was declared with arguments, even if they are all defaults.
    #[must_use]
    pub fn contains(&self, queue: &str) -> bool {
        !self.is_empty() && self.table.read().by_name.contains_key(queue)
    }

    /// Returns the arguments of a queue, if it has readable ones.
    #[must_use]
    pub fn arguments(&self, queue: &str) -> Option<QueueArguments> {
        self.table.read().by_name.get(queue)?.arguments.clone().ok()
    }

    /// Returns whether any queue has [`Self::ready_bounds`].
    #[inline]
    #[must_use]
    pub fn has_ready_bounds(&self) -> bool {
        !is_zero(&self.with_ready_bounds)
    }

    /// Returns the bounds beyond which the oldest ready messages of a queue make way. No rule changes them.
    #[must_use]
    pub fn ready_bounds(&self, queue: ChannelId) -> Option<ReadyBounds> {
        self.table.read().by_id.get(&queue)?.arguments.as_ref().ok()?.ready_bounds()
    }

    /// Returns whether any queue was declared with a processing timeout.
    #[must_use]
    pub fn has_processing_timeout(&self) -> bool {
        !is_zero(&self.with_processing_timeout)
    }

    /// Takes the arguments of a channel from the state, after its documents have changed or it was deleted.
    pub fn update(&self, state: &State, id: ChannelId) {
        let queue = state.channel_by_id(id).filter(|it| it.kind() == Kind::Queue && !is_forward_queue(it.name()));
        let document = queue.and_then(|queue| queue.documents().get(ARGUMENTS_DOCUMENT));
        if self.table.read().by_id.get(&id).map(|known| &known.document) == document {
            return;
        }

        let new = queue.zip(document).map(|(queue, document)| Arc::new(Declared::new(queue, document)));
        let mut table = self.table.write();
        let old = table.by_id.remove(&id);

        // A later queue may have taken the name already.
        if let Some(old) = &old
            && table.by_name.get(&old.name).is_some_and(|named| named.id == id)
        {
            table.by_name.remove(&old.name);
        }
        if let Some(new) = new {
            self.counts_of(&new).for_each(|count| _ = count.fetch_add(1, Ordering::Relaxed));
            table.by_name.insert(Arc::clone(&new.name), Arc::clone(&new));
            table.by_id.insert(id, new);
        }

        // This comes last, so that a reader never sees a count of zero while arguments are replaced.
        old.iter().flat_map(|old| self.counts_of(old)).for_each(|count| _ = count.fetch_sub(1, Ordering::Relaxed));
    }

    /// Takes the arguments of all queues from a state that was read from a snapshot.
    pub fn update_all(&self, state: &State) {
        let known: Vec<ChannelId> = self.table.read().by_id.keys().copied().collect();

        state.channels(Kind::Queue).map(Channel::id).chain(known).for_each(|id| self.update(state, id));
    }

    /// Returns the counts that include a queue.
    fn counts_of(&self, queue: &Declared) -> impl Iterator<Item = &AtomicUsize> {
        let arguments = queue.arguments.as_ref().ok();
        let counts = [
            (&self.all, true),
            (&self.unreadable, arguments.is_none()),
            (&self.with_ready_bounds, arguments.is_some_and(|it| it.ready_bounds().is_some())),
            (&self.with_processing_timeout, arguments.is_some_and(|it| it.processing_timeout_ms.is_some())),
        ];

        counts.into_iter().filter_map(|(count, is_included)| is_included.then_some(count))
    }

    /// Adds the arguments of a channel, if it has any, to the settings of its rules.
    #[inline]
    pub(super) fn merge(&self, kind: Kind, channel: &str, of_rules: Option<Arc<Settings>>) -> Option<Arc<Settings>> {
        if kind != Kind::Queue || self.is_empty() {
            return of_rules;
        }

        match self.table.read().by_name.get(channel) {
            Some(declared) => declared.merge(of_rules),
            None => of_rules,
        }
    }

    /// Fails if the arguments of a channel are unreadable.
    #[inline]
    pub(super) fn check(&self, kind: Kind, channel: &str) -> Result<(), UnreadableDocument> {
        if kind != Kind::Queue || is_zero(&self.unreadable) {
            return Ok(());
        }

        self.table.read().by_name.get(channel).and_then(|it| it.arguments.clone().err()).map_or(Ok(()), Err)
    }
}
