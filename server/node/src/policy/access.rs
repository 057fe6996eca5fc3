//! Authorization: a policy defines which channels each client may read and write, for each messaging pattern.
//!
//! A policy is a list of records in KubeMQ 2.4's format. Each record has regular expressions for clients and channels,
//! which must match whole names, the patterns that it covers, and whether it grants read, write or both. Anything that
//! no record allows is denied. Without a policy everything is allowed.
//!
//! In place of clients, a record may name groups from the caller's token.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use kubemq_broker::Kind;
use kubemq_runtime::sync::Notify;
use parking_lot::{Mutex, RwLock};
use regex::bytes::{RegexBuilder, RegexSet, RegexSetBuilder};
use serde_json::{Map, Value};

use super::mistakes;

/// The size limit of a policy's compiled regular expressions.
pub const MAX_COMPILED_BYTES: usize = 10 * 1024 * 1024;

/// The record fields that name messaging patterns, in lowercase.
const PATTERNS: [(&str, Kind); 5] = [
    ("events", Kind::Events),
    ("eventsstore", Kind::EventsStore),
    ("commands", Kind::Commands),
    ("queries", Kind::Queries),
    ("queues", Kind::Queue),
];

/// A kind of access to a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Receiving, peeking or subscribing.
    Read,
    /// Sending messages, or removing them without reading them.
    Write,
}

/// The access policy in effect, as it applies to a caller. It can be replaced at runtime. Clones share it.
#[derive(Clone, Default)]
pub struct Access {
    shared: Option<Arc<SharedPolicy>>,
    groups: Option<Arc<CallerGroups>>,
}

/// The groups of a caller. A token may list hundreds, so they are matched once per policy and not once per message.
struct CallerGroups {
    names: Arc<[String]>,
    /// The policy that was last used, and the indexes of its records that name one of the groups.
    matched: Mutex<(Weak<Policy>, Arc<[usize]>)>,
}

impl CallerGroups {
    fn records_in(&self, policy: &Arc<Policy>) -> Arc<[usize]> {
        let mut matched = self.matched.lock();
        if !std::ptr::eq(matched.0.as_ptr(), Arc::as_ptr(policy)) {
            *matched = (Arc::downgrade(policy), policy.records_of_groups(&self.names).into_keys().collect());
        }

        Arc::clone(&matched.1)
    }
}

struct SharedPolicy {
    policy: RwLock<Arc<Policy>>,
    /// How many times the policy was replaced.
    version: AtomicU64,
    replaced: Notify,
}

impl Access {
    /// Returns the access that `policy` grants.
    #[must_use]
    pub fn with_policy(policy: Policy) -> Self {
        let policy = RwLock::new(Arc::new(policy));
        let shared = SharedPolicy { policy, version: AtomicU64::new(0), replaced: Notify::new() };
        Self { shared: Some(Arc::new(shared)), groups: None }
    }

    /// Returns the same policy for a caller that is a member of exactly these groups.
    #[must_use]
    pub fn for_groups(&self, names: &Arc<[String]>) -> Self {
        let is_needed = self.is_limited() && !names.is_empty();
        let groups = is_needed.then(|| Arc::new(CallerGroups { names: Arc::clone(names), matched: Mutex::default() }));
        Self { shared: self.shared.clone(), groups }
    }

    /// Returns enough of the caller's groups to keep all its rights under the current policy: at most one per record.
    #[must_use]
    pub fn effective_groups(&self) -> Vec<String> {
        let Some(policy) = self.policy() else { return Vec::new() };
        let Some(groups) = &self.groups else { return Vec::new() };

        let names: BTreeSet<&String> = policy.records_of_groups(&groups.names).into_values().collect();
        names.into_iter().cloned().collect()
    }

    /// Returns the current policy, if there is one.
    #[must_use]
    pub fn policy(&self) -> Option<Arc<Policy>> {
        self.shared.as_ref().map(|shared| Arc::clone(&shared.policy.read()))
    }

    /// Returns the groups that were given to [`Self::for_groups`].
    pub(crate) fn group_names(&self) -> &[String] {
        self.groups.as_ref().map_or(&[], |groups| &groups.names)
    }

    /// Replaces the current policy. Does nothing if there is none.
    pub fn replace(&self, policy: Policy) {
        if let Some(shared) = &self.shared {
            *shared.policy.write() = Arc::new(policy);
            shared.version.fetch_add(1, Ordering::Release);
            shared.replaced.notify_waiters();
        }
    }

