//! Decides from the threads' load whether tasks run on the pool, and whether the threads are saturated.

use std::time::Duration;

use super::WorkerOptions;

/// How long the load must be low before the tasks return to the main thread.
const RETURN_DELAY: Duration = Duration::from_secs(1);
/// Fewer active tasks than this spread only at a higher load.
const MANY_TASKS: usize = 8;
/// The load from which a thread counts as saturated.
const SATURATED_PERCENT: u64 = 90;
/// Saturation is judged by the average over this time, so that a short pause does not end it.
const SATURATION_WINDOW: Duration = Duration::from_secs(1);

/// How busy the worker threads are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerLoad {
    /// The number of threads in use.
    pub threads: usize,
    /// The recent load of the main threads or of the pool, whichever is higher on average.
    pub busy_percent: u64,
    /// How long that has been near 100.
    pub saturated_for: Duration,
}

/// The work in one interval.
#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    pub(super) duration: Duration,
    /// The sums over each runtime's threads.
    pub(super) main_busy: Duration,
    pub(super) pool_busy: Duration,
    /// The number of movable tasks that ran.
    pub(super) active_tasks: usize,
}

impl Sample {
    fn percent(&self, busy: Duration, threads: usize) -> u64 {
        let available = self.duration.as_micros() * threads as u128;
        u64::try_from(100 * busy.as_micros() / available.max(1)).unwrap_or(u64::MAX)
    }
}

pub(super) struct LoadHistory {
    options: WorkerOptions,
    /// How much longer the tasks stay on the pool if the load is low from now on.
    spread_for: Duration,
    /// The samples since saturation was last judged.
    window: Sample,
    load: WorkerLoad,
}

impl LoadHistory {
    pub(super) fn new(options: WorkerOptions) -> Self {
        Self { options, spread_for: Duration::ZERO, window: Sample::default(), load: WorkerLoad::default() }
    }

    pub(super) fn is_spread(&self) -> bool {
        self.options.pool_threads > 0 && (self.options.spread_percent == 0 || !self.spread_for.is_zero())
    }

    pub(super) fn load(&self) -> WorkerLoad {
        let pool_threads = if self.is_spread() { self.options.pool_threads } else { 0 };
        WorkerLoad { threads: self.options.main_threads + pool_threads, ..self.load }
    }

    pub(super) fn add(&mut self, sample: Sample) {
        let percent = sample.percent(sample.main_busy + sample.pool_busy, 1);
        // Clients that wait for each other, such as a requester and its responder, keep a thread fairly busy, but have no
        // work for a second one.
        let needs_pool = match sample.active_tasks {
            0 | 1 => false,
            2..MANY_TASKS => percent >= self.options.spread_percent * 3 / 2,
            MANY_TASKS.. => percent >= self.options.spread_percent,
        };
        self.spread_for = if needs_pool { RETURN_DELAY } else { self.spread_for.saturating_sub(sample.duration) };

        self.window.duration += sample.duration;
        self.window.main_busy += sample.main_busy;
        self.window.pool_busy += sample.pool_busy;
        if self.window.duration >= SATURATION_WINDOW {
            self.judge_saturation();
        }
    }

    fn judge_saturation(&mut self) {
        let window = std::mem::take(&mut self.window);
        let main = window.percent(window.main_busy, self.options.main_threads);
        let pool = window.percent(window.pool_busy, self.options.pool_threads);
        let was_saturated = self.load.busy_percent >= SATURATED_PERCENT;
        self.load.busy_percent = main.max(pool).min(100);

        if self.load.busy_percent >= SATURATED_PERCENT {
            // A process that was frozen has one very long window.
            self.load.saturated_for += SATURATION_WINDOW;
        } else if !was_saturated {
            // One low window proves nothing: a thread reports its busy time in lumps, which may count for the next one.
            self.load.saturated_for = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: WorkerOptions = WorkerOptions { main_threads: 1, pool_threads: 4, spread_percent: 60 };

    /// Returns half a second with these loads, in percent of one thread.
    fn sample(main: u32, pool: u32, active_tasks: usize) -> Sample {
        let duration = Duration::from_millis(500);
        Sample { duration, main_busy: duration * main / 100, pool_busy: duration * pool / 100, active_tasks }
    }

    #[test]
    fn tasks_spread_at_once_and_return_after_a_quiet_second() {
        let mut history = LoadHistory::new(OPTIONS);
        let steps = [
            (sample(59, 0, 1000), 1),
            (sample(100, 0, 1), 1),
            (sample(89, 0, 2), 1),
            (sample(60, 0, 1000), 5),
            (sample(10, 20, 1000), 5),
            (sample(10, 50, 1000), 5),
            (sample(10, 20, 1000), 5),
            (sample(10, 20, 1000), 1),
            (sample(90, 0, 2), 5),
        ];

        for (step, (sample, threads)) in steps.into_iter().enumerate() {
            history.add(sample);
            assert_eq!(history.load().threads, threads, "step {step}");
        }
    }

    #[test]
    fn without_a_pool_nothing_spreads() {
        let mut history = LoadHistory::new(WorkerOptions { pool_threads: 0, ..OPTIONS });
        history.add(sample(100, 0, 1000));
        assert!(!history.is_spread());
    }

    #[test]
    fn the_main_thread_or_the_whole_pool_can_be_saturated() {
        let mut history = LoadHistory::new(OPTIONS);

        for (main, pool, seconds) in
            [(95, 100, 1), (20, 380, 2), (76, 0, 2), (100, 0, 3), (80, 300, 3), (80, 300, 0), (100, 0, 1)]
        {
            history.add(sample(main, pool, 1000));
            history.add(sample(main, pool, 1000));
            assert_eq!(history.load().saturated_for.as_secs(), seconds);
        }
    }
}
