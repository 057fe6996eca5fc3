//! Downloads the offloaded records of a fetch, for all its partitions at once and before it reserves memory.
//!
//! A fetch waits for the bucket only while it has nothing else to return. A partition whose download is still running
//! gets no records, and a later fetch finds them in the cache. If the cache has no space for all partitions, the first
//! ones in the request are downloaded, and clients rotate that order.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kubemq_replica::Unavailable;
use kubemq_runtime::sync::Notify;

use super::{Available, KafkaReader};
use crate::session::storage_error;
use crate::session::types::epochs::LeaderEpochs;
use crate::session::types::{FetchRequest, KafkaResult};

/// How long a fetch waits for the bucket even if the client asks for less, like Kafka's `remote.fetch.max.wait.ms`.
const MIN_BUCKET_WAIT: Duration = Duration::from_millis(500);

impl KafkaReader<'_> {
    /// Clears [`Available::awaits_bucket`] for the partitions that can be read now, and fails those whose download has.
    pub(super) async fn wait_for_bucket(self, request: &FetchRequest, all: &mut [KafkaResult<Available>]) {
        let packs = self.kafka.service.messages.packs();
        let mut indexes = Vec::new();
        let mut steps = Vec::new();

        for (index, partition) in all.iter_mut().enumerate() {
            let Ok(Available { channel, sequences, awaits_bucket: true, .. }) = &*partition else { continue };

            match packs.offloaded_step(*channel, sequences).await {
                Ok(Some(step)) => {
                    indexes.push(index);
                    steps.push(step);
                }
                outcome => record_outcome(partition, outcome.map(drop)),
            }
        }

        let mut running = FuturesUnordered::new();
        let requested = packs.request_steps(&steps).await;
        for (index, downloads) in indexes.into_iter().zip(requested) {
            let Some(downloads) = downloads else { continue };
            let mut wait = Box::pin(async move {
                match downloads {
                    Ok(downloads) => (index, packs.wait_for(downloads).await),
                    Err(error) => (index, Err(error)),
                }
            });

            match wait.as_mut().now_or_never() {
                Some((_, outcome)) => record_outcome(&mut all[index], outcome),
                None => running.push(wait),
            }
        }

        // This also delays a response that has only errors, which a client would request again at once.
        let Some(signal) = self.watch_unless_readable(request, all) else { return };
        let clock = &self.kafka.service.runtime.clock;
        let wait = if all.iter().any(Result::is_err) { MIN_BUCKET_WAIT } else { request.max_wait.max(MIN_BUCKET_WAIT) };
        let mut completed = tokio::select! {
            biased;
            Some(completed) = running.next() => Some(completed),
            () = signal.notified() => None,
            () = self.kafka.session.caller.stop.raised() => None,
            () = clock.sleep(wait) => None,
        };

        while let Some((index, outcome)) = completed {
            record_outcome(&mut all[index], outcome);
            completed = running.next().now_or_never().flatten();
        }
    }

    /// Returns the signal for new records in the partitions that do not await the bucket, unless they have some.
    fn watch_unless_readable(self, request: &FetchRequest, all: &[KafkaResult<Available>]) -> Option<Arc<Notify>> {
        self.kafka.service.shared_state.read_for_fetch(|state, waiting| {
            let epochs = LeaderEpochs::read(state.documents());
            let mut idle = Vec::new();
            for (wanted, partition) in request.partitions.iter().zip(all) {
                if partition.as_ref().is_ok_and(|available| !available.awaits_bucket) {
                    let current = Available::of(state, &epochs, wanted, request.isolation).ok()?;
                    if !current.sequences.is_empty() {
                        return None;
                    }
                    idle.push(current.watched);
                }
            }

            let signal = Arc::<Notify>::default();
            for channel in idle {
                waiting.watch(channel, &signal);
            }
            Some(signal)
        })
    }
}

fn record_outcome(partition: &mut KafkaResult<Available>, outcome: Result<(), Unavailable>) {
    if let Err(error) = outcome {
        *partition = Err(storage_error(&error));
    } else if let Ok(available) = partition {
        available.awaits_bucket = false;
    }
}
