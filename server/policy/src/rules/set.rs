//! All rules at one moment, and how they merge into the settings of a channel.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use kubemq_broker::wildcard::PatternIndex;
use kubemq_broker::{Documents, Kind};
use kubemq_formats::document::{UnreadableDocument, decode_with};
use kubemq_runtime::FixedHashMap;
use parking_lot::Mutex;
use serde_json::Value;

use super::DOCUMENT_PREFIX;
use super::declared::DeclaredQueues;
use super::exemptions::{self, Exemption};
use super::rule::{KINDS, Rule, is_private, kind_named, precedence};
use super::settings::{Settings, WITHOUT};

/// The max size of a file's rules as JSON. Each node publishes them in one catalog document.
pub const MAX_FILE_RULES_BYTES: usize = 60 << 10;

/// The max number of channels of one kind whose settings are cached. Beyond it, the cache starts over.
pub const MAX_CACHED_CHANNELS: usize = 16_384;

/// The merged settings of one kind of channels.
#[derive(Debug, Default)]
struct Cache {
    by_channel: FixedHashMap<Box<str>, Option<Arc<Settings>>>,
    /// By the ranks of the matching rules. A scan of more channels than `by_channel` holds still merges them only once.
    by_ranks: FixedHashMap<Vec<usize>, Option<Arc<Settings>>>,
}

/// An immutable set of rules, from which each channel's settings are resolved together with its current arguments.
#[derive(Debug, Default)]
pub struct RuleSet {
    file: Vec<Rule>,
    /// The rules in the catalog.
    stored: Vec<Rule>,
    unreadable: Vec<UnreadableRule>,
    /// The positions in `unreadable` of the rules that the file does not shadow.
    unreadable_index: PatternIndex<usize>,
    /// The revision of every rule document, including any that this version cannot read.
    revisions: Vec<u64>,
    /// The file's rules and the stored ones that they do not shadow. A rule wins over those after it.
    in_force: Vec<Rule>,
    /// The position in `in_force` of each rule, which is its rank.
    index: PatternIndex<usize>,
    cache: Mutex<BTreeMap<Kind, Cache>>,
    exemptions: OnceLock<Vec<Exemption>>,
    lowest_bounds: OnceLock<(u64, u64)>,
    /// Shared with every set that is derived from this one.
    declared: Arc<DeclaredQueues>,
}

/// A stored rule of which only the scope is known.
#[derive(Clone, Debug)]
struct UnreadableRule {
    kind: Kind,
    pattern: String,
    error: UnreadableDocument,
}

fn index_unreadable(unreadable: &[UnreadableRule], file: &[Rule]) -> PatternIndex<usize> {
    let mut index = PatternIndex::default();

    for (position, UnreadableRule { kind, pattern, .. }) in unreadable.iter().enumerate() {
        if !file.iter().any(|rule| rule.kind() == *kind && rule.pattern() == pattern) {
            index.insert(pattern, position);
        }
    }
    index
}

/// Reads the stored rule with the name `KIND/PATTERN`.
///
/// # Errors
///
/// [`UnreadableDocument`] if its document is not a valid rule.
pub fn read_rule(documents: &Documents, name: &str) -> Result<Option<Rule>, UnreadableDocument> {
    let (kind, pattern) = name.split_once('/').unwrap_or((name, ""));

    decode_with(documents, &[DOCUMENT_PREFIX, name].concat(), |spec| Rule::new(kind, pattern, spec))
}

/// Checks the rules of a file as a whole.
///
/// # Errors
///
/// The index of the first rule that repeats another or exceeds the total size, and what to do about it.
pub fn check_file_rules(rules: &[Rule]) -> Result<(), (usize, String)> {
    let mut bytes = 0;
    for (index, rule) in rules.iter().enumerate() {
        if rules.iter().take(index).any(|earlier| earlier.has_same_scope(rule)) {
            return Err((
                index,
                format!("there is already a rule for {} {}; merge them", rule.kind().name(), rule.pattern()),
            ));
        }
        bytes += serde_json::to_vec(rule).map_or(0, |json| json.len() + 1);
        if bytes > MAX_FILE_RULES_BYTES {
            let max = MAX_FILE_RULES_BYTES >> 10;
            return Err((index, format!("the file's rules exceed {max} KiB; use patterns, or `kubemq rules set`")));
        }
    }
    Ok(())
}

