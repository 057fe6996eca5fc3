//! Discards the bodies of an unfinished resync, for a node that starts a new cluster.
//!
//! That cluster uses the same entry indexes for other messages, and a body file takes precedence over the log.

use kubemq_storage::log::Log;

use super::copy;
use crate::error::Error;

/// How many spans are copied at once. A span is about a kilobyte, or one larger body.
const SPANS_PER_COPY: usize = 4096;

/// Removes the bodies of entries after `last` from all body files. After an interruption it can be called again.
pub(crate) async fn discard_bodies_after(log: &Log, last: u64) -> Result<(), Error> {
    log.finish_body_file().await?;

    let mut files = log.segments();
    files.retain(|file| file.bodies_only && file.last > Some(last));
    // Those with nothing to copy come first, because they make space.
    files.sort_by_key(|file| file.first <= Some(last));

    for file in files {
        let mut kept = log.body_spans(file.number).await?;
        kept.retain(|span| span.entry <= last);

        for spans in kept.chunks(SPANS_PER_COPY) {
            copy(log, file.number, spans.to_vec()).await?;
        }
        log.remove_segments(vec![file]).await?;
    }
    Ok(())
}
