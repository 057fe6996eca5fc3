//! Applies the filters of a channel's groups to a batch of events.

use std::sync::Arc;

use kubemq_broker::Kind;
use kubemq_formats::Message;
use kubemq_formats::codec::Encoded;
use kubemq_policy::filter::Fields;
use kubemq_policy::rules::{Rules, Settings};
use kubemq_proto::frame::Frame;

/// A batch of events for a channel that has filters.
pub(super) struct Filters {
    settings: Arc<Settings>,
    /// One for each frame of the batch.
    events: Vec<Message>,
}

/// For each frame of a batch, whether a group gets it. `None` stands for all of them.
pub(super) type Selection = Option<Vec<bool>>;

impl Filters {
    /// Returns `None` if no group of the channel has a filter.
    #[inline]
    pub(super) fn for_batch(rules: &Rules, channel: &str, frames: &[Frame]) -> Option<Self> {
        let settings = rules.resolve(Kind::Events, channel).filter(|settings| settings.has_filters())?;
        // Decoding cannot fail, because a node has encoded the frames.
        let decode = |frame: &Frame| Encoded(frame.clone()).into_event().unwrap_or_default().message;
        Some(Self { settings, events: frames.iter().map(decode).collect() })
    }

    /// Returns which of the events `group` gets.
    pub(super) fn select(&self, group: &str) -> Selection {
        let filter = self.settings.filter_for(group)?;
        let matches: Vec<bool> = self.events.iter().map(|event| filter.matches(&Fields::of(event))).collect();
        matches.contains(&false).then_some(matches)
    }
}

/// Returns the items of a batch that are selected.
pub(super) fn selected<'a, T>(batch: &'a [T], selection: Option<&'a [bool]>) -> impl Iterator<Item = &'a T> {
    let is_selected = move |index: usize| selection.is_none_or(|selection| selection.get(index) == Some(&true));
    batch.iter().enumerate().filter(move |(index, _)| is_selected(*index)).map(|(_, item)| item)
}
