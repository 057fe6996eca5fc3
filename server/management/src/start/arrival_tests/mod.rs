//! Every way into a queue, on a standalone node with its management layer. Failovers are covered by the simulation.

mod cases;
mod table;

use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_formats::{Dequeued, Enqueue, Message, Policy};
use kubemq_gateway::receive::Take;
use kubemq_gateway::send::{DeadLetter, Origin};
use kubemq_gateway::settle::Held;
use kubemq_gateway::{Error, Session};
use kubemq_node::Node;
use kubemq_policy::routing::Routing;
use kubemq_policy::rules::Rule;
use kubemq_storage::fs::MemoryDisk;
use serde_json::{Value, json};

use super::Management;
use super::tests::{options, start_with, wait_until};
use crate::browse::Browse;
use crate::correct::{Correction, correct};
use crate::jobs::{self, JobAction, JobSpec};
use crate::scan::StoredMessage;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A way into a queue. A binding's target sends as a client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Client,
    Schedule,
    FanOut,
    AckAndSend,
    Requeue,
    RequeuedDeadLetter,
    Move,
    Redrive,
    RedrivenOfBinding,
    Correction,
    ReceiveLimit,
    Expiry,
    Binding,
    Parked,
}

struct Fixture {
    node: Node,
    management: Management,
    session: Session,
}

fn message(queue: &str, id: &str, tags: &[(&str, &str)]) -> Message {
    let tags = tags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Message { id: id.into(), client: "c".into(), channel: queue.into(), body: "x".into(), tags, ..Message::default() }
}

fn record(kind: Option<Kind>, channel: &str) -> DeadLetter {
    let origin = Origin { kind, channel: channel.to_owned(), binding: Some("b".to_owned()), ..Origin::default() };
    DeadLetter { reason: "status 400".to_owned(), attempts: Some(3), origin }
}

impl Fixture {
    async fn start() -> Self {
        let options = kubemq_node::Options { routing: Routing::enabled(None), ..options() };
        let (node, management) = start_with(options, Default::default(), &MemoryDisk::default()).await;
        Self { session: node.session(), node, management }
    }

    /// Sets the rule of `queue`, and those of the queues that messages come from.
    fn set_rule(&self, queue: &str, spec: Value) {
        let rules = [
            (queue, spec),
            ("live", json!({"orderBy": "tags.old", "maxAge": "1d"})),
            ("dying", json!({"orderBy": "tags.old", "maxReceiveCount": 1, "deadLetterQueue": "dead"})),
            ("expiring", json!({"maxAge": "1s", "onExpiry": "dead_letter", "deadLetterQueue": queue})),
        ];
        let rule =
            |(pattern, spec): (&str, Value)| Some(Rule::new("queues", pattern, spec.as_object()?.clone()).unwrap());
        self.node.gateway().state().rules().set_file_rules(rules.into_iter().filter_map(rule).collect());
    }

    async fn send(&self, message: impl Into<Enqueue>) {
        self.session.sender().send(message.into()).await.result.unwrap();
    }

    async fn take(&self, queue: &str, max: usize) -> (Held, Vec<Dequeued>) {
        let mut held = self.session.receiver().take(Take::new(queue, max, self.session.after(TIMEOUT))).await.unwrap();
        let messages = held.messages().unwrap();
        (held, messages)
    }

    /// Takes the next message and rejects it.
    async fn fail(&self, queue: &str) {
        let (mut held, messages) = self.take(queue, 1).await;
        held.nack(&[messages[0].sequence]).await.unwrap();
    }

    async fn requeue(&self, from: &str, to: &str) {
        let (mut held, messages) = self.take(from, 1).await;
        let outcomes =
            held.requeue(&[messages[0].sequence], self.session.settler().destination("c", to).unwrap()).await;
        assert_eq!(Error::first_of(&outcomes.unwrap()), None);
    }

    /// Runs a job to its end, and returns how many messages it moved.
    async fn run(&self, action: JobAction, from: &str, to: Option<&str>) -> u64 {
        let spec = JobSpec { action, channel: from.to_owned(), to: to.map(str::to_owned), ..JobSpec::default() };
        let id = jobs::start(&self.session, spec).await.unwrap().id;
        wait_until(async || jobs::get(&self.session, &id).await.unwrap().finished_at.is_some()).await;
        jobs::get(&self.session, &id).await.unwrap().done
    }

