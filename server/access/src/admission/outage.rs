//! Sends the clients of a node that is out of service to other nodes.
//!
//! Their streams end with the same code as at a shutdown, after which the SDKs reconnect. New connections fail, so
//! that a client with several addresses tries the next one. The listener decides how, by the port's protocol.
//!
//! The node decides when it is out of service (`server/node/src/health/service.rs`). This module then rejects calls,
//! raises the stop signals of those in progress, and closes the connections. A new protocol serves its port with
//! `Admission::client_port` and `accept_while_in_service`. A port may withhold its handshake instead, so that the
//! command line still gets the cause.

use std::time::Duration;

use kubemq_gateway::stream::Stop;
use kubemq_listener::accept::Options;
use kubemq_runtime::Instant;
use kubemq_status::Outage;

use super::{Admission, CallClass, Phase};
use crate::auth::{Audience, PortKind};

/// How often the connections are closed during an outage. A client that did not wait for the handshake would
/// otherwise stay here.
const DISCONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node that is out of service checks whether it can open its ports again.
const RECOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The stop signals of the calls that were admitted since clients were last sent away.
#[derive(Default)]
pub(super) struct CallStops {
    stop: Stop,
    send_stop: Stop,
    final_stop: Stop,
}

impl CallStops {
    /// Returns the signal that ends such calls. Commands and queries stop last, so that they can still get their responses.
    pub(super) fn of(&self, class: CallClass) -> &Stop {
        match class {
            CallClass::Ordinary | CallClass::Settling | CallClass::Ping => &self.stop,
            CallClass::Sending | CallClass::Receipt => &self.send_stop,
            CallClass::Request | CallClass::Responder | CallClass::Response => &self.final_stop,
        }
    }
}

impl Admission {
    /// Returns why the node is out of service, if it is.
    pub fn outage(&self) -> Option<Outage> {
        if let Phase::Serving(gateway) = self.phase() { gateway.status().outage() } else { None }
    }

    /// Returns the options of a port whose connections end when the node is out of service.
    pub fn client_port(&self, port: PortKind) -> Options {
        debug_assert_eq!(port.audience, Audience::Clients, "operators must reach a node that is out of service");
        Options { disconnector: self.disconnector.clone(), ..self.security.accept_options(port) }
    }

    /// Waits until every port takes new clients. After an outage, that is shortly after the node can serve again.
    pub async fn wait_for_open_ports(&self) {
        while !self.disconnector.takes_clients() {
            self.runtime.clock.sleep(RECOVERY_CHECK_INTERVAL).await;
        }
    }

    /// Ends the calls and connections of clients whenever the node is out of service. It never returns.
    pub(super) async fn disconnect_during_outages(&self) {
        let Some(gateway) = self.serving().await else { return std::future::pending().await };
        let clock = &self.runtime.clock;
        let mut logged = None;
        let mut next_disconnect = clock.now();

        loop {
            if logged.is_none() {
                gateway.leadership().wait_for_outage().await;
            }

            let outage = gateway.status().outage();
            self.disconnector.set_in_service(outage.is_none());
            if std::mem::replace(&mut logged, outage) != outage {
                log_change(outage);
            }

            if let Some(outage) = outage
                && clock.now() >= next_disconnect
            {
                self.disconnect_clients(outage);
                next_disconnect = clock.now() + DISCONNECT_INTERVAL;
            }
            clock.sleep(RECOVERY_CHECK_INTERVAL).await;
        }
    }

    fn disconnect_clients(&self, outage: Outage) {
        // The calls come first, so that no connection stays open with a signal that is raised.
        let stops = std::mem::take(&mut *self.call_stops.write());
        stops.stop.raise_for(outage);
        stops.send_stop.raise_for(outage);
        stops.final_stop.raise_for(outage);

        self.disconnector.disconnect_all();
    }

    /// Raises [`Self::stop`], also for the calls of clients. They may settle their messages until `settle_until`.
    pub(super) fn raise_stop(&self, settle_until: Instant) {
        self.stop.raise();
        self.call_stops.read().stop.raise_for_shutdown(settle_until);
    }

    /// Ends the senders' streams, and rejects further sends.
    pub(super) fn raise_send_stop(&self) {
        self.call_stops.read().send_stop.raise();
    }

    /// Raises [`Self::final_stop`], also for the calls of clients.
    pub(super) fn raise_final_stop(&self) {
        debug_assert!(self.stop.is_raised(), "commands and queries stop after all other calls");
        self.call_stops.read().final_stop.raise();
        self.final_stop.raise();
    }
}

fn log_change(outage: Option<Outage>) {
    match outage {
        Some(reason) => tracing::warn!(
            %reason,
            "this node is out of service; it closes its client connections and turns new ones down, so that clients \
             use another node"
        ),
        None => tracing::info!("this node is in service again"),
    }
}
