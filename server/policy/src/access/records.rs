//! A policy defines which channels each client may read and write, for each messaging pattern.
//!
//! A policy is a list of records in KubeMQ 2.4's format. Each record has regular expressions for clients and channels,
//! which must match whole names, the patterns that it covers, and the rights that it gives.
//!
//! In place of clients, a record may name groups from the caller's token.

use std::collections::BTreeMap;

use kubemq_broker::Kind;
use regex::bytes::{RegexBuilder, RegexSet, RegexSetBuilder};
use serde_json::{Map, Value};

use super::grants::Action;
use super::prefixes::PrefixMatcher;
use crate::mistakes;

/// The size limit of a policy's compiled regular expressions.
pub const MAX_COMPILED_BYTES: usize = 10 * 1024 * 1024;

/// The record fields that name messaging patterns, in lowercase.
const PATTERNS: [(&str, Kind); 6] = [
    ("events", Kind::Events),
    ("eventsstore", Kind::EventsStore),
    ("commands", Kind::Commands),
    ("queries", Kind::Queries),
    ("queues", Kind::Queue),
    ("exchanges", Kind::Exchange),
];

/// A parsed and compiled policy.
#[derive(Debug)]
pub struct Policy {
    clients: Principals,
    groups: Principals,
    /// The channel expressions of the records, in the order of `grants`.
    channels: RegexSet,
    /// The same expressions, for [`Scope::Under`].
    prefixes: Vec<PrefixMatcher>,
    grants: Vec<Grant>,
    warnings: Vec<String>,
}

/// Where a right is needed.
#[derive(Clone, Copy)]
pub(super) enum Scope<'a> {
    Channel(&'a str),
    /// On this channel, and not through a wildcard.
    NamedChannel(&'a str),
    /// On any channel with this prefix.
    Under(&'a str),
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
    send: bool,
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

        let prefixes: Result<_, _> = records.iter().map(|record| PrefixMatcher::new(&record.channel)).collect();
        Ok(Self {
            clients: Principals::new(&records, PrincipalKind::Client)?,
            groups: Principals::new(&records, PrincipalKind::Group)?,
            channels: compile(records.iter().map(|record| &record.channel))?,
            prefixes: prefixes.map_err(|error| PolicyError::TooLarge(error.to_string()))?,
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
            prefixes: Vec::new(),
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

    /// Returns whether one of the records of `client`, or one of `group_records`, allows `action` in a scope.
    pub(super) fn allows(
        &self,
        client: &str,
        group_records: &[usize],
        kind: Kind,
        scope: Scope<'_>,
        action: Action,
    ) -> bool {
        let records = self.clients.records_of(client).chain(group_records.iter().copied());
        let mut records = records.filter(|record| self.grants[*record].covers(kind, action));
        let channel = match scope {
            Scope::Channel(channel) | Scope::NamedChannel(channel) => channel,
            Scope::Under("") => return records.next().is_some(),
            Scope::Under(prefix) => return records.any(|record| self.prefixes[record].reaches_under(prefix)),
        };

        let channels = self.channels.matches(channel.as_bytes());
        let needs_name = matches!(scope, Scope::NamedChannel(_));
        records.any(|record| channels.matched(record) && (!needs_name || self.names_channel(record, channel)))
    }

    fn names_channel(&self, record: usize, channel: &str) -> bool {
        let mut alternatives = self.channels.patterns()[record].split('|');
        alternatives.any(|name| name.trim_matches(['^', '$', '(', ')', '?', ':']) == channel)
    }

    /// Returns the index of each record that names one of the groups, with such a group.
    pub(super) fn records_of_groups<'a>(&self, groups: &'a [String]) -> BTreeMap<usize, &'a String> {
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
                Action::Send => self.send || self.write,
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
        let mut grant = Grant { read: flag("read")?, send: flag("send")?, write: flag("write")?, ..Grant::default() };
        for (name, kind) in PATTERNS {
            let is_covered = flag(name)?;
            for (covered, slot) in Kind::ALL.iter().zip(&mut grant.kinds) {
                *slot |= is_covered && *covered == kind;
            }
        }
        warnings.extend(fields.keys().map(|name| format!("has an unknown field {name:?}, which is ignored")));
        if !(grant.read || grant.send || grant.write) {
            warnings.push(
                "allows neither Read nor Write nor Send, so it has no effect (a record cannot deny access)".to_owned(),
            );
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
    // KubeMQ ignores the group of such a record, and so would grant more.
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
    use crate::access::Access;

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
