//! The coordinator of Kafka groups, as any node reaches it. It checks no permissions; the session has done that.
//!
//! The rules of rebalances are a pure state machine in `groups`, which `driver` runs on the leader.

mod budget;
pub(crate) mod commits;
mod driver;
pub(crate) mod groups;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_runtime::sync::{mpsc, oneshot};
use parking_lot::Mutex;

pub use self::budget::{GroupUsage, OFFSETS_INDEX_PERCENT, Usage};
use self::driver::{Driver, Interrupted};
use crate::links::request::Transport as _;
use crate::links::requests::Coordinate;
use crate::replication::leadership::LEADER_TIMEOUT;
use crate::replication::replica::Replica;
use crate::types::kafka::coordinator::{GroupRequest, GroupResponse};
use crate::types::kafka::{ErrorCode, GroupDescription, KafkaError, KafkaResult};

/// The max number of requests that wait for the coordinator. Clients retry the others.
const MAX_QUEUED_REQUESTS: usize = 16 * 1024;
/// The backoff before a coordinator that has failed starts again.
const RESTART_BACKOFF: Duration = Duration::from_millis(20);
/// The backoff before a request is sent to the coordinator again.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

type Responder = oneshot::Sender<KafkaResult<GroupResponse>>;
type Requests = mpsc::Receiver<(GroupRequest, Responder)>;

pub(crate) fn unavailable() -> KafkaError {
    ErrorCode::CoordinatorNotAvailable.because("the group coordinator is not available")
}

/// A node's handle to the coordinator. Clones share its queue.
#[derive(Clone)]
pub struct GroupCoordinator(Arc<Shared>);

struct Shared {
    replica: Replica,
    /// A request whose responder is dropped counts as [`unavailable`].
    sender: mpsc::Sender<(GroupRequest, Responder)>,
    /// Taken by the coordinator's task.
    receiver: Mutex<Option<Requests>>,
}

impl GroupCoordinator {
    pub(crate) fn new(replica: Replica) -> Self {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        Self(Arc::new(Shared { replica, sender, receiver: Mutex::new(Some(receiver)) }))
    }

    /// Returns how close the groups are to their limits, according to this node's replica.
    #[must_use]
    pub fn usage(&self) -> GroupUsage {
        GroupUsage::of(&self.0.replica)
    }

    /// Coordinates the groups whenever this node leads, until it stops.
    pub(crate) async fn run(self) {
        let Some(mut requests) = self.0.receiver.lock().take() else { return };
        let replica = &self.0.replica;
        let leadership = replica.leadership();
        let clock = &replica.runtime().clock;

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
                Err(Interrupted) = Driver::run(replica, &mut requests) => clock.sleep(RESTART_BACKOFF).await,
            }
        }
    }

    /// Queues a request for this node's coordinator, and returns the future of its response.
    pub(crate) fn enqueue(&self, request: GroupRequest) -> impl Future<Output = KafkaResult<GroupResponse>> + use<> {
        let (responder, response) = oneshot::channel();
        self.0.sender.try_send((request, responder)).ok();

        response.map(|response| response.unwrap_or_else(|_| Err(unavailable())))
    }

    /// Sends a request to the coordinator. A request that can be repeated waits through a leader change.
    pub(crate) async fn ask(&self, request: GroupRequest) -> KafkaResult<GroupResponse> {
        if matches!(request, GroupRequest::Join(..) | GroupRequest::Sync(_) | GroupRequest::Delete { .. }) {
            return self.ask_once(request).await;
        }

        let clock = &self.0.replica.runtime().clock;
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
        let leadership = self.0.replica.leadership();
        leadership.available().await.map_err(|_| unavailable())?;

        let losses = leadership.losses();
        let Some(link) = leadership.link_to_leader() else { return self.enqueue(request).await };
        tokio::select! {
            biased;
            response = link.call(Coordinate(request)) => response.unwrap_or_else(|_| Err(unavailable())),
            () = leadership.lost_since(losses) => Err(unavailable()),
        }
    }

    /// Describes those of the groups that exist, with their members.
    pub(crate) async fn describe(&self, names: Vec<String>) -> KafkaResult<Vec<GroupDescription>> {
        match self.ask(GroupRequest::Describe(names)).await? {
            GroupResponse::Groups(groups) => Ok(groups),
            _ => Err(unavailable()),
        }
    }
}
