//! Rights, and the grants that give them to a user.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use kubemq_broker::{Kind, wildcard};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::pattern_list::PatternList;
use crate::rules::{PatternError, check_channel_pattern};

/// A kind of access to a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Receiving, peeking or subscribing.
    Read,
    /// Adding messages, which may create the channel.
    Send,
    /// Sending, and also purging, pausing, configuring or deleting the channel.
    Write,
}

impl Action {
    /// Every action.
    pub const ALL: [Self; 3] = [Self::Read, Self::Send, Self::Write];

    /// Returns its name in a grant.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Send => "send",
            Self::Write => "write",
        }
    }

    /// Returns the action with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|action| action.name() == name)
    }

    /// Returns whether the right to this action also allows `other`.
    pub(super) fn includes(self, other: Self) -> bool {
        self == other || (self == Self::Write && other == Self::Send)
    }
}

/// Rights on the channels of one kind that match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The kind of the channels.
    #[serde(serialize_with = "serialize_kind", deserialize_with = "deserialize_kind")]
    pub kind: Kind,
    /// A channel name, in which `*` stands for one segment and a final `>` for all remaining ones.
    pub pattern: String,
    /// What it allows.
    pub rights: BTreeSet<Action>,
}

/// Why a grant is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// No kind of channel has this name.
    #[error("unknown kind `{0}`: use one of {kinds}", kinds = kind_names())]
    UnknownKind(String),
    /// The pattern is invalid.
    #[error(transparent)]
    Pattern(#[from] PatternError),
    /// The list of rights is empty.
    #[error("a grant needs at least one right: read, send or write")]
    NoRights,
    /// No right has this name.
    #[error("unknown right `{0}`: use read, send or write")]
    UnknownRight(String),
}

impl Grant {
    /// Validates a grant as an operator wrote it.
    ///
    /// # Errors
    ///
    /// What is wrong with the kind, the pattern or the rights.
    pub fn parse(kind: &str, pattern: &str, rights: &[String]) -> Result<Self, GrantError> {
        let kind = parse_kind(kind)?;
        check_channel_pattern(pattern)?;
        if rights.is_empty() {
            return Err(GrantError::NoRights);
        }

        let parse_right = |name: &String| Action::from_name(name).ok_or_else(|| GrantError::UnknownRight(name.clone()));
        let rights = rights.iter().map(parse_right).collect::<Result<_, _>>()?;

        Ok(Self { kind, pattern: pattern.to_owned(), rights })
    }
}

fn parse_kind(name: &str) -> Result<Kind, GrantError> {
    let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name);
    kind.ok_or_else(|| GrantError::UnknownKind(name.to_owned()))
}

fn kind_names() -> String {
    Kind::ALL.map(Kind::name).join(", ")
}

fn serialize_kind<S: Serializer>(kind: &Kind, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(kind.name())
}

fn deserialize_kind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Kind, D::Error> {
    parse_kind(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// The grants of one user or group, by pattern. Clones share them.
#[derive(Clone, Debug)]
pub struct Grants(Arc<LazyLock<PatternList<Rights>, ReadGrants>>);

type ReadGrants = Box<dyn FnOnce() -> PatternList<Rights> + Send>;

/// What a grant allows on the channels of its pattern.
#[derive(Debug)]
struct Rights {
    kind: Kind,
    actions: BTreeSet<Action>,
}

impl Rights {
    fn allow(&self, kind: Kind, action: Action) -> bool {
        self.kind == kind && self.actions.iter().any(|right| right.includes(action))
    }
}

impl Grants {
    /// Returns grants that are read when they are first checked, so that a start does not read those of every user.
    pub fn on_demand(read: impl FnOnce() -> Vec<Grant> + Send + 'static) -> Self {
        let entry = |Grant { kind, pattern, rights }| (pattern, Rights { kind, actions: rights });
        let list: ReadGrants = Box::new(move || read().into_iter().map(entry).collect::<Vec<_>>().into());

        Self(Arc::new(LazyLock::new(list)))
    }
}

/// What decides about the access of a user.
#[derive(Clone, Debug, Default)]
pub struct UserRights {
    /// The groups, to which the policy may give further rights.
    pub groups: Arc<[String]>,
    /// The user's own grants, and those of each of its groups.
    pub grants: Vec<Grants>,
}

impl UserRights {
    /// Returns whether a grant allows `action` on a channel, or on all channels of a subscription with wildcards.
    pub(super) fn allows(&self, kind: Kind, channel: &str, action: Action) -> bool {
        self.matching_patterns(kind, channel, action).any(|pattern| wildcard::covers(pattern, channel))
    }

    /// Returns whether a grant that spells out the name of a channel allows `action` on it.
    pub(super) fn allows_by_name(&self, kind: Kind, channel: &str, action: Action) -> bool {
        self.matching_patterns(kind, channel, action).any(|pattern| pattern == channel)
    }

    fn matching_patterns(&self, kind: Kind, channel: &str, action: Action) -> impl Iterator<Item = &str> {
        let matching = self.grants.iter().flat_map(move |grants| grants.0.matching(channel));

        matching.filter(move |(_, rights)| rights.allow(kind, action)).map(|(pattern, _)| pattern.as_str())
    }

    /// Returns the patterns of the grants that allow `action`.
    pub(super) fn patterns(&self, kind: Kind, action: Action) -> impl Iterator<Item = &str> {
        let all = self.grants.iter().flat_map(|grants| grants.0.entries());

        all.filter(move |(_, rights)| rights.allow(kind, action)).map(|(pattern, _)| pattern.as_str())
    }
}