    async fn browse(&self, queue: &str) -> Vec<StoredMessage> {
        let page = self.management.browser.search(&self.session, Kind::Queue, queue, &Browse::default()).await;
        page.map(|page| page.items.into_iter().map(|found| found.stored).collect()).unwrap_or_default()
    }

    async fn ids(&self, queue: &str) -> Vec<String> {
        self.browse(queue).await.into_iter().map(|stored| stored.message.id).collect()
    }

    /// Brings a message into the queue that it names. On its way it has had a failed delivery and another key.
    async fn arrive(&self, way: Way, mut message: Message) -> Result<(), Error> {
        message.tags.insert("old".to_owned(), "key".to_owned());
        let session = &self.session;
        let queue = &message.channel.clone();
        let via = |channel: &str| Message { channel: channel.to_owned(), ..message.clone() };
        match way {
            Way::Requeue | Way::Move => self.send_and_fail(via("live").into()).await,
            Way::RequeuedDeadLetter | Way::Redrive | Way::Correction | Way::Parked => {
                self.send_and_fail(via("dying").into()).await;
            }
            _ => {}
        }
        match way {
            Way::Client => _ = session.sender().send(message.into()).await.result?,
            Way::Schedule => {
                let (publish, pending) = session.sender().prepare_send(Kind::Queue, message.into()).unwrap();
                let outcomes = self.node.gateway().proposer().submit(vec![publish.to_bytes()]).await;
                pending.finish(session.gateway(), outcomes).result?;
            }
            Way::FanOut => {
                _ = session.sender().send_all_routed([via(&format!("{queue};copy")).into()]).await.remove(0).result?
            }
            Way::AckAndSend => {
                self.send(via("live")).await;
                let (mut held, taken) = self.take("live", 1).await;
                let result = session.settler().replace(&mut held, taken[0].sequence, message.into()).await.result;
                assert_eq!(held.holds(taken[0].sequence), result.is_err(), "a rejection leaves the message held");
                assert_eq!(self.ids("live").await.len(), usize::from(result.is_err()));
                held.ack_all().await.unwrap();
                result?;
            }
            Way::Requeue => self.requeue("live", queue).await,
            Way::RequeuedDeadLetter => self.requeue("dead", queue).await,
            Way::Move => assert_eq!(self.run(JobAction::Move, "live", Some(queue)).await, 1),
            Way::Redrive => assert_eq!(self.run(JobAction::Redrive, "dead", Some(queue)).await, 1),
            Way::RedrivenOfBinding => {
                session.sender().send_dead_letter(via("dead").into(), &record(Some(Kind::Queue), queue)).await.result?;
                assert_eq!(self.run(JobAction::Redrive, "dead", None).await, 1);
            }
            Way::Correction => {
                let sequence = self.browse("dead").await[0].sequence.unwrap();
                let correction = Correction { to: Some(queue.clone()), body: Some("y".into()), ..Default::default() };
                correct(session, "dead", sequence, correction).await.unwrap();
            }
            Way::ReceiveLimit => {
                let policy = Policy { max_receive_count: 1, dead_letter_queue: queue.clone(), ..Policy::default() };
                self.send_and_fail(Enqueue { policy: Some(policy), ..via("live").into() }).await;
            }
            Way::Expiry => {
                self.send(via("expiring")).await;
                let is_removed = async || {
                    session.receiver().peek(Take::new("expiring", 1, session.after(Duration::ZERO))).await.unwrap();
                    self.ids("expiring").await.is_empty()
                };
                wait_until(is_removed).await;
            }
            Way::Binding => {
                _ = session.sender().send_dead_letter(message.into(), &record(None, "topic")).await.result?
            }
            Way::Parked => assert_eq!(self.run(JobAction::Move, "dead", Some(queue)).await, 1),
        }
        Ok(())
    }

    async fn send_and_fail(&self, message: Enqueue) {
        let queue = message.message.channel.clone();
        self.send(message).await;
        self.fail(&queue).await;
    }
}
