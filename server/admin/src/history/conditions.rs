//! The conditions of channels that show only over time. Each node evaluates them with every sample of its history. The
//! overview, and so `kubemq top`, lists the result, and `kubemq_condition` exports it for the alert rules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kubemq_api::{Finding, FindingCode, Severity};
use kubemq_broker::{Channel, Kind, State};
use kubemq_formats::names::is_forward_queue;
use kubemq_gateway::Session;
use kubemq_gateway::inspect::lag::{Lag, topic_lags};
use kubemq_management::inventory::{ChannelFigures, Reports};
use kubemq_management::jobs::{self, JobState};
use kubemq_management::transactions::withheld_from_group;
use kubemq_runtime::Instant;
use kubemq_status::PackJob;
use kubemq_status::report::{Incident, OverdueMessage, OverduePackJob, SparedEvents};
use parking_lot::Mutex;
use tokio::task::coop::consume_budget;

use super::documents::CheckedDocuments;
use crate::describe::{api_kind, broker_kind, counted, finding};

/// How long consumers may settle nothing, and how long the lag of a group may grow, before that is reported.
const TREND_WINDOW: Duration = Duration::from_secs(60);
/// A group with a smaller lag is not behind.
const MIN_LAG: u64 = 100;
/// A job on packs that works is reported from this lag on.
const MAX_PACK_LAG: Duration = Duration::from_secs(15 * 60);
/// The max number of queues, of channels with stored events, and of groups that are watched.
const MAX_WATCHED: usize = 10_000;
/// One setting can make every channel expire before it is offloaded, so only this many are reported.
const MAX_EXPIRING_CHANNELS: usize = 10;

/// The result of the last evaluation. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Conditions(Arc<Mutex<Vec<Finding>>>);

impl Conditions {
    /// Returns the conditions of the channels that `may_see` accepts, and with `has_documents` the unreadable documents.
    pub(crate) fn visible(&self, has_documents: bool, may_see: impl Fn(Kind, &str) -> bool) -> Vec<Finding> {
        let mut all = self.0.lock().clone();
        all.retain(|it| has_documents || it.code != FindingCode::UnreadableDocument);
        all.retain(|it| it.kind.zip(it.subject.as_deref()).is_none_or(|(kind, name)| may_see(broker_kind(kind), name)));
        all
    }
}

/// The channels of one sample that need watching.
#[derive(Default)]
pub(super) struct Candidates {
    /// The queues with messages in flight that have no heartbeat, each with a counter that rises with every settlement.
    holding: Vec<(Arc<str>, u64)>,
    stored_events: Vec<Arc<str>>,
}

impl Candidates {
    pub(super) fn consider(&mut self, channel: &ChannelFigures) {
        let may_be_stuck = channel.held() > channel.activity.extended && !is_forward_queue(&channel.name);
        if channel.kind == Kind::Queue && may_be_stuck && self.holding.len() < MAX_WATCHED {
            self.holding.push((Arc::clone(&channel.name), channel.totals.settled + channel.totals.redelivered));
        }
        if channel.kind == Kind::EventsStore && channel.waiting >= MIN_LAG && self.stored_events.len() < MAX_WATCHED {
            self.stored_events.push(Arc::clone(&channel.name));
        }
    }
}

/// A channel and one of its consumer groups.
type Group = (Arc<str>, String);

/// What earlier samples have shown.
#[derive(Default)]
pub(super) struct Trends {
    /// The counter of each queue with messages in flight, and since when it has had that value.
    holding: BTreeMap<Arc<str>, (u64, Instant)>,
    /// The lags of each group during the last window.
    lags: BTreeMap<Group, VecDeque<(Instant, u64)>>,
    documents: CheckedDocuments,
}

