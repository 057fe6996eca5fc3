//! The model of opening cursors.

use kubemq_broker::{ChannelId, Kind, OperationError, Outcome, Start, StartRequest, SubscriberKey};

use super::{Channel, Model};

/// The sequences that a subscriber has asked for. 0 stands for another kind of position.
#[derive(Clone, Debug, Default)]
pub(super) struct Starts {
    created_with: Option<u64>,
    all: Vec<u64>,
}

impl Channel {
    fn cursor(&self, subscriber: &SubscriberKey) -> Option<u64> {
        self.cursors.iter().find(|(one, _, _)| one == subscriber).map(|(_, after, _)| *after)
    }

    fn cursor_at(&self, start: Start) -> u64 {
        let trimmed = self.messages.first().map_or(self.stored, |message| message.sequence - 1);

        match start {
            Start::New => self.stored,
            Start::First => trimmed,
            Start::Last => self.messages.last().map_or(self.stored, |message| message.sequence - 1),
            Start::At(sequence) => sequence.saturating_sub(1).clamp(trimmed, self.stored),
        }
    }
}

impl Model {
    pub(super) fn open_cursor(
        &mut self,
        at: (u64, u16),
        name: &str,
        subscriber: &SubscriberKey,
        start: Start,
    ) -> Outcome {
        if let Err(error) = self.check_quotas(Kind::EventsStore, name, 0, None) {
            return Outcome::Rejected(error);
        }
        let Some(id) = self.find_or_create(at, Kind::EventsStore, name) else {
            return Outcome::Rejected(OperationError::TooManyChannels);
        };

        let time = self.time;
        let channel = self.channel(id);
        let after = channel.cursor_at(channel.cursor(subscriber).map_or(start, |saved| Start::At(saved + 1)));

        channel.last_activity = time;
        channel.set_cursor(subscriber, after, time);
        Outcome::Opened { channel: id, after }
    }

    pub(super) fn resume_cursor(
        &mut self,
        at: (u64, u16),
        name: &str,
        subscriber: &SubscriberKey,
        request: StartRequest,
    ) -> Outcome {
        let is_new = self.find(Kind::EventsStore, name).is_none_or(|id| self.channel(id).cursor(subscriber).is_none());
        let opened = self.open_cursor(at, name, subscriber, request.start);
        let Outcome::Opened { channel: id, after: saved } = opened else { return opened };

        let time = self.time;
        let channel = self.channel(id);
        let sequence = match request.start {
            Start::At(sequence) if request.is_sequence => sequence,
            _ => 0,
        };

        let starts = channel.starts.entry(subscriber.clone()).or_default();
        starts.all.push(sequence);
        if is_new && sequence <= channel.stored + 1 {
            starts.created_with = Some(sequence);
        }

        let constant = starts.created_with.or_else(|| starts.all.iter().copied().min());
        let goes_back = (1..=saved).contains(&sequence) && Some(sequence) != constant;
        let after = if request.is_forced || goes_back { channel.cursor_at(request.start) } else { saved };

        channel.set_cursor(subscriber, after, time);
        Outcome::Opened { channel: id, after }
    }

    pub(super) fn record_start(&mut self, id: ChannelId, subscriber: &SubscriberKey, sequence: u64) -> Outcome {
        if self.events_store(id).is_some_and(|channel| channel.cursor(subscriber).is_some()) {
            self.channel(id).starts.entry(subscriber.clone()).or_default().all.push(sequence);
        }
        Outcome::Recorded
    }
}
