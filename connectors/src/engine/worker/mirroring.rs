//! Connects both ends of a binding with `keep_offsets`.

use std::sync::Arc;

use super::Worker;
use crate::Failure;
use crate::engine::copier::{Comparisons, Copier};
use crate::saved_value::ValueKey;

impl Worker {
    /// Copies topics into their mirrors until the source fails.
    pub(super) async fn copy_to_mirrors(&self) -> Result<(), Failure> {
        let source = &self.binding.sources[0];
        let mirrors = self.broker(&self.binding.targets[0].values)?.mirrors();
        let Some((log, mirrors)) = source.kind.about().log.zip(mirrors) else {
            return Err(Failure::permanent("`keep_offsets` needs a Kafka source and a target in this broker"));
        };
        let settings = self.settings(&source.values, self.stored_event_targets());
        let open_reader = move || (log.open)(settings.clone());
        let reader = open_reader().await?;

        let broker = self.run_broker();
        let binding = Arc::clone(&self.binding.name);
        let address = source.values.text(log.address_field).to_owned();
        let saved_value = move |name: &str| broker.saved_value(ValueKey { binding: &binding, address: &address, name });

        let copier = Copier {
            binding: Arc::clone(&self.binding),
            reader,
            open_reader: Box::new(open_reader),
            comparisons: Comparisons::default(),
            mirrors,
            saved_value: Box::new(saved_value),
            state: Arc::clone(&self.state),
            metrics: Arc::clone(&self.metrics),
        };
        match copier.run().await? {}
    }
}
