//! Reloads the rules, the schedules or the bindings when their files change.
//!
//! If a changed file is invalid, the current items stay in force. The error is logged, and published in the catalog so
//! that every node's overview shows it.

use kubemq_gateway::Gateway;
use kubemq_management::definitions::reload_errors;
use kubemq_runtime::OnFailure;

use super::watched::WatchedFiles;
use super::{InvalidConfig, Problem};

/// The max length of a published reload error. The log has all of it.
const MAX_PUBLISHED_ERROR_CHARS: usize = 1000;

/// A top-level list of the configuration, and how to read it again.
pub(super) struct Reloader<T, F> {
    pub(super) name: &'static str,
    pub(super) items: Vec<T>,
    pub(super) files: WatchedFiles,
    /// Why items were left out at start.
    pub(super) error: Option<String>,
    /// Reads the items, and updates the files to watch.
    pub(super) load: F,
}

impl<T, F> Reloader<T, F>
where
    T: Clone + PartialEq + Send + 'static,
    F: Fn(&mut WatchedFiles) -> Result<Vec<T>, InvalidConfig> + Send + 'static,
{
    pub(super) fn start(self, gateway: &Gateway, apply: impl Fn(Vec<T>) + Send + 'static) {
        drop(gateway.runtime().tasks.spawn("reload", OnFailure::Log, self.follow(gateway.clone(), apply)));
    }

    async fn follow(mut self, gateway: Gateway, apply: impl Fn(Vec<T>)) {
        let name = self.name;
        let catalog = gateway.catalog();
        let mut error = self.error.take();
        loop {
            tokio::select! {
                biased;
                () = self.files.changed(&gateway.runtime().clock), if !self.files.is_empty() => {}
                () = reload_errors::publish(&catalog, gateway.node_id(), name, error.as_deref()) => {}
            }
            error = match (self.load)(&mut self.files) {
                Ok(items) if items == self.items && error.is_none() => None,
                Ok(items) => {
                    self.items = items;
                    apply(self.items.clone());
                    tracing::info!("reloaded `{name}`: {} configured", self.items.len());
                    None
                }
                Err(invalid) => {
                    tracing::error!("cannot reload `{name}`; keeping the current ones: {invalid}");
                    published_error(&invalid.problems)
                }
            };
        }
    }
}

/// Returns what the overview shows of these problems.
pub(super) fn published_error(problems: &[Problem]) -> Option<String> {
    let Problem { location, text } = problems.first()?;
    Some(format!("{location}: {text}").chars().take(MAX_PUBLISHED_ERROR_CHARS).collect())
}
