//! Saves where sources with `start_from: new` start as soon as their binding is defined, whether or not it can run yet.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_connectors::{Binding, Engine, FailureClass};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::watch;

use crate::definitions::Loaded;

/// How often a start is tried again while the broker cannot store it.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Saves the starts of these bindings; see [`Engine::save_start`]. Returns false if that must be repeated. A binding
/// reports any other failure itself when it subscribes.
pub(crate) async fn save(engine: &Engine, bindings: &[Binding], since: Option<u64>) -> bool {
    let saving: Vec<_> = bindings.iter().map(|binding| engine.save_start(binding, since)).collect();
    let results = join_all(saving).await;

    results.into_iter().filter_map(Result::err).all(|failure| failure.class() != FailureClass::Unavailable)
}

/// Saves the start of each new or changed binding, until the node stops.
pub(super) async fn follow(engine: Arc<Engine>, mut defined: watch::Receiver<Arc<Loaded>>, clock: Clock) {
    let mut saved = Arc::<Loaded>::default();

    loop {
        let loaded = Arc::clone(&defined.borrow_and_update());
        let new: Vec<Binding> = loaded.all().filter(|it| saved.find(&it.name) != Some(*it)).cloned().collect();
        if !save(&engine, &new, None).await {
            clock.sleep(RETRY_INTERVAL).await;
            continue;
        }

        saved = loaded;
        if defined.changed().await.is_err() {
            return;
        }
    }
}
