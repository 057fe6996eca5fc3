//! Records the start position of a running subscription once the cluster's protocol level can store it.
//!
//! Otherwise the subscriber's first reconnect after an upgrade would be taken for its program's constant start.

use kubemq_broker::{ChannelId, Feature, Operation, SubscriberKey};
use kubemq_proto::subscribe::Position;
use kubemq_runtime::OnFailure;
use kubemq_runtime::task::AbortOnDrop;

use super::subscription::open::MAX_OPEN_ATTEMPTS;
use crate::catalog::Catalog;
use crate::replication::replica::Replica;

/// Starts the task that waits for the level. It ends with the subscription that holds it.
pub(in crate::session) fn spawn(
    replica: &Replica,
    channel: ChannelId,
    subscriber: SubscriberKey,
    position: Position,
) -> AbortOnDrop<()> {
    let sequence = if let Position::Sequence(sequence) = position { sequence } else { 0 };
    let operation = Operation::RecordStart { channel, subscriber, sequence };

    replica.runtime().tasks.spawn("start-recorder", OnFailure::Log, record(replica.clone(), operation)).abort_on_drop()
}

async fn record(replica: Replica, operation: Operation) {
    Catalog::new(&replica).wait_for(|documents| documents.supports(Feature::StartPositions)).await;

    for _ in 0..MAX_OPEN_ATTEMPTS {
        replica.leadership().wait_until_serving().await;
        if replica.submit(vec![operation.to_bytes()]).await.is_ok() {
            return;
        }
    }
}
