//! Prefetch: how many unsettled deliveries a consumer may have, and its whole channel.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use kubemq_runtime::sync::Notify;

use super::{Deliveries, State};

/// The prefetch of one consumer.
pub(in crate::channel) struct Credit {
    limit: usize,
    used: AtomicUsize,
    changed: Notify,
}

/// A prefetch of 0 stands for the highest.
fn limit(prefetch: u16) -> usize {
    if prefetch == 0 { u16::MAX } else { prefetch }.into()
}

impl Deliveries {
    pub(in crate::channel) fn add_credit(&self, prefetch: u16) -> Arc<Credit> {
        let credit = Arc::new(Credit { limit: limit(prefetch), used: AtomicUsize::new(0), changed: Notify::new() });

        let credits = &mut self.state.lock().credits;
        credits.retain(|credit| credit.strong_count() > 0);
        credits.push(Arc::downgrade(&credit));
        credit
    }

    pub(in crate::channel) fn set_global_prefetch(&self, prefetch: u16) {
        let mut state = self.state.lock();
        state.global_prefetch = prefetch;
        state.wake_all_consumers();
    }

    /// Returns how many more messages a consumer may get.
    pub(in crate::channel) fn credit(&self, credit: &Credit) -> usize {
        let state = self.state.lock();
        let own = credit.limit.saturating_sub(credit.used.load(Ordering::Relaxed));

        match state.global_prefetch {
            0 => own,
            global => own.min(usize::from(global).saturating_sub(state.in_flight)),
        }
    }

    /// Waits until a consumer has some credit, or with `false` until it has none. Returns the credit. Cancel safe.
    pub(in crate::channel) async fn wait_for_credit(&self, credit: &Credit, some: bool) -> usize {
        loop {
            let free = self.credit(credit);
            if (free > 0) == some {
                return free;
            }
            credit.changed.notified().await;
        }
    }
}

impl State {
    pub(super) fn use_credit(&mut self, credit: &Credit, count: usize) {
        credit.used.fetch_add(count, Ordering::Relaxed);
        self.in_flight += count;
        debug_assert!(credit.used.load(Ordering::Relaxed) <= credit.limit, "a consumer gets no more than its prefetch");

        // The consumer that is woken first gets the channel's next credit, so they take turns.
        if self.global_prefetch > 0
            && let Some(position) = self.credits.iter().position(|it| std::ptr::eq(it.as_ptr(), credit))
        {
            self.credits[position..].rotate_left(1);
        }
        self.wake_consumers();
    }

    pub(super) fn free_credit(&mut self, credit: &Credit, count: usize) {
        let used = credit.used.fetch_sub(count, Ordering::Relaxed);
        self.in_flight -= count;

        // Under a global prefetch, all consumers are woken in their turn.
        if used >= credit.limit && self.global_prefetch == 0 {
            credit.changed.notify_one();
        }
    }

    /// Tells the consumers that the credit of their channel has changed, if it has a limit.
    pub(super) fn wake_consumers(&self) {
        if self.global_prefetch > 0 {
            self.wake_all_consumers();
        }
    }

    fn wake_all_consumers(&self) {
        self.credits.iter().filter_map(Weak::upgrade).for_each(|credit| credit.changed.notify_one());
    }
}