impl Trends {
    /// Evaluates all conditions with a new sample, and publishes them in `conditions`.
    pub(super) async fn evaluate(
        &mut self,
        session: &Session,
        reports: &Reports,
        candidates: Candidates,
        conditions: &Conditions,
    ) {
        let now = session.runtime().clock.now();
        let mut findings = of_incidents(reports, now);
        findings.extend(self.documents.update(&session.gateway().catalog().documents()).await);

        let stuck = self.stuck_consumers(candidates.holding, now);
        findings.extend(of_overdue(reports.nodes.values().flat_map(|report| &report.overdue), &stuck));
        findings.extend(stuck);

        findings.extend(self.groups_behind(group_lags(session, &candidates.stored_events).await, now));
        findings.extend(reports.nodes.values().flat_map(|report| &report.pack_jobs).filter_map(of_pack_job));
        findings.extend(reports.nodes.values().flat_map(|report| &report.spared_events).map(of_spared_events));
        let unconfirmed = session.gateway().topic_settings().unconfirmed_compactions();
        findings.extend(unconfirmed.iter().map(|(topic, policy)| of_unconfirmed_compaction(topic, policy)));
        let ignored = session.gateway().topic_settings().ignored_topic_settings();
        findings.extend(ignored.iter().map(|(topic, keys)| of_ignored_settings(topic, keys)));
        let expiring = session.gateway().topic_settings().expiring_before_offload().await;
        findings.extend(expiring.iter().take(MAX_EXPIRING_CHANNELS).map(|channel| of_early_expiry(channel)));

        for job in jobs::list(session).await.0 {
            if let JobState::Waiting(reason) = &job.state {
                let summary = format!("The job on queue {} is waiting: {reason}.", job.spec.channel);
                let advice = "Fix the cause and the job goes on by itself, or cancel it.";
                let found = finding(FindingCode::JobWaiting, Severity::Warning, summary, advice);
                findings.push(about(Kind::Queue, &job.spec.channel, found));
            }
        }
        *conditions.0.lock() = findings;
    }

    fn stuck_consumers(&mut self, holding: Vec<(Arc<str>, u64)>, now: Instant) -> Vec<Finding> {
        let before = std::mem::take(&mut self.holding);
        let mut findings = Vec::new();
        for (queue, counter) in holding {
            let since = before.get(&queue).filter(|(known, _)| *known == counter).map_or(now, |(_, since)| *since);
            if now.since(since) >= TREND_WINDOW {
                let summary =
                    format!("The consumers of queue {queue} hold messages and have settled none for over a minute.");
                let advice = "See who holds them. For a binding, check its target. Otherwise restart that consumer, \
                              or set `processingTimeout` in a rule.";
                let found = finding(FindingCode::ConsumersStuck, Severity::Warning, summary, advice);
                findings.push(about(Kind::Queue, &queue, found));
            }
            self.holding.insert(queue, (counter, since));
        }
        findings
    }

    fn groups_behind(&mut self, current: Vec<(Group, u64)>, now: Instant) -> Vec<Finding> {
        let mut before = std::mem::take(&mut self.lags);
        let mut findings = Vec::new();
        for (group, lag) in current {
            let mut samples = before.remove(&group).unwrap_or_default();
            samples.push_back((now, lag));
            while samples.get(1).is_some_and(|(time, _)| now.since(*time) >= TREND_WINDOW) {
                samples.pop_front();
            }
            if samples.front().is_some_and(|(time, earlier)| now.since(*time) >= TREND_WINDOW && lag > *earlier) {
                let (channel, name) = &group;
                let summary = format!("Group {name} is falling behind in {channel}, by {} now.", counted(lag, "event"));
                let advice = "Start its subscribers or add some. A configured retention also removes unread events.";
                let found = finding(FindingCode::GroupBehind, Severity::Warning, summary, advice);
                findings.push(about(Kind::EventsStore, channel, found));
            }
            self.lags.insert(group, samples);
        }
        findings
    }
}

