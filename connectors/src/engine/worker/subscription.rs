//! How a binding subscribes to a channel: in which group, and from where.

use std::time::Duration;

use super::{Worker, parse_start};
use crate::binding::SourceType;
use crate::broker::{Pattern, Start, Subscription};
use crate::saved_value::{Content, SavedValue, ValueKey};
use crate::{Failure, Values, runtime};

impl Worker {
    /// Returns the subscription of the source with this index.
    pub(super) async fn subscription(&self, index: usize, pattern: Pattern) -> Result<Subscription, Failure> {
        let values = &self.binding.sources[index].values;
        let group = match pattern {
            Pattern::Queue => String::new(),
            _ if self.binding.shares_requests() && values.text("group").is_empty() => self.own_group(index),
            _ => values.text("group").to_owned(),
        };
        let start = if pattern == Pattern::EventsStore { self.start(values).await? } else { Start::New };

        Ok(Subscription { channel: values.text("channel").to_owned(), group, start })
    }

    /// Returns the group in which the nodes share a source's requests. Another cluster may have a binding of this name.
    fn own_group(&self, index: usize) -> String {
        let cluster = self.local_broker.cluster_id().unwrap_or_else(|| self.local_broker.id());
        format!("bindings-{}-{index}-{cluster}", self.binding.name).replace(char::is_whitespace, "_")
    }

    async fn start(&self, values: &Values) -> Result<Start, Failure> {
        let start = parse_start(values.text("start_from"))?;
        if start != Start::New || self.is_local(values) {
            return Ok(start);
        }

        let saved = self.definition_time(values).load().await?;
        let Some(defined_at) = saved.and_then(|content| content.body.parse::<u64>().ok()) else { return Ok(start) };

        // An age does not depend on the other broker's clock. It is rounded up, with time for the call to get there.
        let age = Duration::from_nanos(runtime::wall().0.saturating_sub(defined_at));
        Ok(Start::Ago(age.as_secs() + 2))
    }

    /// See [`Engine::save_start`](crate::Engine::save_start).
    pub(in crate::engine) async fn save_start(&self, since: Option<u64>) -> Result<(), Failure> {
        for (index, source) in self.binding.sources.iter().enumerate() {
            let values = &source.values;
            let is_stored = matches!(source.kind, SourceType::Channel(Pattern::EventsStore));
            if !is_stored || !matches!(parse_start(values.text("start_from")), Ok(Start::New)) {
                continue;
            }

            if self.is_local(values) {
                let subscription = self.subscription(index, Pattern::EventsStore).await?;
                self.broker(values)?.create_offset(&subscription, since).await?;
                continue;
            }

            let body = since.unwrap_or_else(|| runtime::wall().0).to_string();
            let value = self.definition_time(values);
            if value.load().await?.is_none() {
                value.save(Content { body, metadata: String::new() }).await?;
            }
        }

        Ok(())
    }

    /// Returns the saved time at which a source in another broker was defined. No channel has a space in its name.
    fn definition_time(&self, values: &Values) -> Box<dyn SavedValue> {
        let name = format!("{} start", values.text("channel"));
        self.local_broker.saved_value(ValueKey {
            binding: &self.binding.name,
            address: values.text("address"),
            name: &name,
        })
    }
}
