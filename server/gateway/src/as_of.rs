//! What an operator saw of a channel. An action that carries it reaches nothing that arrived later, and is rejected if
//! the channel was deleted in the meantime, even if another one now has its name.

use std::fmt;

use kubemq_broker::{Channel, ChannelId, State};

/// A channel and its extent at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AsOf {
    /// The channel. One that is created again has another id.
    pub channel: ChannelId,
    /// The last sequence that it had assigned.
    pub sequence: u64,
    /// The last log entry, which bounds its delayed messages.
    pub entry: u64,
}

impl AsOf {
    /// Returns a channel of `state` as it is now.
    #[must_use]
    pub fn now(state: &State, channel: &Channel) -> Self {
        Self { channel: channel.id(), sequence: channel.next_sequence() - 1, entry: state.entry() }
    }

    /// Parses the text form.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let numbers: Vec<u64> = text.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [channel, sequence, entry] = numbers[..] else { return None };

        Some(Self { channel: ChannelId(channel), sequence, entry })
    }
}

impl fmt::Display for AsOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.channel.0, self.sequence, self.entry)
    }
}