    /// Returns whether a policy is in effect.
    #[must_use]
    pub fn is_limited(&self) -> bool {
        self.shared.is_some()
    }

    /// Returns a number that changes with every replacement, to invalidate cached decisions.
    pub(crate) fn version(&self) -> u64 {
        self.shared.as_ref().map_or(0, |shared| shared.version.load(Ordering::Acquire))
    }

    /// Waits until the policy is no longer the one with this version. Cancel safe.
    pub(crate) async fn changed(&self, version: u64) {
        let Some(shared) = &self.shared else { return std::future::pending().await };
        // Created before the version is read, so that a replacement in between is not missed.
        let replaced = shared.replaced.notified();
        if self.version() == version {
            replaced.await;
        }
    }

    /// Returns whether `client` may see a channel, which requires read or write permission.
    #[must_use]
    pub fn may_see(&self, client: &str, kind: Kind, channel: &str) -> bool {
        [Action::Read, Action::Write].into_iter().any(|action| self.allows(client, kind, channel, action))
    }

    /// Returns whether `client` may perform `action` on a channel.
    #[must_use]
    pub fn allows(&self, client: &str, kind: Kind, channel: &str, action: Action) -> bool {
        let Some(policy) = self.policy() else { return true };
        let channels = policy.channels.matches(channel.as_bytes());

        self.has_record(&policy, client, |record| {
            channels.matched(record) && policy.grants[record].covers(kind, action)
        })
    }

    /// Returns whether `client` may perform `action` on at least one channel of a kind.
    pub(crate) fn allows_any(&self, client: &str, kind: Kind, action: Action) -> bool {
        let Some(policy) = self.policy() else { return true };

        self.has_record(&policy, client, |record| policy.grants[record].covers(kind, action))
    }

    /// Returns whether a record that spells out the name of the channel lets `client` perform `action` on it. A
    /// wildcard such as `.*` does not count, and neither does the absence of a policy.
    #[must_use]
    pub fn allows_by_name(&self, client: &str, kind: Kind, channel: &str, action: Action) -> bool {
        let Some(policy) = self.policy() else { return false };
        let channels = policy.channels.matches(channel.as_bytes());
        let names_channel = |record: usize| {
            let mut alternatives = policy.channels.patterns()[record].split('|');
            alternatives.any(|name| name.trim_matches(['^', '$', '(', ')', '?', ':']) == channel)
        };

        self.has_record(&policy, client, |record| {
            channels.matched(record) && policy.grants[record].covers(kind, action) && names_channel(record)
        })
    }

    /// Returns whether `accepts` accepts the index of a record that names `client` or one of the caller's groups.
    fn has_record(&self, policy: &Arc<Policy>, client: &str, accepts: impl Fn(usize) -> bool) -> bool {
        policy.clients.records_of(client).any(&accepts)
            || self.groups.as_ref().is_some_and(|groups| groups.records_in(policy).iter().copied().any(&accepts))
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_limited() { "Access(limited)" } else { "Access(everything)" })
    }
}

/// A parsed and compiled policy.
#[derive(Debug)]
pub struct Policy {
    clients: Principals,
    groups: Principals,
    /// The channel expressions of the records, in the order of `grants`.
    channels: RegexSet,
    grants: Vec<Grant>,
    warnings: Vec<String>,
}

/// To whom a record applies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PrincipalKind {
    Client,
    Group,
}

/// The expressions of the records that name clients, or of those that name groups.
#[derive(Debug, Default)]
struct Principals {
    expressions: RegexSet,
    /// The index of each expression's record.
    records: Vec<usize>,
}

impl Principals {
    fn new(all: &[Record], kind: PrincipalKind) -> Result<Self, PolicyError> {
        let records: Vec<usize> = (0..all.len()).filter(|index| all[*index].principal_kind == kind).collect();
        let expressions = compile(records.iter().map(|index| &all[*index].principal))?;
        Ok(Self { expressions, records })
    }

    fn records_of(&self, name: &str) -> impl Iterator<Item = usize> {
        self.expressions.matches(name.as_bytes()).into_iter().map(|expression| self.records[expression])
    }
}

fn compile<'a>(expressions: impl Iterator<Item = &'a String>) -> Result<RegexSet, PolicyError> {
    let set = RegexSetBuilder::new(expressions).unicode(false).size_limit(MAX_COMPILED_BYTES).build();
    set.map_err(|error| PolicyError::TooLarge(error.to_string()))
}

