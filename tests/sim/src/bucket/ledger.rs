//! The history of a bucket, and the rules for changing it:
//!
//! - The state names an object only after it was read back intact.
//! - No object is overwritten, and no name is used twice.
//! - Only the owner writes and deletes. It deletes only retired objects and expired backups.
//! - The backups from before an adoption or the start of a clone stay until an operator deletes them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kubemq_broker::{OBJECT_FOLDER, ObjectId, State};
use kubemq_maintenance::ownership::MARKER;

use super::objects::{Objects, folder_of};

/// The largest `backup.keep` of the nodes.
pub(crate) const KEPT_BACKUPS: usize = 3;
const MANIFEST_FOLDER: &str = "backups";
const PIECE_FOLDER: &str = "backups/pieces";

/// Counters for the report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stats {
    pub(crate) faults: u64,
    pub(crate) uploads: u64,
    pub(crate) offloaded: u64,
    pub(crate) deleted: u64,
    pub(crate) restored_backups: u64,
}

struct Upload {
    content: Bytes,
    /// Up to here, reads have returned that content.
    read_back: usize,
}

/// What a bucket holds, and what its owner's state says about that.
#[derive(Default)]
pub(crate) struct Ledger {
    objects: Objects,
    uploads: BTreeMap<String, Upload>,
    /// The nodes that may only read.
    pub(crate) readers: BTreeSet<usize>,
    /// The newest entry that any of the owner's nodes has applied.
    entry: u64,
    /// The objects of the packs as of that entry.
    named: BTreeSet<ObjectId>,
    /// The uploads and the retired objects as of that entry.
    unused: BTreeSet<ObjectId>,
    ever_retired: BTreeSet<ObjectId>,
    /// The manifests that must stay, and those that an operator has deleted.
    guarded: BTreeSet<String>,
    released: BTreeSet<String>,
    /// The owner's `backup.keep`, if it is not [`KEPT_BACKUPS`].
    pub(crate) keep: Option<usize>,
    pub(crate) stats: Stats,
}

impl Ledger {
    pub(crate) fn objects(&self) -> &Objects {
        &self.objects
    }

    /// Follows another cluster's state from now on.
    pub(crate) fn change_owner(&mut self) {
        self.entry = 0;
    }

    /// From now on, only an operator may delete the present backups.
    pub(crate) fn guard_backups(&mut self) {
        self.guarded.extend(self.objects.0.keys().filter(|name| folder_of(name) == MANIFEST_FOLDER).cloned());
    }

    /// Records that an operator deletes a backup.
    pub(crate) fn release_backup(&mut self, manifest: String) {
        self.released.insert(manifest);
    }

    /// Removes the retired objects, whatever the backups need.
    pub(crate) fn drop_retired_objects(&mut self) {
        for id in self.ever_retired.difference(&self.named) {
            self.objects.0.remove(&id.name());
        }
    }

    /// Checks the state of one of the owner's nodes, unless a newer one is known.
    pub(crate) fn observe(&mut self, state: &State) -> Result<(), String> {
        if state.entry() <= self.entry {
            return Ok(());
        }

        self.entry = state.entry();
        self.unused = state.packs().unused_objects().ids().collect();
        self.ever_retired.extend(state.packs().unused_objects().retired().iter().map(|retired| retired.id));
        self.set_named(state.packs().objects().map(|object| object.id).collect())
    }

    fn set_named(&mut self, named: BTreeSet<ObjectId>) -> Result<(), String> {
        for id in named.difference(&self.named) {
            let name = id.name();
            let upload = self.uploads.get(&name).ok_or_else(|| format!("{name} was never uploaded"))?;
            if upload.read_back < upload.content.len() || self.objects.0.get(&name) != Some(&upload.content) {
                return Err(format!("{name} has replaced local blocks, but was not read back intact"));
            }
            self.stats.offloaded += 1;
        }

        self.named = named;
        Ok(())
    }

    /// Checks that the state knows every object, so that none stays for ever.
    pub(crate) fn check_no_orphans(&self) -> Result<(), String> {
        let mut ids = self.objects.0.keys().filter_map(|name| ObjectId::from_name(name));

        match ids.find(|id| !self.named.contains(id) && !self.unused.contains(id)) {
            Some(id) => Err(format!("{id} is in the bucket, but the state does not know it")),
            None => Ok(()),
        }
    }

