//! Saves the [`Baseline`] of a source that reads only the records that are newer than its binding.

use super::Worker;
use crate::mirror::Baseline;
use crate::saved_value::{self, Content, SavedValue, ValueKey};
use crate::{Failure, Settings, Source, SourceKind, Values, keep_offsets, runtime};

/// The saved values of a baseline. They are separate, because any node saves the time, and only the owner connects.
struct SavedBaseline {
    time: Box<dyn SavedValue>,
    topics: Box<dyn SavedValue>,
}

impl SavedBaseline {
    /// Returns when the source was defined, in milliseconds. Unless that is known, it saves `since` or the current time.
    async fn define_once(&self, since: Option<u64>) -> Result<u64, Failure> {
        if let Some(saved) = self.time.load().await? {
            return saved_value::parse(&saved.body);
        }

        let time_ms = since.unwrap_or_else(|| runtime::wall().0) / 1_000_000;
        self.time.save(Content { body: time_ms.to_string(), metadata: String::new() }).await?;
        Ok(time_ms)
    }
}

impl Worker {
    /// Saves when an external source was defined, if it needs that.
    pub(super) async fn define_baseline(
        &self,
        kind: &SourceKind,
        values: &Values,
        since: Option<u64>,
    ) -> Result<(), Failure> {
        let Some(saved) = self.saved_baseline(kind, values) else { return Ok(()) };

        saved.define_once(since).await.map(drop)
    }

    /// Opens an external source, with its baseline if it needs one.
    pub(super) async fn open_source(&self, kind: &SourceKind, settings: Settings) -> Result<Box<dyn Source>, Failure> {
        let Some((log, saved)) = kind.about.log.zip(self.saved_baseline(kind, &settings.values)) else {
            return (kind.open)(settings).await;
        };

        let defined_at_ms = saved.define_once(None).await?;
        if let Some(Content { body: topics, .. }) = saved.topics.load().await? {
            return (kind.open)(Settings { baseline: Some(Baseline { defined_at_ms, topics }), ..settings }).await;
        }

        let reader = (log.open)(self.settings(&settings.values, Vec::new())).await?;
        let baseline = Baseline::new(defined_at_ms, &reader.topics().await?);
        drop(reader);

        // The source does not open while it may not read one of its topics, which the list would lack.
        let content = Content { body: baseline.topics.clone(), metadata: String::new() };
        let source = (kind.open)(Settings { baseline: Some(baseline), ..settings }).await?;
        saved.topics.save(content).await?;
        Ok(source)
    }

    fn saved_baseline(&self, kind: &SourceKind, values: &Values) -> Option<SavedBaseline> {
        let log = kind.about.log.filter(|_| !keep_offsets::is_set(&self.binding))?;
        let name = (log.baseline_name)(values)?;

        let saved = |suffix: &str| {
            self.local_broker.saved_value(ValueKey {
                binding: &self.binding.name,
                address: values.text(log.address_field),
                name: &format!("{name} {suffix}"),
            })
        };
        Some(SavedBaseline { time: saved("start"), topics: saved("topics") })
    }
}