/// What one record allows.
#[derive(Clone, Copy, Debug, Default)]
struct Grant {
    kinds: [bool; Kind::ALL.len()],
    read: bool,
    write: bool,
}

/// Why a policy is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The text is not valid JSON.
    #[error("the policy is not JSON: {0}")]
    Json(String),
    /// The JSON value is not an array.
    #[error("the policy is not a list of records")]
    NotAList,
    /// The policy has no records, so it would deny everything.
    #[error("empty access control list")]
    Empty,
    /// A record is malformed.
    #[error("record {number} of the policy: {reason}")]
    Record {
        /// The number of the record, starting at 1.
        number: usize,
        /// What is wrong.
        reason: String,
    },
    /// The expressions are too many or too large.
    #[error("the policy is too large: {0}")]
    TooLarge(String),
}

/// How the expressions of a policy match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Matching {
    /// Whole names.
    #[default]
    Whole,
    /// Any substring of a name, as in KubeMQ 2.4: `foo.bar` also allows `xfoo.bar9`.
    Substring,
}

impl Policy {
    /// Parses a policy, which is a JSON array of records.
    ///
    /// # Errors
    ///
    /// A [`PolicyError`] that names the invalid record and the reason.
    pub fn parse(text: &str, matching: Matching) -> Result<Self, PolicyError> {
        let list: Value = serde_json::from_str(text).map_err(|error| PolicyError::Json(error.to_string()))?;
        let Value::Array(list) = list else { return Err(PolicyError::NotAList) };
        if list.is_empty() {
            return Err(PolicyError::Empty);
        }
        let mut warnings = Vec::new();
        let mut records = Vec::with_capacity(list.len());
        for (n, record) in list.into_iter().enumerate() {
            let number = n + 1;
            let record = Record::parse(record, matching).map_err(|reason| PolicyError::Record { number, reason })?;
            warnings.extend(record.warnings.iter().map(|text| format!("record {number} of the policy {text}")));
            records.push(record);
        }
        for (number, warning) in mistakes::repeated_fields(text) {
            warnings.push(format!("record {number} of the policy {warning}"));
        }

        Ok(Self {
            clients: Principals::new(&records, PrincipalKind::Client)?,
            groups: Principals::new(&records, PrincipalKind::Group)?,
            channels: compile(records.iter().map(|record| &record.channel))?,
            grants: records.iter().map(|record| record.grant).collect(),
            warnings,
        })
    }

    /// Returns a policy that denies everything.
    #[must_use]
    pub fn deny_all() -> Self {
        Self {
            clients: Principals::default(),
            groups: Principals::default(),
            channels: RegexSet::empty(),
            grants: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Returns warnings about likely mistakes in the policy.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the number of records.
    #[must_use]
    pub fn records(&self) -> usize {
        self.grants.len()
    }

    /// Returns the index of each record that names one of the groups, with such a group.
    fn records_of_groups<'a>(&self, groups: &'a [String]) -> BTreeMap<usize, &'a String> {
        if self.groups.records.is_empty() {
            return BTreeMap::new();
        }

        groups.iter().flat_map(|group| self.groups.records_of(group).map(move |record| (record, group))).collect()
    }
}

impl Grant {
    fn covers(&self, kind: Kind, action: Action) -> bool {
        let is_covered = Kind::ALL.iter().zip(self.kinds).any(|(covered, is_covered)| is_covered && *covered == kind);
        is_covered
            && match action {
                Action::Read => self.read,
                Action::Write => self.write,
            }
    }
}

struct Record {
    principal_kind: PrincipalKind,
    principal: String,
    channel: String,
    grant: Grant,
    warnings: Vec<String>,
}

