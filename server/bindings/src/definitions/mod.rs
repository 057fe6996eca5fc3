//! The bindings that this node has: those of its files, and those that were defined through the API.
//!
//! A definition by the API is a catalog document. Each node reads its secrets from its own directory, and tells the
//! others which definitions it can run, so that a binding is assigned only to a node that has what it needs. A file on
//! any member shadows a document of the same name.

mod changes;
pub(crate) mod publish;
pub mod text;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::Documents;
use kubemq_connectors::config::api::{self, ApiBinding, InvalidField, Spec};
use kubemq_connectors::engine::Phase;
use kubemq_connectors::engine::shared_offsets::{self, StoredReader};
use kubemq_connectors::{Binding, Registry, check};
use kubemq_management::definitions::{Definitions, Kind, View};
use kubemq_replica::catalog::Catalog;
use kubemq_replica::{Leadership, Replica};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::{SyncArc, watch};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(super) use self::changes::Changes;
pub use self::publish::open_to_anyone;

/// The prefix of the documents that exist while a binding is paused.
pub(super) const PAUSED: &str = "paused/";
/// The kind of member document that lists the readers of stored events in a node's files.
const READERS_DOCUMENT: &str = "binding-readers";
/// The max number of bindings from the API. Their names must fit into the one document in which a node lists them.
pub const MAX_API_BINDINGS: usize = 500;

/// A document is a [`Document`]. A summary lists the names in a node's files.
pub const BINDINGS: Kind = Kind {
    noun: "binding",
    prefix: "bindings/",
    pauses: Some(PAUSED),
    progress: None,
    feature: None,
    max_stored: MAX_API_BINDINGS,
    advice_at_limit: "define this one in a file",
    read_summary: |names| names.as_array()?.iter().map(|name| Some((name.as_str()?.to_owned(), Value::Null))).collect(),
    audit: |event, document| event.with("spec", &document["spec"]),
};

/// The content of a document.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Document {
    /// The definition, as it was submitted.
    pub spec: Spec,
}

impl Document {
    /// Decodes a document. One of another shape is an empty definition, which shows as invalid.
    #[must_use]
    pub fn decode(stored: &kubemq_broker::Document) -> Self {
        serde_json::from_slice(&stored.value).unwrap_or_default()
    }
}

/// Reads definitions from the API with the program's drivers and this node's secrets.
#[derive(Clone)]
pub(super) struct SpecReader {
    pub(super) registry: &'static Registry,
    pub(super) secrets_directory: Option<PathBuf>,
}

impl SpecReader {
    /// Reads a definition and its secrets. This blocks.
    pub(super) fn read(&self, name: &str, spec: &Spec) -> Result<ApiBinding, Vec<InvalidField>> {
        api::read(name, spec, self.registry, self.secrets_directory.as_deref())
    }
}

/// The bindings as this node has last read them.
#[derive(Default, PartialEq)]
pub(super) struct Loaded {
    pub(super) files: Arc<[Binding]>,
    /// The documents that are not shadowed, by name. `None` until the node has caught up with the log.
    pub(super) api: Option<BTreeMap<String, Definition>>,
}

/// A document as this node reads it.
#[derive(PartialEq)]
pub(super) struct Definition {
    pub(super) revision: u64,
    /// `None` if this program rejects the definition, for example because it was built without the driver.
    pub(super) binding: Option<Binding>,
    /// Why this node cannot run it, and the phase to show.
    pub(super) obstacle: Option<(Phase, String)>,
    has_secrets: bool,
    warnings: Vec<String>,
}

impl Loaded {
    pub(super) fn new(
        files: &[Binding],
        mut api: Option<BTreeMap<String, Definition>>,
        readers: &[StoredReader],
    ) -> Self {
        debug_assert!(
            api.iter().flatten().all(|(_, it)| it.binding.is_some() || it.obstacle.is_some()),
            "a rejected definition has a reason, or no report would show it"
        );

        let mut files = files.to_vec();
        let from_api = api.iter_mut().flatten().filter_map(|(_, definition)| definition.binding.as_mut());
        shared_offsets::link(readers, files.iter_mut().chain(from_api));

        Self { files: files.into(), api }
    }

    pub(super) fn documents(&self) -> impl Iterator<Item = (&String, &Definition)> {
        self.api.iter().flatten()
    }

    /// Returns the bindings from the API that this node can run.
    pub(super) fn runnable_from_api(&self) -> impl Iterator<Item = &Binding> {
        self.documents().filter(|(_, it)| it.obstacle.is_none()).filter_map(|(_, it)| it.binding.as_ref())
    }

    /// Returns all bindings that this node can run.
    pub(super) fn runnable(&self) -> impl Iterator<Item = &Binding> {
        self.files.iter().chain(self.runnable_from_api())
    }

    /// Returns all valid bindings, including those that this node cannot run.
    pub(super) fn all(&self) -> impl Iterator<Item = &Binding> {
        self.files.iter().chain(self.documents().filter_map(|(_, it)| it.binding.as_ref()))
    }

    pub(super) fn find(&self, name: &str) -> Option<&Binding> {
        let from_api = || self.api.as_ref()?.get(name)?.binding.as_ref();
        self.files.iter().find(|binding| &*binding.name == name).or_else(from_api)
    }

