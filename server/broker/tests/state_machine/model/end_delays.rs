//! The model of ending delays early.

use kubemq_broker::{DropReason, OperationError, Outcome, TimerRef};

use super::Model;

impl Model {
    pub(super) fn end_delays(&mut self, timers: &[TimerRef], cancels: bool) -> Outcome {
        if timers.iter().any(|wanted| wanted.scheduled.is_none()) {
            return Outcome::Rejected(OperationError::Malformed);
        }
        if timers.iter().any(|wanted| self.position_of(wanted).is_none()) {
            return Outcome::Rejected(OperationError::Conflict);
        }
        if !cancels {
            return Outcome::Released { count: self.release(timers, u64::MAX) };
        }
        let mut count = 0;
        for wanted in timers {
            let Some(index) = self.position_of(wanted) else { continue };
            let timer = self.timers.remove(index);
            let id = timer.channel;
            self.end_window(&timer);
            if let Some(channel) = self.channels.iter_mut().find(|channel| channel.id == id) {
                channel.last_activity = self.time;
            }
            self.record_lost(id, DropReason::Canceled, 1);
            count += 1;
        }
        Outcome::Settled { count }
    }

    fn position_of(&self, wanted: &TimerRef) -> Option<usize> {
        self.timers.iter().position(|timer| timer.due == wanted.due && timer.body == (wanted.entry, wanted.part))
    }
}