impl RuleSet {
    /// Returns a set without rules.
    pub(super) fn of_declared(declared: Arc<DeclaredQueues>) -> Self {
        Self { declared, ..Self::default() }
    }

    fn derive(&self, file: Vec<Rule>, stored: Vec<Rule>, unreadable: Vec<UnreadableRule>, revisions: Vec<u64>) -> Self {
        let mut in_force: Vec<&Rule> = file.iter().chain(&stored).collect();
        // The sort is stable, so a file's rule stays ahead of the stored one that it shadows.
        in_force.sort_by_cached_key(|rule| (rule.kind(), precedence(rule.pattern())));
        in_force.dedup_by(|later, earlier| later.has_same_scope(earlier));
        let in_force: Vec<Rule> = in_force.into_iter().cloned().collect();

        Self {
            index: PatternIndex::of_positions(in_force.iter().map(Rule::pattern)),
            unreadable_index: index_unreadable(&unreadable, &file),
            file,
            stored,
            unreadable,
            revisions,
            in_force,
            cache: Mutex::default(),
            exemptions: OnceLock::new(),
            lowest_bounds: OnceLock::new(),
            declared: Arc::clone(&self.declared),
        }
    }

    /// Returns the set of a member whose settings are unreadable, and so may concern any channel.
    pub fn unknown(error: &UnreadableDocument) -> Self {
        let for_all = |kind| UnreadableRule { kind, pattern: ">".to_owned(), error: error.clone() };

        Self::default().derive(Vec::new(), Vec::new(), KINDS.map(for_all).into(), Vec::new())
    }

    /// Returns the set that a node with another file has.
    #[must_use]
    pub fn with_file_rules(&self, file: Vec<Rule>) -> Self {
        self.derive(file, self.stored.clone(), self.unreadable.clone(), self.revisions.clone())
    }

    /// Returns the set as it will be once `rule` is stored.
    #[must_use]
    pub fn with_stored_rule(&self, rule: &Rule) -> Self {
        let others = self.stored.iter().filter(|other| !other.has_same_scope(rule));

        self.derive(self.file.clone(), others.chain([rule]).cloned().collect(), Vec::new(), Vec::new())
    }

    /// Returns this set with the stored rules of `documents`, or `None` if they have not changed.
    pub(super) fn with_documents(&self, documents: &Documents) -> Option<Self> {
        let revisions: Vec<u64> = documents.list(DOCUMENT_PREFIX).map(|(_, document)| document.revision).collect();
        if revisions == self.revisions {
            return None;
        }

        let mut stored = Vec::new();
        let mut unreadable = Vec::new();
        for (name, _) in documents.list(DOCUMENT_PREFIX) {
            match read_rule(documents, name) {
                Ok(rule) => stored.extend(rule),
                Err(error) => {
                    if let Some((kind, pattern)) = name.split_once('/')
                        && let Ok(kind) = kind_named(kind)
                    {
                        unreadable.push(UnreadableRule { kind, pattern: pattern.to_owned(), error });
                    }
                }
            }
        }
        Some(self.derive(self.file.clone(), stored, unreadable, revisions))
    }

    /// Fails if a rule for this channel is unreadable, unless the file shadows it. Its settings are then unknown.
    ///
    /// # Errors
    ///
    /// [`UnreadableDocument`] names the rule that is unreadable.
    pub fn check(&self, kind: Kind, channel: &str) -> Result<(), UnreadableDocument> {
        self.declared.check(kind, channel)?;

        let matching = self.unreadable_index.matching(channel).filter(|it| self.unreadable[**it].kind == kind);

        matching.min().map_or(Ok(()), |first| Err(self.unreadable[*first].error.clone()))
    }

    pub(super) fn has_unreadable(&self) -> bool {
        !self.unreadable.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_force.is_empty()
    }

    /// Returns the rules of the configuration file, in its order.
    #[must_use]
    pub fn file_rules(&self) -> &[Rule] {
        &self.file
    }

    /// Returns the rules in the catalog, including those that a file's rule shadows.
    #[must_use]
    pub fn stored_rules(&self) -> &[Rule] {
        &self.stored
    }

    /// Returns the rules that cannot act on the dead letters in their queues.
    #[must_use]
    pub fn exemptions(&self) -> &[Exemption] {
        self.exemptions.get_or_init(|| exemptions::find(self, &self.in_force))
    }