    /// Reads the documents and their secrets. This blocks.
    fn load(Inputs { files, revisions, readers }: Inputs, documents: &Documents, reader: &SpecReader) -> Self {
        let from_files: Vec<&Binding> = files.iter().collect();
        let read = |(name, revision): (String, u64)| {
            let Document { spec } = Document::decode(documents.get(&BINDINGS.key(&name))?);
            let definition = match reader.read(&name, &spec) {
                Ok(ApiBinding { binding, missing_secrets, has_secrets, warnings, .. }) => {
                    let conflict = check::route_conflict(&binding, &from_files).map(|text| (Phase::Invalid, text));
                    let missing = (!missing_secrets.is_empty()).then(|| (Phase::Waiting, missing_secrets.join("; ")));
                    Definition {
                        revision,
                        binding: Some(binding),
                        obstacle: conflict.or(missing),
                        has_secrets,
                        warnings,
                    }
                }
                Err(fields) => {
                    let texts: Vec<String> = fields.into_iter().map(|field| field.text).collect();
                    let obstacle = Some((Phase::Invalid, texts.join("; ")));
                    Definition { revision, binding: None, obstacle, has_secrets: true, warnings: Vec::new() }
                }
            };
            Some((name, definition))
        };
        let api = Some(revisions.into_iter().filter_map(read).collect());
        Self::new(&files, api, &readers)
    }

    /// Logs the warnings about each new revision, so also about every definition after a start.
    fn log_new_warnings(&self, before: &Self) {
        for (name, definition) in self.documents() {
            let known = before.api.as_ref().and_then(|api| api.get(name));
            if known.is_some_and(|known| known.revision == definition.revision && known.binding.is_some()) {
                continue;
            }

            for warning in &definition.warnings {
                tracing::warn!("{warning}");
            }
        }
    }

    fn log_new_obstacles(&self, before: &Self) {
        for (name, Definition { obstacle, .. }) in self.documents() {
            let known = before.api.as_ref().and_then(|api| api.get(name)).and_then(|it| it.obstacle.as_ref());
            if let Some((_, reason)) = obstacle.as_ref().filter(|obstacle| Some(*obstacle) != known) {
                tracing::warn!(binding = name, "this node cannot run the binding: {reason}");
            }
        }
    }
}

/// What the definitions depend on, apart from the secrets.
#[derive(Clone, PartialEq)]
struct Inputs {
    files: Arc<[Binding]>,
    /// The names and revisions of the documents that are not shadowed.
    revisions: Vec<(String, u64)>,
    /// The readers of stored events in the files of all members, ordered by member id.
    readers: Vec<StoredReader>,
}

impl Inputs {
    fn new(files: Arc<[Binding]>, view: &View, catalog: &Catalog, node: u64) -> Self {
        let visible = view.documents.list(BINDINGS.prefix).filter(|(name, _)| !view.origin(name).is_in_file);
        let revisions = visible.map(|(name, document)| (name.to_owned(), document.revision)).collect();

        let mut readers = catalog.of_members(READERS_DOCUMENT);
        readers.insert(node, stored_readers(&files));

        Self { files, revisions, readers: readers.into_values().flatten().collect() }
    }
}

fn stored_readers(bindings: &[Binding]) -> Vec<StoredReader> {
    bindings.iter().flat_map(shared_offsets::readers).collect()
}

/// Reads the definitions again whenever a file, a document or a secret changes.
pub(super) struct Loader {
    source: Definitions,
    reader: SpecReader,
    secrets_poll_interval: Duration,
    catalog: Catalog,
    leadership: SyncArc<Leadership>,
    runtime: Runtime,
    node: u64,
}

impl Loader {
    pub(super) fn new(
        replica: &Replica,
        source: Definitions,
        reader: SpecReader,
        secrets_poll_interval: Duration,
    ) -> Self {
        Self {
            source,
            reader,
            secrets_poll_interval,
            catalog: Catalog::new(replica),
            leadership: replica.leadership().clone(),
            runtime: replica.runtime().clone(),
            node: replica.node(),
        }
    }

    /// Publishes each change to `definitions`, until the node stops.
    pub(super) async fn follow(
        self,
        mut files: watch::Receiver<Arc<[Binding]>>,
        definitions: watch::Sender<Arc<Loaded>>,
    ) {
        // Until the node has caught up, its documents may include a binding that was deleted.
        self.leadership.wait_until_serving().await;

        let clock = &self.runtime.clock;
        let mut changes = Changes::new(&self.catalog);
        let mut loaded = None;
        let mut next_poll = clock.now();
        loop {
            let own = Arc::clone(&files.borrow_and_update());
            let view = self.source.view();
            let inputs = Inputs::new(own, &view, &self.catalog, self.node);
            let before = Arc::clone(&definitions.borrow());

            if loaded.as_ref() != Some(&inputs) || self.polls_secrets(&before) && clock.now() >= next_poll {
                loaded = Some(inputs.clone());
                let reader = self.reader.clone();
                let load = move || Loaded::load(inputs, &view.documents, &reader);
                let Ok(new) = self.runtime.tasks.spawn_blocking("binding-secrets", load).await else { return };

                next_poll = clock.now() + self.secrets_poll_interval;
                if new != *before {
                    new.log_new_obstacles(&before);
                    new.log_new_warnings(&before);
                    definitions.send(Arc::new(new));
                }
            }

            let is_polling = self.polls_secrets(&definitions.borrow());
            tokio::select! {
                biased;
                Ok(()) = files.changed() => {}
                has_changed = changes.next() => if !has_changed {
                    return;
                },
                () = clock.sleep_until(next_poll), if is_polling => {}
            }
        }
    }

    fn polls_secrets(&self, loaded: &Loaded) -> bool {
        self.reader.secrets_directory.is_some() && loaded.documents().any(|(_, it)| it.has_secrets)
    }
}
