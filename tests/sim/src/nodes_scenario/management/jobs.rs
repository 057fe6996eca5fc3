//! Rounds of jobs. Each fills a new queue and starts a job on it, which a consumer may compete with and the operator may
//! cancel. In the end every message must be in exactly one place, and the job's counts must say so.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use kubemq_broker::{Kind, Operation, Outcome};
use kubemq_formats::{Dequeued, Message};
use kubemq_gateway::audit::AuditRecord;
use kubemq_gateway::receive::Take;
use kubemq_management::ManagementError;
use kubemq_management::browse::Browse;
use kubemq_management::jobs::{self, Job, JobAction, JobSpec, JobState};
use kubemq_management::scan::Start;
use parking_lot::Mutex;

use super::super::clients::{CLIENT, Client};
use super::{Scenario, count_records};
use crate::cluster::CONVERGENCE_TIMEOUT;
use crate::run::PlantedBug;

/// The number of queues that the dead letters of a redrive come from.
const ORIGINS: u64 = 3;
/// The max number of rounds of one operator. The catalog keeps only the last 100 jobs.
const MAX_ROUNDS: usize = 40;

/// What happened in one round, as far as its clients know.
pub(super) struct Round {
    queue: String,
    action: JobAction,
    /// The messages whose send was confirmed.
    stored: BTreeSet<u64>,
    /// Whether the start of the job was confirmed.
    is_started: bool,
    /// What the consumer acknowledged, if there was one.
    consumed: Option<Consumed>,
}

#[derive(Clone, Default)]
struct Consumed {
    /// The messages for which an ack was sent.
    acked: BTreeSet<u64>,
    /// How many messages the confirmed acks removed.
    removed: u64,
    /// How many messages are in acks with an unknown outcome.
    unknown: u64,
}

/// Returns whether the job selects a message.
fn is_picked(number: u64) -> bool {
    !number.is_multiple_of(5)
}

/// Runs rounds until the time is up.
pub(super) async fn run_rounds(client: Client) -> Vec<Round> {
    let mut rounds = Vec::new();
    while client.is_running() && rounds.len() < MAX_ROUNDS {
        let action = [JobAction::Redrive, JobAction::Move, JobAction::Delete][client.below(3)];
        let queue = format!("source-{}-{}", client.number, rounds.len());
        let mut round = Round { queue, action, stored: BTreeSet::new(), is_started: false, consumed: None };
        round.run(&client).await;
        rounds.push(round);
        client.sleep_up_to(300).await;
    }
    rounds
}

/// Waits until all jobs have ended, and returns them.
pub(super) async fn wait_until_ended(scenario: &Scenario) -> Result<Vec<Job>, String> {
    let world = scenario.cluster.world();
    for _ in 0..CONVERGENCE_TIMEOUT.as_secs() {
        let jobs = scenario.read(|session, _| async move { Ok(jobs::list(&session).await.0) }).await?;
        if jobs.iter().all(|job| job.finished_at.is_some()) {
            return Ok(jobs);
        }
        world.sleep(Duration::from_secs(1)).await;
    }
    Err("a job did not end after the faults".to_owned())
}

impl Round {
    /// Returns the queue that the job sends a message to.
    fn target(&self, number: u64) -> String {
        let origin = if self.action == JobAction::Redrive { number % ORIGINS } else { 0 };
        format!("{}.target-{origin}", self.queue)
    }

    fn message(&self, number: u64) -> Message {
        let tags = [("x-source", self.target(number)), ("x-error", "rejected".to_owned())];
        Message {
            id: number.to_string(),
            client: CLIENT.to_owned(),
            channel: self.queue.clone(),
            body: if is_picked(number) { "picked" } else { "left" }.into(),
            tags: tags.map(|(name, value)| (name.to_owned(), value)).into(),
            ..Message::default()
        }
    }