async fn group_lags(session: &Session, channels: &[Arc<str>]) -> Vec<(Group, u64)> {
    let state_reader = session.gateway().state();
    let of_channel = |name: &Arc<str>| {
        let groups =
            state_reader.read_local(|state| state.channel(Kind::EventsStore, name).map(|it| lagging_groups(state, it)));
        groups.unwrap_or_default().into_iter().map(|it| ((Arc::clone(name), it.name), it.lag)).collect::<Vec<_>>()
    };

    let mut lags = Vec::new();
    for name in channels {
        lags.extend(of_channel(name).into_iter().take(MAX_WATCHED - lags.len()));
        consume_budget().await;
    }
    lags
}

/// Returns the groups that could read [`MIN_LAG`] events now. More subscribers would not help one that waits behind a
/// transaction.
fn lagging_groups(state: &State, channel: &Channel) -> Vec<Lag> {
    let mut groups = topic_lags(state, channel);
    groups.retain(|it| it.kind == "group" && it.lag >= MIN_LAG);
    groups.retain(|it| it.lag >= MIN_LAG + withheld_from_group(state, channel, &it.name));
    groups
}

/// Reports each channel once for its rejections and once for its losses, whichever nodes saw them.
fn of_incidents(reports: &Reports, now: Instant) -> Vec<Finding> {
    let current = reports.nodes.values().flat_map(|report| &report.incidents);
    let silent = reports.last_known.values().flat_map(|(time, report)| {
        report.incidents.iter().filter(move |incident| incident.remaining > now.since(*time))
    });
    let mut unique = BTreeMap::new();
    unique.extend(silent.chain(current).map(|it| ((it.is_loss, it.kind, &it.channel), it)));
    let describe = |Incident { kind, channel, is_loss, cause, .. }: &Incident| {
        let name = if channel.is_empty() { "some channels" } else { channel.as_str() };
        let found = if *is_loss {
            let summary = format!("Messages of {name} were dropped in the last minute: {cause}.");
            let advice = "They are lost. Add or speed up consumers, or change the rule that drops them.";
            finding(FindingCode::MessagesDropped, Severity::Warning, summary, advice)
        } else {
            let summary = format!("Sends to {name} were rejected in the last minute: {cause}.");
            let advice = "If a limit is reached, add consumers or raise it. Otherwise correct the sender.";
            finding(FindingCode::SendsRejected, Severity::Error, summary, advice)
        };
        if channel.is_empty() { found } else { about(*kind, channel, found) }
    };
    unique.into_values().map(describe).collect()
}

/// Reports one overdue message of each queue that is not in `stuck` already.
fn of_overdue<'a>(messages: impl Iterator<Item = &'a OverdueMessage>, stuck: &[Finding]) -> Vec<Finding> {
    let mut reported = BTreeSet::<&str>::new();
    reported.extend(stuck.iter().filter_map(|found| found.subject.as_deref()));

    let mut findings = Vec::new();
    for OverdueMessage { queue, sequence, held_for } in messages {
        if reported.insert(queue.as_str()) {
            let time = counted(held_for.as_secs() / 60, "minute");
            let summary =
                format!("A consumer has held message {sequence} of queue {queue} for {time}, much longer than others.");
            let advice = "See who holds it, and restart that consumer or set `processingTimeout` in a rule.";
            let found = finding(FindingCode::ConsumersStuck, Severity::Warning, summary, advice);
            findings.push(about(Kind::Queue, queue, found));
        }
    }

    findings
}

