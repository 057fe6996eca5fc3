//! The coordinator of Kafka groups, as any node reaches it. It checks no permissions; the session has done that.
//!
//! The rules of rebalances are a pure state machine in `groups`, which `driver` runs on the leader.

mod budget;
pub(crate) mod commits;
mod driver;
pub(crate) mod groups;

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_replica::links::{PortRequest, PortResponse, Rejected, Route, Transport as _};
use kubemq_replica::{LEADER_TIMEOUT, Leadership, Replica};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::{SyncArc, mpsc, oneshot};

pub(super) use self::budget::max_offset_bytes;
pub use self::budget::{GroupUsage, OFFSETS_INDEX_PERCENT, Usage};
use self::driver::{Driver, Interfaces, Interrupted};
use crate::session::types::coordinator::{GroupRequest, GroupResponse};
use crate::session::types::{ErrorCode, GroupDescription, KafkaError, KafkaResult};

/// The max number of requests that wait for the coordinator. Clients retry the others.
const MAX_QUEUED_REQUESTS: usize = 16 * 1024;
/// The backoff before a coordinator that has failed starts again.
const RESTART_BACKOFF: Duration = Duration::from_millis(20);
/// The backoff before a request is sent to the coordinator again.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

type Responder = oneshot::Sender<KafkaResult<GroupResponse>>;
type Requests = mpsc::Receiver<(GroupRequest, Responder)>;

pub(super) fn unavailable() -> KafkaError {
    ErrorCode::CoordinatorNotAvailable.because("the group coordinator is not available")
}

/// A node's handle to the coordinator. Clones share its queue.
#[derive(Clone)]
pub(super) struct GroupCoordinator {
    leadership: SyncArc<Leadership>,
    clock: Clock,
    /// A request whose responder is dropped counts as [`unavailable`].
    sender: mpsc::Sender<(GroupRequest, Responder)>,
}

/// Coordinates the groups whenever this node leads, until it stops.
async fn coordinate(interfaces: Interfaces, leadership: SyncArc<Leadership>, mut requests: Requests) {
    let clock = &interfaces.runtime.clock;

    loop {
        tokio::select! {
            biased;
            () = leadership.wait_until_leader() => {}
            _rejected = requests.recv() => continue,
        }

        let losses = leadership.losses();
        let mut leading = leadership.leading();
        tokio::select! {
            biased;
            () = leadership.lost_since(losses) => {}
            _ = leading.wait_for(|is_leading| !is_leading) => {}
            Err(Interrupted) = Driver::run(&interfaces, &mut requests) => clock.sleep(RESTART_BACKOFF).await,
        }
    }
}

impl GroupCoordinator {
    /// Returns the handle, and the task that runs the coordinator.
    pub(super) fn new(replica: &Replica) -> (Self, BoxFuture<'static, ()>) {
        let (sender, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let leadership = replica.leadership().clone();
        let task = coordinate(Interfaces::new(replica), leadership.clone(), requests).boxed();

        (Self { leadership, clock: replica.runtime().clock.clone(), sender }, task)
    }

    /// Queues a request that another node has forwarded. Both the request and its response are JSON.
    pub(super) fn serve(&self, forwarded: &PortRequest) -> BoxFuture<'static, PortResponse> {
        let Ok(request) = serde_json::from_slice(&forwarded.body) else {
            return std::future::ready(Err(Rejected)).boxed();
        };

        self.enqueue(request).map(|response| Ok(serde_json::to_vec(&response).ok().map(Bytes::from))).boxed()
    }

    /// Queues a request for this node's coordinator, and returns the future of its response.
    fn enqueue(&self, request: GroupRequest) -> impl Future<Output = KafkaResult<GroupResponse>> + use<> {
        let (responder, response) = oneshot::channel();
        self.sender.try_send((request, responder)).ok();

        response.map(|response| response.unwrap_or_else(|_| Err(unavailable())))
    }

    /// Sends a request to the coordinator. A request that can be repeated waits through a leader change.
    pub(crate) async fn ask(&self, request: GroupRequest) -> KafkaResult<GroupResponse> {
        if matches!(request, GroupRequest::Join(..) | GroupRequest::Sync(_) | GroupRequest::Delete { .. }) {
            return self.ask_once(request).await;
        }

        let clock = &self.clock;
        let retrying = async {
            loop {
                match self.ask_once(request.clone()).await {
                    Err(error) if error.code == ErrorCode::CoordinatorNotAvailable => clock.sleep(RETRY_BACKOFF).await,
                    response => return response,
                }
            }
        };
        clock.timeout(LEADER_TIMEOUT, retrying).await.unwrap_or_else(|_| Err(unavailable()))
    }

    async fn ask_once(&self, request: GroupRequest) -> KafkaResult<GroupResponse> {
        let leadership = &self.leadership;
        leadership.available().await.map_err(|_| unavailable())?;

        let losses = leadership.losses();
        let Some(link) = leadership.link_to_leader() else { return self.enqueue(request).await };

        let body = serde_json::to_vec(&request).unwrap_or_default().into();
        let response = tokio::select! {
            biased;
            response = link.call(PortRequest { route: Route::GROUPS, identity: None, body }) => response.ok().flatten(),
            () = leadership.lost_since(losses) => None,
        };
        response.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_else(|| Err(unavailable()))
    }

    /// Describes those of the groups that exist, with their members.
    pub(super) async fn describe(&self, names: Vec<String>) -> KafkaResult<Vec<GroupDescription>> {
        match self.ask(GroupRequest::Describe(names)).await? {
            GroupResponse::Groups(groups) => Ok(groups),
            _ => Err(unavailable()),
        }
    }
}