    async fn run(&mut self, client: &Client) {
        let scenario = &client.scenario;
        let messages: Vec<Message> = (0..20 + client.rng.below(150)).map(|number| self.message(number)).collect();
        // A binding's dead letter has an origin only if that queue exists.
        let origins = (0..ORIGINS).filter(|_| self.action == JobAction::Redrive).map(|number| self.target(number));
        let origins: Vec<String> = origins.collect();
        let sent = scenario.manage(client.node(), |session, _| async move {
            for origin in origins {
                session.channel_admin().create_channel("", Kind::Queue, &origin).await.ok()?;
            }
            Some(session.sender().send_all(messages.into_iter().map(Into::into)).await)
        });
        let Some(Some(sent)) = sent.await else { return };
        self.stored = (0..).zip(sent).filter(|(_, sent)| sent.result.is_ok()).map(|(number, _)| number).collect();

        let spec = JobSpec {
            action: self.action,
            channel: self.queue.clone(),
            to: (self.action == JobAction::Move).then(|| self.target(0)),
            text: Some("picked".to_owned()),
            // Low enough for a job to take many steps, so that leader changes interrupt it.
            rate: u32::try_from(30 + client.rng.below(100)).ok(),
            ..JobSpec::default()
        };
        let started = scenario.manage(client.node(), |session, _| async move { jobs::start(&session, spec).await });
        let Some(Ok(job)) = started.await else { return };
        self.is_started = true;
        let has_consumer = client.rng.below(3) == 0;
        let consume = async { if has_consumer { Some(self.consume(client).await) } else { None } };
        self.consumed = join(Box::pin(consume), Box::pin(self.follow(client, job))).await.0;
    }

    /// Polls the job until it ends, and sometimes cancels it.
    async fn follow(&self, client: &Client, mut job: Job) {
        let (scenario, queue) = (&client.scenario, self.queue.clone());
        if scenario.planted_bug == PlantedBug::UncountedStep {
            let uncounted = scenario.cluster.call(client.node(), super::CALL_TIMEOUT, |running| async move {
                let replica = running.node.replica();
                let queue = replica.shared_state().read(|state| Some(state.channel(Kind::Queue, &queue)?.id()))?;
                let settle = Operation::Ack { channel: queue, sequences: kubemq_broker::Sequences::one(20) };
                replica.proposer().submit(vec![settle.to_bytes()]).await.ok()
            });
            uncounted.await;
        }
        while job.finished_at.is_none() && client.is_running() {
            client.sleep_up_to(600).await;
            let (id, cancels) = (job.id.clone(), client.rng.below(25) == 0);
            let response = scenario.manage(client.node(), |session, _| async move {
                if cancels { jobs::cancel(&session, &id).await } else { jobs::get(&session, &id).await }
            });
            let Some(Ok(current)) = response.await else { continue };
            if cancels && current.finished_at.is_none() {
                scenario.cluster.world().fail(format!("a job goes on after it was canceled: {current:?}"));
            }
            job = current;
        }
    }

    /// Takes some messages a few times, holds them for a while, and acks or releases them.
    async fn consume(&self, client: &Client) -> Consumed {
        let consumed = Arc::new(Mutex::new(Consumed::default()));
        for _ in 0..4 {
            let (queue, consumed, acks) = (self.queue.clone(), Arc::clone(&consumed), client.rng.below(2) == 0);
            let hold_for = Duration::from_millis(client.rng.below(500));
            let consuming = client.scenario.manage(client.node(), |session, _| async move {
                let mut held =
                    session.receiver().take(Take::new(queue, 12, session.after(Duration::ZERO))).await.ok()?;
                let messages: Vec<Dequeued> = held.messages().ok()?;
                session.runtime().clock.sleep(hold_for).await;
                if !acks || messages.is_empty() {
                    return None;
                }
                consumed.lock().acked.extend(messages.iter().filter_map(|it| it.message.id.parse::<u64>().ok()));
                consumed.lock().unknown += messages.len() as u64;
                let [Outcome::Settled { count }] = held.ack_all().await.ok()?[..] else { return None };
                let mut consumed = consumed.lock();
                (consumed.removed, consumed.unknown) =
                    (consumed.removed + count, consumed.unknown - messages.len() as u64);
                Some(())
            });
            consuming.await;
            client.sleep_up_to(200).await;
        }
        consumed.lock().clone()
    }