/// Reports a job on packs that cannot go on, or is far behind.
fn of_pack_job(OverduePackJob { job, channel, lag, problem }: &OverduePackJob) -> Option<Finding> {
    let time = counted(lag.as_secs() / 60, "minute");
    if job == PackJob::Deletion.name() {
        // This job need not belong to a channel.
        let summary = format!("The bucket has not been cleaned up for {time}: {}.", problem.as_ref()?);
        let advice = "It retries by itself. Until it succeeds, objects that are no longer needed stay in the bucket.";
        return Some(finding(FindingCode::PackingBehind, Severity::Warning, summary, advice));
    }

    let (summary, advice) = match problem {
        Some(problem) => (
            format!("The {job} of {channel} has been due for {time} and cannot go on: {problem}."),
            "It retries by itself. Until it succeeds, the events stay as they are and take more disk space.",
        ),
        None if *lag >= MAX_PACK_LAG => (
            format!("The {job} of {channel} is {time} behind."),
            "It gives way to clients, and catches up when they send less. Until then, watch the free disk space.",
        ),
        None => return None,
    };

    Some(about(Kind::EventsStore, channel, finding(FindingCode::PackingBehind, Severity::Warning, summary, advice)))
}

fn of_spared_events(SparedEvents { channel, holder, is_group, events, other_holders }: &SparedEvents) -> Finding {
    let kind = if *is_group { "Group" } else { "Client" };
    let others = match other_holders {
        0 => String::new(),
        count => format!(" Such events are also unread at {}.", counted(*count, "other offset")),
    };
    let events = counted(*events, "event");
    let summary =
        format!("{kind} {holder} has not read {events} of {channel} that retention would otherwise delete.{others}");
    let advice = "Start that subscriber or binding, or remove its offset with `kubemq subscribers delete`. To delete \
                  unread events too, set `store.maxRetention` or the rule `maxAge`.";

    about(Kind::EventsStore, channel, finding(FindingCode::RetentionHeld, Severity::Warning, summary, advice))
}

fn of_unconfirmed_compaction(topic: &str, policy: &str) -> Finding {
    let summary = format!("Topic {topic} keeps every value, because its `cleanup.policy` dates from version 0.4.0.");
    let advice = format!(
        "To keep only the last value of each key, set it again: `kafka-configs.sh --bootstrap-server HOST:PORT --alter \
         --topic {topic} --add-config 'cleanup.policy=[{policy}]'`."
    );

    about(Kind::EventsStore, topic, finding(FindingCode::CompactionUnconfirmed, Severity::Warning, summary, &advice))
}

fn of_ignored_settings(topic: &str, keys: &[&str]) -> Finding {
    let summary = format!("Topic {topic} has settings without effect: {}.", keys.join(", "));
    let advice = format!(
        "Do not rely on them. To remove them, run `kafka-configs.sh --bootstrap-server HOST:PORT --alter --topic {topic} \
         --delete-config {}`.",
        keys.join(",")
    );

    about(Kind::EventsStore, topic, finding(FindingCode::TopicSettingIgnored, Severity::Warning, summary, &advice))
}

fn of_early_expiry(channel: &str) -> Finding {
    let summary = format!("Retention deletes the events of {channel} before they are old enough to be offloaded.");
    let advice = "To keep them longer, raise `store.maxRetention`, the rule's `maxAge` or the topic's `retention.ms`. If \
                  this is intended, set `offloadAfter: off` in a rule.";

    about(Kind::EventsStore, channel, finding(FindingCode::ExpiresBeforeOffload, Severity::Warning, summary, advice))
}

fn about(kind: Kind, channel: &str, found: Finding) -> Finding {
    Finding { subject: Some(channel.to_owned()), kind: Some(api_kind(kind)), ..found }
}

#[cfg(test)]
mod tests {
    use kubemq_formats::Subscriber;
    use kubemq_formats::batches::ProducerSequence;
    use kubemq_node::Formation;
    use kubemq_port_kafka::types::*;
    use kubemq_proto::kafka::Record;
    use kubemq_proto::subscribe::Position;

    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn consumers_are_stuck_after_a_minute_without_a_settlement() {
        let mut trends = Trends::default();
        let samples = [(0, 1), (50, 2), (100, 2), (110, 2), (120, 3)];
        let found = samples.map(|(time, counter)| trends.stuck_consumers(vec![("q".into(), counter)], at(time)).len());
        assert_eq!(found, [0, 0, 0, 1, 0]);
    }

