//! Combines several targets into one: each message goes to all of them, or to one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};

use crate::target::InputFormat;
use crate::{Failure, FailureClass, Field, Progress, Request, Response, Target, Values, WaitScope};

/// The binding `properties` that control how messages are distributed among targets.
pub(crate) const FIELDS: &[Field] = &[
    Field::choice(
        "target_mode",
        &["replicate", "load-balance", "failover"],
        "with several targets: send each message to all of them, to one in round-robin order, or to the first that \
         is available",
    )
    .default("replicate"),
    Field::choice(
        "ack_mode",
        &["all", "any"],
        "with `replicate`: whether a message is acknowledged once all targets have confirmed it, or once any has",
    )
    .default("all"),
    Field::flag("load_balancing", "the same as `target_mode: load-balance`").aliases(&["load-balancing"]),
];

/// Combines targets into one. A single target is returned unchanged.
pub(super) fn combine(mut targets: Vec<Arc<dyn Target>>, properties: &Values) -> Arc<dyn Target> {
    if targets.len() == 1
        && let Some(only) = targets.pop()
    {
        return only;
    }
    match properties.text("target_mode") {
        "failover" => Arc::new(AnyTarget { targets, round_robin: None }),
        "load-balance" => Arc::new(AnyTarget { targets, round_robin: Some(AtomicUsize::new(0)) }),
        _ if properties.flag("load_balancing") => {
            Arc::new(AnyTarget { targets, round_robin: Some(AtomicUsize::new(0)) })
        }
        _ => Arc::new(AllTargets { targets, one_is_enough: properties.text("ack_mode") == "any" }),
    }
}

/// Returns whether a message is confirmed only once every target has it.
pub(super) fn needs_all(properties: &Values) -> bool {
    let goes_to_one =
        matches!(properties.text("target_mode"), "failover" | "load-balance") || properties.flag("load_balancing");
    !goes_to_one && properties.text("ack_mode") != "any"
}

struct AllTargets {
    targets: Vec<Arc<dyn Target>>,
    /// Whether one successful target is enough, in which case failures of the others are ignored.
    one_is_enough: bool,
}

impl AllTargets {
    /// An outage takes precedence over a rejection, so that a message is not given up before every target has seen it.
    fn combine(&self, results: Vec<Result<Response, Failure>>) -> Result<Response, Failure> {
        let rank = |result: &Result<Response, Failure>| match result {
            Ok(_) if self.one_is_enough => 0,
            Err(failure) if failure.is_ambiguous() => 2,
            Err(failure) if failure.class() == FailureClass::Unavailable => 1,
            Err(failure) if failure.class() == FailureClass::Retryable => 3,
            Err(_) => 4,
            Ok(_) => 5,
        };

        let reason = results.iter().flatten().find_map(Response::unapplied_reason).unwrap_or_default().to_owned();
        let response = results.into_iter().min_by_key(rank).unwrap_or_else(|| Ok(Response::default()))?;

        Ok(response.unapplied_if(!reason.is_empty(), &reason))
    }
}

#[async_trait]
impl Target for AllTargets {
    fn input_format(&self) -> InputFormat {
        input_format(&self.targets)
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.resume(request, &mut Progress::default()).await
    }

    /// Executes the request on the targets that have not confirmed it yet, and returns the first target's response.
    fn resume<'a>(&'a self, request: Request, progress: &'a mut Progress) -> BoxFuture<'a, Result<Response, Failure>> {
        // Each target has a part that holds its confirmation, and within that a part for its own use.
        let unstarted = || Progress { parts: vec![Progress::default()], ..Progress::default() };
        progress.parts.resize_with(self.targets.len(), unstarted);
        let mut attempts = Vec::with_capacity(self.targets.len());
        for (target, part) in self.targets.iter().zip(&mut progress.parts) {
            let request = request.clone();
            attempts.push(async move {
                if let Some(response) = &part.response {
                    return Ok((**response).clone());
                }
                let response = target.resume(request, &mut part.parts[0]).await?;
                part.response = Some(Box::new(response.clone()));
                Ok::<_, Failure>(response)
            });
        }
        join_all(attempts).map(|results| self.combine(results)).boxed()
    }

    fn wait_scope(&self, request: &Request) -> WaitScope {
        wait_scope(&self.targets, request)
    }

    fn max_duration(&self) -> Duration {
        self.targets.iter().map(|target| target.max_duration()).max().unwrap_or_default()
    }

    async fn probe(&self) -> Result<(), Failure> {
        probe(&self.targets, self.one_is_enough).await
    }

    async fn close(&self) {
        join_all(self.targets.iter().map(|target| target.close())).await;
    }
}

struct AnyTarget {
    targets: Vec<Arc<dyn Target>>,
    /// The round-robin counter; `None` for failover, which always starts at the first target.
    round_robin: Option<AtomicUsize>,
}

#[async_trait]
impl Target for AnyTarget {
    fn input_format(&self) -> InputFormat {
        input_format(&self.targets)
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        self.resume(request, &mut Progress::default()).await
    }