impl Record {
    fn parse(record: Value, matching: Matching) -> Result<Self, String> {
        let Value::Object(fields) = record else { return Err("is not a JSON object".to_owned()) };
        // Field names are case-insensitive.
        let mut fields: Map<String, Value> =
            fields.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
        let mistake = |name: &str| mistakes::of_expression(name, fields.get(&name.to_ascii_lowercase())?.as_str()?);
        let mut warnings: Vec<String> = ["ClientID", "Group", "Channel"].into_iter().filter_map(mistake).collect();

        let (principal_kind, principal) = take_principal(&mut fields, matching)?;
        let channel = expression(fields.remove("channel"), "Channel", matching)?;
        let mut flag = |name: &str| match fields.remove(name) {
            None | Some(Value::Null) => Ok(false),
            Some(Value::Bool(flag)) => Ok(flag),
            Some(_) => Err(format!("{name} must be true or false")),
        };
        let mut grant = Grant { read: flag("read")?, write: flag("write")?, ..Grant::default() };
        for (name, kind) in PATTERNS {
            let is_covered = flag(name)?;
            for (covered, slot) in Kind::ALL.iter().zip(&mut grant.kinds) {
                *slot |= is_covered && *covered == kind;
            }
        }
        warnings.extend(fields.keys().map(|name| format!("has an unknown field {name:?}, which is ignored")));
        if !(grant.read || grant.write) {
            warnings
                .push("allows neither Read nor Write, so it has no effect (a record cannot deny access)".to_owned());
        }
        if !grant.kinds.contains(&true) {
            warnings.push(
                "covers none of Events, EventsStore, Commands, Queries and Queues, so it has no effect".to_owned(),
            );
        }
        Ok(Self { principal_kind, principal, channel, grant, warnings })
    }
}

/// Removes the field that says to whom a record applies, and returns its expression.
fn take_principal(fields: &mut Map<String, Value>, matching: Matching) -> Result<(PrincipalKind, String), String> {
    let mut take = |name: &str| fields.remove(name).filter(|value| !value.is_null() && value.as_str() != Some(""));
    let client = take("clientid");
    let group = take("group");

    if group.is_none() {
        return Ok((PrincipalKind::Client, expression(client, "ClientID", matching)?));
    }
    // Versions up to 0.5.0 ignore the group of such a record, and so would grant more.
    if client.is_some() {
        return Err("has both ClientID and Group: remove one, or write two records".to_owned());
    }

    Ok((PrincipalKind::Group, expression(group, "Group", Matching::Whole)?))
}

