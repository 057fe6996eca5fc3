//! The schedules that this node knows: those of its configuration file, and those in the catalog.
//!
//! The leader's file counts. Each member publishes the names and checksums of its own, so that differences are reported
//! and a leader with an outdated file does not remove the progress of a schedule that it lacks.

use std::collections::BTreeMap;

use kubemq_broker::Documents;
use kubemq_node::catalog::Catalog;
use kubemq_runtime::sync::watch;
use parking_lot::Mutex;

use super::documents::DEFINITIONS;
use super::{Schedule, Schedules};

/// The kind of member document that holds the [`Checksums`] of a file.
const MEMBER_DOCUMENT: &str = "schedules";

/// The checksum of each schedule of a file, by name.
pub(super) type Checksums = BTreeMap<String, u32>;

/// See the module documentation.
pub(super) struct Registry {
    file: watch::Sender<Vec<Schedule>>,
    /// The definitions in the catalog as last parsed, with their revisions. `None` if this version cannot read one.
    stored: Mutex<BTreeMap<String, (u64, Option<Schedule>)>>,
}

/// The definition of a schedule that is in force on this node.
pub(super) struct Defined {
    pub(super) schedule: Schedule,
    /// The revision of its document, or `None` if it is from the file.
    pub(super) revision: Option<u64>,
}

impl Registry {
    pub(super) fn new(file: Vec<Schedule>) -> Self {
        Self { file: watch::channel(file).0, stored: Mutex::default() }
    }

    pub(super) fn watch_file(&self) -> watch::Receiver<Vec<Schedule>> {
        self.file.subscribe()
    }

    /// Returns all schedules by name. One in the file shadows one in the catalog.
    pub(super) fn all(&self, documents: &Documents) -> BTreeMap<String, Defined> {
        let mut all = BTreeMap::new();
        let mut stored = self.stored.lock();
        let mut known = std::mem::take(&mut *stored);
        for (name, document) in documents.list(DEFINITIONS) {
            let unchanged = known.remove(name).filter(|(revision, _)| *revision == document.revision);
            let (revision, schedule) = unchanged.unwrap_or_else(|| (document.revision, parse(name, &document.value)));
            all.extend(
                schedule.clone().map(|schedule| (name.to_owned(), Defined { schedule, revision: Some(revision) })),
            );
            stored.insert(name.to_owned(), (revision, schedule));
        }
        for schedule in self.file.borrow().iter() {
            all.insert(schedule.name().to_owned(), Defined { schedule: schedule.clone(), revision: None });
        }
        all
    }

    fn checksums(&self) -> Checksums {
        self.file.borrow().iter().map(|schedule| (schedule.name().to_owned(), schedule.checksum())).collect()
    }
}

fn parse(name: &str, json: &[u8]) -> Option<Schedule> {
    let schedule = serde_json::from_slice(json).ok().and_then(|spec| Schedule::new(name, spec).ok());
    if schedule.is_none() {
        tracing::warn!(schedule = name, "ignoring a stored schedule that this version cannot read; upgrade this node");
    }
    schedule
}

impl Schedules {
    /// Replaces the schedules of the configuration file, which have passed
    /// [`check_file_schedules`](super::check_file_schedules).
    pub fn set_file_schedules(&self, schedules: Vec<Schedule>) {
        self.registry.file.send(schedules);
    }

    /// Returns the ids of the members whose files have other schedules than this node's.
    #[must_use]
    pub fn members_with_other_schedules(&self) -> Vec<u64> {
        let own = self.registry.checksums();
        self.files().into_iter().filter(|(_, file)| *file != own).map(|(member, _)| member).collect()
    }

    /// Returns what each member's file has, including this node's, by node id.
    pub(super) fn files(&self) -> BTreeMap<u64, Checksums> {
        let mut files = Catalog::new(self.gateway.replica()).of_members(MEMBER_DOCUMENT);
        files.insert(self.gateway.replica().node(), self.registry.checksums());
        files
    }

    /// Returns whether any member's file has a schedule of this name.
    #[must_use]
    pub fn is_in_a_file(&self, name: &str) -> bool {
        self.files().values().any(|file| file.contains_key(name))
    }

    /// Keeps the checksums of this node's file published, until the node stops.
    pub(crate) async fn publish_file(self) {
        let catalog = Catalog::new(self.gateway.replica());
        let mut file = self.registry.watch_file();
        loop {
            drop(file.borrow_and_update());
            let checksums = self.registry.checksums();
            tokio::select! {
                biased;
                changed = file.changed() => if changed.is_err() { return },
                () = catalog.keep_published(MEMBER_DOCUMENT, &checksums) => {}
            }
        }
    }
}