    /// Executes the request on one target, skipping those that are unavailable.
    fn resume<'a>(&'a self, request: Request, progress: &'a mut Progress) -> BoxFuture<'a, Result<Response, Failure>> {
        let count = self.targets.len();
        let first =
            self.round_robin.as_ref().map_or(0, |round_robin| round_robin.fetch_add(1, Ordering::Relaxed) % count);
        progress.parts.resize_with(count, Progress::default);
        async move {
            let mut result = Err(Failure::permanent("the binding has no target"));
            for index in (first..count).chain(0..first) {
                result = self.targets[index].resume(request.clone(), &mut progress.parts[index]).await;
                if !result.as_ref().is_err_and(|failure| failure.class() == FailureClass::Unavailable) {
                    break;
                }
            }
            result
        }
        .boxed()
    }

    fn wait_scope(&self, request: &Request) -> WaitScope {
        wait_scope(&self.targets, request)
    }

    fn max_duration(&self) -> Duration {
        self.targets.iter().map(|target| target.max_duration()).sum()
    }

    async fn probe(&self) -> Result<(), Failure> {
        probe(&self.targets, true).await
    }

    async fn close(&self) {
        join_all(self.targets.iter().map(|target| target.close())).await;
    }
}

async fn probe(targets: &[Arc<dyn Target>], one_is_enough: bool) -> Result<(), Failure> {
    let probes = join_all(targets.iter().map(|target| target.probe())).await;
    probes.into_iter().reduce(if one_is_enough { Result::or } else { Result::and }).unwrap_or(Ok(()))
}

/// Returns the widest scope among the targets. A wait for hosts covers the messages that go to the same ones.
fn wait_scope(targets: &[Arc<dyn Target>], request: &Request) -> WaitScope {
    let combine = |first, second| match (first, second) {
        (WaitScope::Host(first), WaitScope::Host(second)) => WaitScope::Host(format!("{first} and {second}")),
        (first, second) => WaitScope::max(first, second),
    };
    targets.iter().map(|target| target.wait_scope(request)).reduce(combine).unwrap_or(WaitScope::Binding)
}

fn input_format(targets: &[Arc<dyn Target>]) -> InputFormat {
    targets.first().map_or(InputFormat::Requests, |target| target.input_format())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the requests that it executed. `Err` simulates an unavailable target.
    struct CountingTarget(Result<AtomicUsize, ()>);

    #[async_trait]
    impl Target for CountingTarget {
        async fn execute(&self, _: Request) -> Result<Response, Failure> {
            let count = self.0.as_ref().map_err(|()| Failure::unavailable("gone"))?;
            count.fetch_add(1, Ordering::Relaxed);
            Ok(Response::done())
        }

        async fn probe(&self) -> Result<(), Failure> {
            self.0.as_ref().map(|_| ()).map_err(|()| Failure::unavailable("gone"))
        }
    }

    /// Sends six messages to three targets, some of which may be unavailable, and returns how many each received.
    async fn distribute(settings: &[(&str, &str)], available: [bool; 3]) -> (bool, [usize; 3]) {
        let targets = available
            .map(|is_available| Arc::new(CountingTarget(if is_available { Ok(AtomicUsize::new(0)) } else { Err(()) })));
        let properties = Values::check(&[FIELDS], settings.iter().copied()).unwrap();
        let joined = combine(targets.iter().map(|target| Arc::clone(target) as Arc<dyn Target>).collect(), &properties);
        let mut is_done = joined.probe().await.is_ok();
        for _ in 0..6 {
            is_done &= joined.execute(Request::default()).await.is_ok();
        }
        (is_done, targets.each_ref().map(|target| target.0.as_ref().map_or(0, |count| count.load(Ordering::Relaxed))))
    }

    #[tokio::test]
    async fn retry_skips_the_targets_that_have_confirmed() {
        let targets = [Ok(AtomicUsize::new(0)), Err(())].map(|count| Arc::new(CountingTarget(count)));
        let properties = Values::check(&[FIELDS], []).unwrap();
        let joined = combine(targets.iter().map(|target| Arc::clone(target) as Arc<dyn Target>).collect(), &properties);
        let mut progress = Progress::default();
        for _ in 0..3 {
            joined.resume(Request::default(), &mut progress).await.unwrap_err();
        }
        assert_eq!(targets[0].0.as_ref().unwrap().load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn messages_go_to_all_targets_or_to_one() {
        assert_eq!(distribute(&[], [true; 3]).await, (true, [6, 6, 6]));
        assert_eq!(distribute(&[], [true, false, true]).await, (false, [6, 0, 6]));
        assert_eq!(distribute(&[("ack_mode", "any")], [true, false, true]).await, (true, [6, 0, 6]));
        assert_eq!(distribute(&[("load-balancing", "true")], [true; 3]).await, (true, [2, 2, 2]));
        assert_eq!(distribute(&[("target_mode", "load-balance")], [true, false, true]).await, (true, [2, 0, 4]));
        assert_eq!(distribute(&[("target_mode", "failover")], [false, true, true]).await, (true, [0, 6, 0]));
        assert!(!distribute(&[("target_mode", "failover")], [false; 3]).await.0);
    }
}