    pub(super) fn check_writer(&self, node: usize, name: &str) -> Result<(), String> {
        if self.readers.contains(&node) {
            return Err(format!("node {node} changes {name}, although it does not own the bucket"));
        }
        Ok(())
    }

    pub(super) fn begin_put(&mut self, node: usize, name: &str, content: &Bytes) -> Result<(), String> {
        self.check_writer(node, name)?;
        if name == MARKER {
            return Ok(());
        }

        let holds_events = folder_of(name) == OBJECT_FOLDER;
        self.stats.uploads += u64::from(holds_events);

        // The next leader may repeat the write that completes a backup.
        match self.uploads.insert(name.to_owned(), Upload { content: content.clone(), read_back: 0 }) {
            Some(earlier) if holds_events || earlier.content != *content => {
                Err(format!("node {node} uses the name {name} again"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn record_read(&mut self, name: &str, offset: u64, content: &Bytes) {
        let Some(upload) = self.uploads.get_mut(name) else { return };
        let range = offset as usize..offset as usize + content.len();

        if range.contains(&upload.read_back) && upload.content.get(range.clone()) == Some(&content[..]) {
            upload.read_back = range.end;
        }
    }

    /// Stores an object, or deletes it if there is no content.
    pub(super) fn change(&mut self, name: &str, content: Option<Bytes>) -> Result<(), String> {
        if let Some(content) = content {
            self.objects.0.insert(name.to_owned(), content);
            return Ok(());
        }
        if self.objects.0.remove(name).is_none() {
            return Ok(());
        }

        self.stats.deleted += u64::from(folder_of(name) == OBJECT_FOLDER);
        if self.is_unneeded(name) {
            Ok(())
        } else {
            Err(format!("{name} was deleted, but is neither retired nor expired"))
        }
    }

    fn is_unneeded(&self, name: &str) -> bool {
        if let Some(id) = ObjectId::from_name(name) {
            return self.ever_retired.contains(&id) && !self.named.contains(&id);
        }
        if let Some((backup, _)) = name.strip_prefix(PIECE_FOLDER).and_then(|piece| piece.rsplit_once('-')) {
            return !self.objects.contains(&format!("{MANIFEST_FOLDER}{backup}.json"));
        }

        let keep = self.keep.unwrap_or(KEPT_BACKUPS);
        let has_expired = !self.guarded.contains(name) && self.objects.page(MANIFEST_FOLDER, name, keep).len() == keep;
        folder_of(name) == MANIFEST_FOLDER && (has_expired || self.released.contains(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(ledger: &mut Ledger, name: &str) -> Result<(), String> {
        ledger.begin_put(1, name, &Bytes::from("blocks"))?;
        ledger.change(name, Some(Bytes::from("blocks")))
    }

    #[test]
    fn an_object_is_written_once_read_back_whole_and_deleted_only_when_retired() {
        let mut ledger = Ledger::default();
        let id = ObjectId::default();
        store(&mut ledger, &id.name()).unwrap();
        assert!(ledger.check_no_orphans().is_err());

        ledger.record_read(&id.name(), 0, &Bytes::from("blo"));
        ledger.record_read(&id.name(), 3, &Bytes::from("bs!"));
        assert!(ledger.set_named([id].into()).is_err());
        ledger.record_read(&id.name(), 3, &Bytes::from("cks"));
        ledger.set_named([id].into()).unwrap();

        assert!(ledger.change(&id.name(), None).unwrap_err().contains("neither retired"));
        assert!(store(&mut ledger, &id.name()).unwrap_err().contains("again"));
    }

    #[test]
    fn only_expired_backups_may_be_deleted() {
        let mut ledger = Ledger::default();
        for number in 0..=KEPT_BACKUPS {
            store(&mut ledger, &format!("backups/pieces/{number}-0")).unwrap();
            store(&mut ledger, &format!("backups/{number}.json")).unwrap();
        }

        ledger.change("backups/0.json", None).unwrap();
        ledger.change("backups/pieces/0-0", None).unwrap();
        assert!(ledger.change("backups/pieces/1-0", None).is_err());
        assert!(ledger.change("backups/1.json", None).is_err());
    }
}
