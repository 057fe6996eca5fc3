//! The names by which logs call the members. Operators know no node ids.

use std::collections::BTreeMap;

use super::Links;

/// What `membership` knows about names.
#[derive(Default)]
pub(super) struct Names {
    /// The addresses of the configured nodes, by name.
    configured: BTreeMap<String, String>,
    /// The names that the members have published.
    published: BTreeMap<u64, String>,
}

impl Links {
    /// Sets the addresses of the configured nodes, by name.
    pub fn set_configured_names(&self, addresses: BTreeMap<String, String>) {
        self.0.names.lock().configured = addresses;
    }

    /// Sets the names that the members have published, by id.
    pub fn set_published_names(&self, names: BTreeMap<u64, String>) {
        self.0.names.lock().published = names;
    }

    /// Returns a member's name, or else its address, or else its id.
    pub fn name_of(&self, member: u64) -> String {
        let status = self.0.raft.status();
        let address = status.member(member).map(|member| &member.address);

        let names = self.0.names.lock();
        let configured = names.configured.iter().find(|(_, listed)| Some(*listed) == address).map(|(name, _)| name);
        let mut known = [names.published.get(&member), configured, address].into_iter().flatten();
        known.find(|name| !name.is_empty()).cloned().unwrap_or_else(|| member.to_string())
    }
}