    /// Compares the queues of the round with its job and with the audit trail.
    pub(super) async fn check(&self, scenario: &Scenario, jobs: &[Job], trail: &[AuditRecord]) -> Result<(), String> {
        let (queue, job) = (&self.queue, jobs.iter().find(|job| job.spec.channel == self.queue));
        let fail = |what: String| Err(format!("{queue}: {what}; {job:?}"));
        let is_start =
            |it: &&AuditRecord| it.event.action == "job.start" && it.event.target == format!("queues/{queue}");
        let starts = trail.iter().filter(is_start).count();
        if starts != usize::from(job.is_some()) || (self.is_started && job.is_none()) {
            return fail(format!("the start of the job has {starts} audit records"));
        }
        let mut places = BTreeMap::new();
        let targets: BTreeSet<String> = (0..ORIGINS).map(|number| self.target(number)).collect();
        for place in targets.iter().chain([queue]) {
            for number in scenario.numbers_in(place).await? {
                if places.insert(number, place).is_some() {
                    return fail(format!("message {number} is stored twice"));
                }
                if place != queue && (!is_picked(number) || *place != self.target(number)) {
                    return fail(format!("message {number} does not belong in {place}"));
                }
            }
        }
        let consumed = self.consumed.clone().unwrap_or_default();
        let is_deleted = |number: u64| self.action == JobAction::Delete && is_picked(number) && job.is_some();
        let is_lost = |it: &&u64| !places.contains_key(it) && !consumed.acked.contains(it) && !is_deleted(**it);
        if let Some(number) = self.stored.iter().find(is_lost) {
            return fail(format!("message {number} is lost"));
        }
        let Some(job) = job else { return Ok(()) };

        let leader = scenario.cluster.running(scenario.leader().await?).ok_or("the leader is down")?;
        let sent =
            leader.node.gateway().state().read_local(|state| Some(state.channel(Kind::Queue, queue)?.totals().sent));
        let left = places.values().filter(|place| **place == queue).count() as u64;
        let taken = sent.unwrap_or(0) - left - consumed.removed;
        let moved = if self.action == JobAction::Delete { job.done } else { places.len() as u64 - left };
        if job.done != moved || !(job.done..=job.done + consumed.unknown).contains(&taken) {
            return fail(format!("the count is wrong: {taken} messages left the queue, and {moved} arrived"));
        }
        let is_left = |number: &&u64| is_picked(**number) && places.get(number) == Some(&queue);
        let overlooked = self.stored.iter().filter(is_left).count() as u64;
        match job.state {
            JobState::Canceled if count_records(trail, "job.cancel", &job.id) > 0 => Ok(()),
            // Only the messages that a consumer held may be skipped.
            JobState::Done if overlooked <= job.skipped && (self.consumed.is_some() || job.skipped == 0) => Ok(()),
            _ => fail(format!("the job ended wrongly, with {overlooked} matches left")),
        }
    }
}

impl Scenario {
    /// Returns the numbers of the messages in a queue, which need not exist.
    async fn numbers_in(&self, queue: &str) -> Result<Vec<u64>, String> {
        let queue = queue.to_owned();
        self.read(|session, management| async move {
            let (mut browse, mut numbers) = (Browse::default(), Vec::new());
            loop {
                let page = match management.browser.search(&session, Kind::Queue, &queue, &browse).await {
                    Err(ManagementError::NotFound(_)) => return Ok(numbers),
                    page => page?,
                };
                numbers.extend(page.items.iter().filter_map(|found| found.stored.message.id.parse::<u64>().ok()));
                let Some(next) = page.next else { return Ok(numbers) };
                browse.start = Start::Position(next);
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes_scenario::scripted::scripted;

    /// A job without a rate always has a step in progress, whose messages the previous leader claims at the next one.
    #[test]
    fn a_new_leader_does_not_skip_the_messages_of_the_previous_leaders_last_step() {
        const MESSAGES: usize = 8_000;
        scripted(|scenario, _| async move {
            let message = Message { client: "c".into(), channel: "q".into(), body: "x".into(), ..Message::default() };
            for _ in 0..3 {
                let (message, leader) = (message.clone(), scenario.leader().await?);
                let started = scenario.read(|session, _| async move {
                    session.sender().send_all(vec![message.into(); MESSAGES]).await;
                    let spec = JobSpec { action: JobAction::Delete, channel: "q".into(), ..JobSpec::default() };
                    jobs::start(&session, spec).await
                });
                started.await?;
                let successor = scenario.cluster.raft_id(leader % 3 + 1);
                let transfer = scenario.cluster.call(leader, Duration::from_secs(5), move |running| async move {
                    running.node.raft().transfer_leader(successor).await.ok();
                });
                transfer.await;
                let job = wait_until_ended(&scenario).await?.remove(0);
                assert_eq!((job.done, job.skipped), (MESSAGES as u64, 0));
            }
            Ok(())
        });
    }
}