    #[test]
    fn a_queue_with_overdue_messages_is_reported_once() {
        let held_for = Duration::from_secs(130);
        let messages = [7, 8].map(|sequence| OverdueMessage { queue: "q".to_owned(), sequence, held_for });

        let found = of_overdue(messages.iter(), &[]);

        assert_eq!(found.len(), 1);
        assert!(found[0].summary.contains("message 7 of queue q for 2 minutes"));
        assert!(of_overdue(messages.iter(), &found).is_empty());
    }

    #[test]
    fn a_job_on_packs_is_reported_if_it_has_a_problem_or_a_long_lag() {
        let summary = |minutes: u64, problem: Option<&str>| {
            let job = OverduePackJob {
                job: "packing".to_owned(),
                channel: "log".to_owned(),
                lag: Duration::from_secs(minutes * 60),
                problem: problem.map(str::to_owned),
            };
            of_pack_job(&job).map(|found| found.summary)
        };

        assert_eq!(summary(14, None), None);
        assert_eq!(summary(15, None).unwrap(), "The packing of log is 15 minutes behind.");
        assert_eq!(
            summary(1, Some("no space")).unwrap(),
            "The packing of log has been due for 1 minute and cannot go on: no space."
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_group_is_not_behind_by_the_events_that_a_transaction_holds_back() {
        let (node, _, kafka) = crate::tests::start(Formation::Standalone).await;
        node.ready().await;
        let session = node.session();
        let kafka = kafka.session(&session, "test");
        let to = TopicPartition { topic: "t".to_owned(), partition: 1 };
        let batch =
            |count| ProduceBatch { to: to.clone(), records: vec![Record::default(); count], ..Default::default() };
        let lagging =
            async || Vec::from_iter(group_lags(&session, &["t".into()]).await.into_iter().map(|((_, group), _)| group));

        kafka
            .admin()
            .create_topic(&NewTopic { name: "t".to_owned(), partitions: 2, config: Vec::new() }, false)
            .await
            .unwrap();
        kafka.producer().produce(vec![batch(100)]).await.await.remove(0).unwrap();
        let stated = TransactionalProducer { name: "id".to_owned(), id: -1, epoch: -1 };
        let producer = kafka.transactions().init_transactions(&stated, 600_000, Duration::MAX).await.unwrap();
        kafka.transactions().add_partitions(&producer, std::slice::from_ref(&to)).await.remove(0).unwrap();
        let sequence = ProducerSequence { id: producer.id, epoch: producer.epoch, sequence: 0 };
        let open = ProduceBatch { producer: Some(sequence), is_transactional: true, ..batch(200) };
        kafka.producer().produce(vec![open]).await.await.remove(0).unwrap();

        for (group, offset) in [("slow", 0), ("uncommitted", 150), ("waiting", 100)] {
            let outsider = Membership { group: group.to_owned(), generation: -1, member: MemberIdentity::default() };
            let offsets = vec![CommittedOffset { at: to.clone(), offset, metadata: String::new() }];
            assert_eq!(kafka.offsets().commit_offsets(outsider, offsets).await, [Ok(())]);
        }
        let native = Subscriber { client: "c".into(), channel: "t".into(), group: "native".into() };
        let subscription = session.stored_events().subscribe_stored(&native, Position::New).await.unwrap();
        drop(subscription);
        assert_eq!(lagging().await, ["slow", "uncommitted"]);

        kafka.transactions().end_transaction(&producer, true).await.unwrap();
        assert_eq!(lagging().await, ["native", "slow", "uncommitted", "waiting"]);
        node.stop().await;
    }

    #[test]
    fn a_group_is_behind_while_its_lag_grows() {
        let mut trends = Trends::default();
        let samples = [(0, 100), (30, 300), (60, 400), (90, 250)];
        let found =
            samples.map(|(time, lag)| trends.groups_behind(vec![(("e".into(), "g".into()), lag)], at(time)).len());
        assert_eq!(found, [0, 0, 1, 0]);
    }
}