    /// Returns the rules of the file that need a higher protocol level than the cluster has. A new cluster has none yet.
    pub fn awaiting_upgrade(&self, level: u32) -> impl Iterator<Item = &Rule> {
        self.file.iter().filter(move |rule| level > 0 && rule.feature().is_some_and(|feature| feature.level() > level))
    }

    /// Returns the lowest `maxMessages` and the lowest `maxBytes` of any rule for queues, or else `u64::MAX`.
    pub fn lowest_queue_bounds(&self) -> (u64, u64) {
        *self.lowest_bounds.get_or_init(|| {
            let ranks = (0..self.in_force.len()).filter(|rank| self.in_force[*rank].kind() == Kind::Queue);

            ranks.filter_map(|rank| self.merge(&[rank])).fold((u64::MAX, u64::MAX), |(messages, bytes), rule| {
                (messages.min(rule.max_messages.unwrap_or(u64::MAX)), bytes.min(rule.max_bytes.unwrap_or(u64::MAX)))
            })
        })
    }

    /// Returns whether any rule in force has this setting.
    pub fn uses(&self, setting: &str) -> bool {
        self.in_force.iter().any(|rule| rule.spec().get(setting).is_some())
    }

    /// Returns the merged settings of a channel, or `None` if it has no arguments and no rule gives it any.
    #[must_use]
    pub fn resolve(&self, kind: Kind, channel: &str) -> Option<Arc<Settings>> {
        self.declared.merge(kind, channel, self.resolve_rules(kind, channel))
    }

    fn resolve_rules(&self, kind: Kind, channel: &str) -> Option<Arc<Settings>> {
        let mut caches = self.cache.lock();
        let cache = caches.entry(kind).or_default();
        if let Some(cached) = cache.by_channel.get(channel) {
            return cached.clone();
        }

        if cache.by_channel.len() >= MAX_CACHED_CHANNELS {
            cache.by_channel.clear();
        }
        if cache.by_ranks.len() >= MAX_CACHED_CHANNELS {
            cache.by_ranks.clear();
        }

        let ranks = self.ranks_of(kind, channel);
        let merged = cache.by_ranks.entry(ranks).or_insert_with_key(|ranks| self.merge(ranks).map(Arc::new));
        let settings = merged.as_ref().map(|merged| merged.for_channel(channel));

        // The name has not been validated yet, so a client could fill the cache with huge ones.
        if channel.len() <= kubemq_broker::limits::MAX_NAME_BYTES {
            cache.by_channel.insert(channel.into(), settings.clone());
        }
        settings
    }

    /// Returns the ranks of the rules that match a channel, starting with the one that wins.
    pub(super) fn ranks_of(&self, kind: Kind, channel: &str) -> Vec<usize> {
        if is_private(channel) {
            return Vec::new();
        }

        let matching = self.index.matching(channel).copied();
        let mut ranks: Vec<usize> = matching.filter(|rank| self.in_force[*rank].kind() == kind).collect();
        ranks.sort_unstable();
        ranks
    }

    fn merge(&self, ranks: &[usize]) -> Option<Settings> {
        let mut merged: Option<Settings> = None;
        for (name, value, rule) in self.settings_of(ranks).into_iter().filter(|(name, ..)| *name != WITHOUT) {
            // This cannot fail, because the rule was checked in the same way when it was created.
            rule.set(merged.get_or_insert_default(), name, value).ok();
        }
        merged
    }

    /// Returns each setting that a channel gets from a rule: its name, its value as written, and that rule. The
    /// `without` of every matching rule is among them.
    #[must_use]
    pub fn explain(&self, kind: Kind, channel: &str) -> Vec<(&str, &Value, &Rule)> {
        self.settings_of(&self.ranks_of(kind, channel))
    }

    fn settings_of(&self, ranks: &[usize]) -> Vec<(&str, &Value, &Rule)> {
        let is_order = |name: &str| matches!(name, "orderBy" | "priorityBy");
        let mut settings: Vec<(&str, &Value, &Rule)> = Vec::new();
        let mut excluded: Vec<&str> = Vec::new();
        for rule in ranks.iter().map(|rank| &self.in_force[*rank]) {
            for (name, value) in rule.spec().iter().filter(|(name, _)| !excluded.contains(&name.as_str())) {
                let is_set = settings.iter().any(|(known, ..)| known == name || is_order(known) && is_order(name));
                if !is_set || name == WITHOUT {
                    settings.push((name, value, rule));
                }
            }
            excluded.extend(rule.without());
        }
        settings
    }
}
