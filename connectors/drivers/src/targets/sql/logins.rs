//! Lets logins take turns after one has timed out.
//!
//! Simultaneous logins slow each other down. On a busy server they can all time out, in every attempt, although each
//! would succeed by itself.

use std::io::ErrorKind;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::session::no_response;

/// How long after a timeout logins take turns.
const SERIAL_PERIOD: Duration = Duration::from_secs(60);

pub(super) struct Logins {
    turn: tokio::sync::Mutex<()>,
    timed_out_at: Mutex<Option<Instant>>,
    /// The timeout of one login.
    timeout: Duration,
    /// The longest wait for a turn.
    max_wait: Duration,
}

impl Logins {
    pub(super) fn new(timeout: Duration, max_wait: Duration) -> Self {
        Self { turn: tokio::sync::Mutex::default(), timed_out_at: Mutex::default(), timeout, max_wait }
    }

    /// Runs a login. Its timeout starts with its turn.
    pub(super) async fn run<T>(&self, login: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, sqlx::Error> {
        let _turn = self.wait_for_turn().await?;

        let result = tokio::time::timeout(self.timeout, login).await.unwrap_or_else(|_| Err(no_response(self.timeout)));
        if matches!(&result, Err(sqlx::Error::Io(error)) if error.kind() == ErrorKind::TimedOut) {
            *self.timed_out_at.lock() = Some(Instant::now());
        }
        result
    }

    async fn wait_for_turn(&self) -> Result<Option<tokio::sync::MutexGuard<'_, ()>>, sqlx::Error> {
        let timed_out_at = *self.timed_out_at.lock();
        if timed_out_at.is_none_or(|at| at.elapsed() >= SERIAL_PERIOD) {
            return Ok(None);
        }

        let turn = tokio::time::timeout(self.max_wait, self.turn.lock()).await;
        let turn = turn.map_err(|_| no_response(self.max_wait))?;

        // If the server is down, the waiting requests must not time out one after another.
        if *self.timed_out_at.lock() != timed_out_at {
            return Err(no_response(self.timeout));
        }
        Ok(Some(turn))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns how many of 16 simultaneous logins succeed, and the seconds that they take.
    async fn log_in_together(logins: &Logins, login: impl AsyncFn()) -> (usize, u64) {
        let started = Instant::now();
        let attempt = async || {
            login().await;
            Ok(())
        };

        let results = join_all((0..16).map(|_| logins.run(attempt()))).await;
        (results.iter().flatten().count(), started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn logins_that_time_out_together_succeed_in_turn() {
        let logins = Logins::new(5 * SECOND, 30 * SECOND);
        let processor = tokio::sync::Mutex::new(());
        let login = async || {
            for _ in 0..10 {
                let _time_slice = processor.lock().await;
                tokio::time::sleep(SECOND / 10).await;
            }
        };

        assert_eq!(log_in_together(&logins, &login).await, (0, 5));
        assert_eq!(log_in_together(&logins, &login).await, (16, 16));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_server_fails_all_waiting_logins_after_one_timeout() {
        let logins = Logins::new(5 * SECOND, 30 * SECOND);

        for _ in 0..2 {
            assert_eq!(log_in_together(&logins, std::future::pending).await, (0, 5));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_turn_and_the_period_of_turns_are_bounded() {
        let logins = Logins::new(5 * SECOND, 30 * SECOND);
        let login = || tokio::time::sleep(4 * SECOND);
        log_in_together(&logins, std::future::pending).await;

        assert_eq!(log_in_together(&logins, login).await, (8, 32));

        tokio::time::sleep(SERIAL_PERIOD).await;
        assert_eq!(log_in_together(&logins, login).await, (16, 4));
    }
}
