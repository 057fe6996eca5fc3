//! Sends the clients of a node that is out of service away: it ends their connections, and turns new ones down.

use std::sync::Arc;

use kubemq_runtime::sync::watch;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Tells connections to close, and ports to turn new ones down. Clones share the signals.
#[derive(Clone)]
pub struct Disconnector(Arc<Signals>);

struct Signals {
    disconnect: Mutex<CancellationToken>,
    is_in_service: watch::Sender<bool>,
    /// Each port that does not listen holds a clone.
    closed_ports: Arc<()>,
}

impl Default for Disconnector {
    fn default() -> Self {
        let is_in_service = watch::channel(true).0;
        Self(Arc::new(Signals { disconnect: Mutex::default(), is_in_service, closed_ports: Arc::default() }))
    }
}

impl Disconnector {
    /// Completes every future that [`Self::next_disconnect`] has returned so far.
    pub fn disconnect_all(&self) {
        let token = std::mem::take(&mut *self.0.disconnect.lock());
        token.cancel();
    }

    /// Returns a future that completes at the first [`Self::disconnect_all`] after this call.
    pub fn next_disconnect(&self) -> impl Future<Output = ()> + Send + use<> {
        // Each connection polls its own token, so that they do not contend for one lock.
        self.0.disconnect.lock().child_token().cancelled_owned()
    }

    /// Sets whether the ports take new clients, as they do at first.
    pub fn set_in_service(&self, is_in_service: bool) {
        self.0.is_in_service.send_if_modified(|current| std::mem::replace(current, is_in_service) != is_in_service);
    }

    /// Returns whether the ports were told to take new clients, and all of them listen.
    #[must_use]
    pub fn takes_clients(&self) -> bool {
        self.is_in_service() && Arc::strong_count(&self.0.closed_ports) == 1
    }

    pub(crate) fn is_in_service(&self) -> bool {
        *self.0.is_in_service.borrow()
    }

    pub(crate) async fn wait_until_in_service_is(&self, expected: bool) {
        // This fails only without a sender.
        self.0.is_in_service.subscribe().wait_for(|is_in_service| *is_in_service == expected).await.ok();
    }

    /// Returns a token that a port must hold for as long as it does not listen.
    pub(crate) fn register_closed_port(&self) -> Arc<()> {
        Arc::clone(&self.0.closed_ports)
    }
}
