//! Opens a cursor for a subscriber whose start position may win over it.
//!
//! Unlike a reset, this starts no new generation. That would end the subscriber's other subscriptions, which would
//! reconnect and end this one in turn.

use super::{ApplyContext, State};
use crate::channel::Channel;
use crate::cursors::{Cursor, Start, StartRequest, SubscriberKey};
use crate::effect::{Effect, OperationError, Outcome};
use crate::levels::Feature;
use crate::name::{ChannelId, Kind, Name};
use crate::reference::Reference;
use crate::start_history::StartHistory;

impl State {
    pub(crate) fn resume_cursor(
        &mut self,
        at: Reference,
        name: &Name,
        subscriber: &SubscriberKey,
        request: StartRequest,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::StartPositions)?;

        let existing = self.channel(Kind::EventsStore, name.as_str());
        let is_new = existing.and_then(|channel| channel.cursor(subscriber)).is_none();
        let opened = self.open_cursor(at, name, subscriber, request.start, context)?;
        let Outcome::Opened { channel: id, after: saved } = opened else { return Ok(opened) };

        let wanted = self.update_channel(id, |channel| channel.record_start(subscriber, request, is_new));
        let Some(wanted) = wanted.flatten() else { return Ok(opened) };

        let after = if request.is_forced { wanted } else { wanted.min(saved) };
        self.update_channel(id, |channel| {
            channel.cursors.set(subscriber.as_bytes(), Cursor { after, last_used: context.time });
        });

        // Even if the cursor stays: a slower member may be holding it back.
        if subscriber.is_group() {
            context.effects.push(Effect::GroupRewound { channel: id, group: subscriber.clone(), after: wanted });
        }
        Ok(Outcome::Opened { channel: id, after })
    }

    pub(crate) fn record_earlier_start(
        &mut self,
        id: ChannelId,
        subscriber: &SubscriberKey,
        sequence: u64,
    ) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::StartPositions)?;

        if self.channel_by_id(id).and_then(|channel| channel.cursor(subscriber)).is_some() {
            self.update_channel(id, |channel| {
                let mut history = channel.cursors.history(subscriber);
                history.record_request(sequence);
                channel.cursors.set_history(subscriber, history);
            });
        }
        Ok(Outcome::Recorded)
    }
}

impl Channel {
    /// Adds a request to the history of an open cursor. Returns the sequence after which the subscriber needs the
    /// events, or `None` if the cursor decides that.
    fn record_start(&mut self, subscriber: &SubscriberKey, request: StartRequest, is_new: bool) -> Option<u64> {
        let sequence = match request.start {
            Start::At(sequence) if request.is_sequence => sequence,
            _ => 0,
        };
        let mut history = if is_new {
            // After the removal of the cursor or of the channel, the first request may come from an SDK that reconnects.
            let is_estimate = self.cursor_generation(subscriber) > 0 || sequence > self.next_sequence();
            StartHistory { constant: sequence, is_estimate, ..StartHistory::UNKNOWN }
        } else {
            self.cursors.history(subscriber)
        };

        let reset_to = history.floor.max(self.start() - 1);
        history.is_reset_pending &= self.cursor(subscriber).is_some_and(|after| after <= reset_to);

        let resumed = history.record_request(sequence);
        self.cursors.set_history(subscriber, history);

        if request.is_forced {
            return (!history.is_reset_pending).then(|| self.initial_cursor(request.start));
        }
        resumed.map(|after| after.max(self.start() - 1))
    }
}
