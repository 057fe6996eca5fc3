//! Ends the open connections of ports that keep accepting new ones.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Tells connections to close. Clones share the signal.
#[derive(Clone, Default)]
pub struct Disconnector(Arc<Mutex<CancellationToken>>);

impl Disconnector {
    /// Completes every future that [`Self::next_disconnect`] has returned so far.
    pub fn disconnect_all(&self) {
        let token = std::mem::take(&mut *self.0.lock());
        token.cancel();
    }

    /// Returns a future that completes at the first [`Self::disconnect_all`] after this call.
    pub fn next_disconnect(&self) -> impl Future<Output = ()> + Send + use<> {
        // Each connection polls its own token, so that they do not contend for one lock.
        self.0.lock().child_token().cancelled_owned()
    }
}
