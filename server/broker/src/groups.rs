//! The replicated part of Kafka's consumer groups. The core reads only their topics, and whether they have members.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::limits::{
    MAX_GROUP_MEMBERS, MAX_GROUP_RECORD_BYTES, MAX_GROUP_STATE_BYTES, MAX_STORED_GROUPS, MAX_STORED_MEMBER_BYTES,
};

/// One generation of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// What the coordinator stores about the group as a whole.
    pub header: Bytes,
    /// The topics that the members subscribe to, sorted.
    pub topics: Vec<String>,
    /// What the coordinator stores about each member.
    pub members: Vec<Bytes>,
}

impl Group {
    /// Returns whether the group has members that subscribe to a topic.
    #[must_use]
    pub fn consumes(&self, topic: &str) -> bool {
        !self.members.is_empty() && self.topics.binary_search_by(|other| other.as_str().cmp(topic)).is_ok()
    }

    fn bytes(&self) -> usize {
        let topics: usize = self.topics.iter().map(String::len).sum();
        self.header.len() + topics + self.members.iter().map(Bytes::len).sum::<usize>()
    }
}

/// All groups. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Groups {
    /// The only coordinator whose writes are accepted.
    pub(crate) epoch: u64,
    all: Arc<BTreeMap<Arc<str>, Arc<Group>>>,
    bytes: usize,
}

impl Groups {
    /// Returns the epoch of the current coordinator; 0 if there never was one.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the group with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<Group>> {
        self.all.get(name)
    }

    /// Returns the number of groups, including the empty ones.
    #[must_use]
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Returns all groups by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Group)> {
        self.all.iter().map(|(name, group)| (&**name, &**group))
    }

    /// Returns the first group whose name sorts after `name`.
    pub(crate) fn after(&self, name: &str) -> Option<(Arc<str>, Arc<Group>)> {
        let (name, group) = self.all.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).next()?;
        Some((Arc::clone(name), Arc::clone(group)))
    }

    /// Adds or replaces a group. Returns `None` and changes nothing if that would exceed a limit.
    pub(crate) fn set(&mut self, name: &str, group: Group) -> Option<()> {
        let replaced = self.get(name).map(|group| group.bytes());
        let bytes = self.bytes - replaced.unwrap_or(0) + group.bytes();
        let fits = bytes <= MAX_GROUP_STATE_BYTES
            && (replaced.is_some() || self.all.len() < MAX_STORED_GROUPS)
            && group.members.len() <= MAX_GROUP_MEMBERS
            && group.header.len() <= MAX_GROUP_RECORD_BYTES
            && group.members.iter().all(|member| member.len() <= MAX_STORED_MEMBER_BYTES);
        if !fits {
            return None;
        }
        // Copy the bytes, because a slice would keep its whole log entry or snapshot chunk in memory.
        let header = Bytes::copy_from_slice(&group.header);
        let members = group.members.iter().map(|member| Bytes::copy_from_slice(member)).collect();
        Arc::make_mut(&mut self.all).insert(name.into(), Arc::new(Group { header, topics: group.topics, members }));
        self.bytes = bytes;
        Some(())
    }

    pub(crate) fn remove(&mut self, name: &str) {
        if let Some(group) = Arc::make_mut(&mut self.all).remove(name) {
            self.bytes -= group.bytes();
        }
    }
}
