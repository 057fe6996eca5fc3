//! Notices when a broker target takes a body for a request, and has no use for some of its `metadata`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::metrics::Metrics;
use crate::binding::TargetType;
use crate::{Binding, Field, Request};

pub(super) struct LostMetadata {
    binding: Arc<str>,
    /// The metadata that the target uses.
    used: &'static [Field],
    has_logged: AtomicBool,
}

impl LostMetadata {
    /// Returns `None` unless a target guesses whether a body is a request.
    pub(super) fn new(binding: &Binding) -> Option<Self> {
        binding.targets.iter().find_map(|target| {
            let TargetType::External(kind) = target.kind else { return None };
            let mode = kind.about.fields.iter().find(|field| field.name == "body_mode")?;
            if target.values.text(mode.name) != "auto" {
                return None;
            }

            let is_overridden = kind.about.overrides_metadata.iter().any(|name| target.values.has(name));
            let used: &[Field] = if is_overridden { &[] } else { kind.operations.first()?.fields };
            Some(Self { binding: Arc::clone(&binding.name), used, has_logged: AtomicBool::new(false) })
        })
    }

    /// Returns how many entries of the body's `metadata` the target drops.
    pub(super) fn count(&self, request: &Request) -> usize {
        if !request.message.looks_like_request() {
            return 0;
        }

        let Ok(parsed) = Request::parse(Arc::clone(&request.message)) else { return 0 };
        parsed.metadata.keys().filter(|name| !self.used.iter().any(|field| field.has_name(name))).count()
    }

    /// Records the dropped entries of a confirmed message. Only the first such message of a run is logged.
    pub(super) fn record(&self, count: usize, metrics: &Metrics) {
        metrics.count_ignored_fields(count as u64);

        if count > 0 && !self.has_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                binding = &*self.binding,
                fields = count,
                "a body was taken for a request, and fields of its `metadata` were not sent; set `body_mode: raw` on \
                 the target to send bodies whole, or `body_mode: request` if they are requests"
            );
        }
    }
}
