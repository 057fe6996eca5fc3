//! Opens a backup file, and describes it to the operator.
#![expect(clippy::disallowed_types, reason = "reads the user's files; never runs in a node")]

use std::fs::File;
use std::path::Path;

use kubemq_cli::output::{self, Failure, Format, units};
use kubemq_management::backup::{KindTotals, OffloadedTotals, Summary};
use kubemq_runtime::chain;

use super::progress::{Meter, MeteredInput};

/// Opens a backup for reading.
pub(crate) fn open(file: &Path, meter: Meter) -> Result<MeteredInput, Failure> {
    if file == Path::new("-") {
        return Ok(MeteredInput { input: Box::new(std::io::stdin()), size: 0, meter });
    }

    let input = File::open(file).map_err(|error| failed(file, &error))?;
    let size = input.metadata().map_or(0, |metadata| metadata.len());
    Ok(MeteredInput { input: Box::new(input), size, meter })
}

pub(crate) fn failed(path: &Path, error: &(dyn std::error::Error + 'static)) -> Failure {
    let name = if path == Path::new("-") { "the pipe".into() } else { path.to_string_lossy() };
    Failure::Failed(format!("{name}: {}", chain(error)))
}

pub(crate) fn to_timestamp(seconds: u64) -> jiff::Timestamp {
    i64::try_from(seconds).ok().and_then(|seconds| jiff::Timestamp::from_second(seconds).ok()).unwrap_or_default()
}

/// Tells the operator that a backup file is not enough by itself.
pub(crate) fn note_offloaded(offloaded: Option<OffloadedTotals>) {
    let Some(OffloadedTotals { objects, bytes }) = offloaded else { return };

    output::note(format_args!(
        "This backup does not contain {} of offloaded events. It names {} in the cluster's bucket, which may be deleted \
         once the backup is older than `bucket.deleteDelay`.",
        units::size(bytes),
        units::count(objects, "object")
    ));
}

pub(crate) fn show(summary: &Summary, format: Format) -> std::io::Result<()> {
    if format == Format::Json {
        return output::json(summary);
    }
    let Summary { header, bytes, queues, events_store, .. } = summary;
    let cluster = header.cluster_id.map(|id| format!(" from cluster {id}")).unwrap_or_default();
    let time = to_timestamp(header.saved_at);
    let version = &header.version;
    output::line(format_args!("the backup is intact: {bytes} bytes, saved at {time}{cluster} by kubemq {version}"))?;
    let row = |kind: &str, totals: &KindTotals| {
        vec![kind.to_owned(), totals.channels.to_string(), totals.messages.to_string()]
    };
    output::table(&["KIND", "CHANNELS", "MESSAGES"], &[row("queues", queues), row("events_store", events_store)])
}