/// Validates the regular expression in `field`, and returns it in the form to compile.
fn expression(field: Option<Value>, name: &str, matching: Matching) -> Result<String, String> {
    let text = match field {
        Some(Value::String(text)) if !text.is_empty() => text,
        None | Some(Value::Null | Value::String(_)) => {
            return Err(format!("invalid {name} regular expression cannot be empty"));
        }
        Some(_) => return Err(format!("{name} must be a string")),
    };
    // Compile it alone first, so that the added anchors and parentheses cannot make an invalid expression valid.
    RegexBuilder::new(&text)
        .unicode(false)
        .size_limit(MAX_COMPILED_BYTES)
        .build()
        .map_err(|error| format!("{name}: {error}"))?;
    Ok(match matching {
        Matching::Whole => format!("^(?:{text})$"),
        Matching::Substring => text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: &str = r#"[
        {"ClientID": "client-1", "Channel": "foo.bar.1", "Events": true, "Write": true},
        {"clientid": "orders-\\d+", "channel": "orders\\..*", "Queues": true, "EventsStore": true, "Read": true},
        {"clientid": "audit", "channel": ".*", "queues": true, "read": true, "write": true}
    ]"#;

    #[test]
    fn s67_only_what_a_record_allows_is_permitted() {
        let access = Access::with_policy(Policy::parse(POLICY, Matching::Whole).unwrap());
        let rows = [
            ("client-1", Kind::Events, "foo.bar.1", Action::Write, true),
            ("client-1", Kind::Events, "foo.bar.1", Action::Read, false),
            ("client-2", Kind::Events, "foo.bar.1", Action::Write, false),
            ("client-1", Kind::EventsStore, "foo.bar.1", Action::Write, false),
            ("orders-17", Kind::Queue, "orders.new", Action::Read, true),
            ("orders-17", Kind::Queue, "orders.new", Action::Write, false),
            ("orders-17", Kind::EventsStore, "orders.new", Action::Read, true),
            ("orders-17", Kind::Queries, "orders.new", Action::Read, false),
            ("orders-x", Kind::Queue, "orders.new", Action::Read, false),
            ("orders-17", Kind::Queue, "orders", Action::Read, false),
            ("audit", Kind::Queue, "Zahlungen.für.später", Action::Write, true),
            ("audit", Kind::Events, "a", Action::Write, false),
        ];
        for (client, kind, channel, action, expected) in rows {
            assert_eq!(access.allows(client, kind, channel, action), expected, "{client} {channel} {action:?}");
        }
        assert!(Access::default().allows("anybody", Kind::Queue, "anything", Action::Write));
    }

    #[test]
    fn s68_expressions_match_whole_names() {
        let text = r#"[{"ClientID": "a", "Channel": "foo.bar|x", "Queues": true, "Read": true}]"#;
        let reads = |matching, channel| {
            let access = Access::with_policy(Policy::parse(text, matching).unwrap());
            access.allows("a", Kind::Queue, channel, Action::Read)
        };
        assert!(reads(Matching::Whole, "foo.bar") && reads(Matching::Whole, "x"));
        assert!(!reads(Matching::Whole, "xfoo.bar9") && !reads(Matching::Whole, "foo.bar\n"));
        assert!(reads(Matching::Substring, "xfoo.bar9"));
    }

    #[test]
    fn wildcard_does_not_name_a_channel() {
        let rows = [("cluster", true), ("^cluster$", true), ("a|cluster", true), (".*", false), ("clus.*", false)];
        for (channel, expected) in rows {
            let text = format!(r#"[{{"ClientID": "a", "Channel": "{channel}", "Commands": true, "Write": true}}]"#);
            let access = Access::with_policy(Policy::parse(&text, Matching::Whole).unwrap());
            assert_eq!(access.allows_by_name("a", Kind::Commands, "cluster", Action::Write), expected, "{channel}");
            assert!(!access.allows_by_name("b", Kind::Commands, "cluster", Action::Write));
        }
        assert!(!Access::default().allows_by_name("a", Kind::Commands, "cluster", Action::Write));
    }

    #[test]
    fn s70_duplicate_records_are_allowed() {
        let record = r#"{"ClientID": "a", "Channel": "b", "Queues": true, "Read": true}"#;
        let policy = Policy::parse(&format!("[{record},{record}]"), Matching::Whole).unwrap();
        assert_eq!((policy.records(), policy.warnings().len()), (2, 0));
    }

    #[test]
    fn an_invalid_policy_is_rejected_with_the_record_number() {
        let rows = [
            ("", "the policy is not JSON: "),
            ("{}", "the policy is not a list of records"),
            ("[]", "empty access control list"),
            (r#"[{"Channel": "a"}]"#, "record 1 of the policy: invalid ClientID regular expression cannot be empty"),
            (r#"[{"ClientID": "a", "Channel": ""}]"#, "record 1 of the policy: invalid Channel regular expression"),
            (r#"[{"ClientID": "a", "Channel": 5}]"#, "record 1 of the policy: Channel must be a string"),
            (r#"[{"ClientID": "a)(b", "Channel": "a"}]"#, "record 1 of the policy: ClientID: regex parse error"),
            (
                r#"[{"ClientID": "(a{1000}){1000}", "Channel": "a"}]"#,
                "record 1 of the policy: ClientID: Compiled regex exceeds",
            ),
            (
                r#"[{"ClientID": "a", "Channel": "a", "Read": "yes"}]"#,
                "record 1 of the policy: read must be true or false",
            ),
            ("[5]", "record 1 of the policy: is not a JSON object"),
        ];
        for (text, expected) in rows {
            let message = Policy::parse(text, Matching::Whole).unwrap_err().to_string();
            assert!(message.starts_with(expected), "{text}: {message}");
        }
    }

    #[test]
    fn records_without_an_effect_cause_warnings() {
        let text = r#"[{"ClientID": "a", "Channel": "b", "Chanel": "c", "Queues": true},
                       {"ClientID": "a", "Channel": "b", "Read": true}]"#;
        let policy = Policy::parse(text, Matching::Whole).unwrap();
        let warnings = policy.warnings().join("\n");
        for part in [
            "record 1 of the policy has an unknown field \"chanel\"",
            "allows neither",
            "record 2 of the policy covers none",
        ] {
            assert!(warnings.contains(part), "{part}: {warnings}");
        }
    }

    #[test]
    fn a_new_policy_replaces_the_old_one() {
        let record =
            |client: &str| format!(r#"[{{"ClientID": "{client}", "Channel": "q", "Queues": true, "Read": true}}]"#);
        let access = Access::with_policy(Policy::parse(&record("a"), Matching::Whole).unwrap());
        let shared = access.clone();
        access.replace(Policy::parse(&record("b"), Matching::Whole).unwrap());
        let reads = |client| shared.allows(client, Kind::Queue, "q", Action::Read);
        assert_eq!((reads("a"), reads("b")), (false, true));
    }
}
