//! Scripts for streaming consumers and for queues that were declared with arguments, on three nodes.

mod consuming;
mod deaths;

use std::time::Duration;

use kubemq_broker::{ARGUMENTS_DOCUMENT, Channel, Kind, Name, Operation, Outcome};
use kubemq_formats::{Enqueue, Message, Policy};
use kubemq_gateway::settle::Held;
use kubemq_gateway::{Delivery, Session};
use kubemq_policy::rules::QueueArguments;
use kubemq_replica::Submitted;

use super::Scenario;
use super::scripted::scripted;

const QUEUE: &str = "declared";
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Three serving nodes, and the roles with which they started.
struct Script {
    scenario: Scenario,
    leader: usize,
    follower: usize,
    other: usize,
}

#[track_caller]
fn run<F: Future<Output = ()> + Send + 'static>(script: impl FnOnce(Script) -> F + Send + 'static) {
    scripted(|scenario, leader| async move {
        let follower = leader % 3 + 1;
        let nodes = Script { scenario, leader, follower, other: follower % 3 + 1 };
        for node in nodes.scenario.cluster.nodes() {
            nodes.until(|| nodes.is_serving(node)).await;
        }

        Box::pin(script(nodes)).await;
        Ok(())
    });
}

/// Takes up to `max` messages as a streaming consumer.
async fn stream(session: &Session, queue: &str, max: usize, wait: Duration) -> Held {
    let consumer = session.receiver().consumer("c".to_owned(), queue.to_owned()).unwrap().streaming();

    consumer.take(consumer.fetch(max, session.after(wait))).await.unwrap()
}

impl Script {
    fn is_serving(&self, node: usize) -> bool {
        let is_ready = |session: Session| {
            let gateway = session.gateway();
            gateway.leadership().is_serving() && gateway.state().supports(kubemq_broker::Feature::Topology)
        };
        self.scenario.cluster.inspect(node, |running| is_ready(running.node.session())) == Some(true)
    }

    /// Waits for a state, and returns how much simulated time that took.
    async fn until(&self, condition: impl Fn() -> bool) -> Duration {
        const STEP: Duration = Duration::from_millis(2);

        let mut waited = Duration::ZERO;
        while !condition() {
            assert!(waited < CALL_TIMEOUT, "the state was not reached");
            self.scenario.cluster.world().sleep(STEP).await;
            waited += STEP;
        }
        waited
    }

    async fn at<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        node: usize,
        call: impl FnOnce(Session) -> F,
    ) -> T {
        self.scenario.cluster.call(node, CALL_TIMEOUT, |running| call(running.node.session())).await.unwrap()
    }

    async fn commit(&self, node: usize, operations: Vec<Operation>) {
        let operations = operations.iter().map(Operation::to_bytes).collect();
        let outcomes = self.at(node, |session| async move { session.gateway().proposer().submit(operations).await });

        assert!(!outcomes.await.unwrap().iter().any(|outcome| matches!(outcome, Outcome::Rejected(_))));
    }

    async fn declare(&self, arguments: QueueArguments) {
        let channel = Name::new(QUEUE).unwrap();
        let documents = vec![(ARGUMENTS_DOCUMENT.into(), serde_json::to_vec(&arguments).unwrap().into())];
        let create = Operation::Create { kind: Kind::Queue, channel: channel.clone() };

        self.commit(self.follower, vec![create, Operation::PutDocuments { kind: Kind::Queue, channel, documents }])
            .await;
    }

    async fn send(&self, count: usize) {
        self.send_with(count, Policy::default()).await;
    }

    /// Sends one batch through the follower.
    async fn send_with(&self, count: usize, policy: Policy) {
        let message = Message { client: "c".into(), channel: QUEUE.into(), body: "x".into(), ..Message::default() };
        let messages = vec![Enqueue { policy: Some(policy), ..message.into() }; count];

        let sent = self.at(self.follower, |session| async move { session.sender().send_all(messages).await }).await;
        assert!(sent.iter().all(|sent| sent.result.is_ok()));
    }

    /// Takes what is ready at once, settles it, and returns it.
    async fn take(
        &self,
        node: usize,
        queue: &str,
        max: usize,
        settle: fn(&mut Held, &[u64]) -> Submitted,
    ) -> Vec<Delivery> {
        let queue = queue.to_owned();

        self.at(node, |session| async move {
            let mut held = stream(&session, &queue, max, Duration::ZERO).await;
            let sequences: Vec<u64> = held.unsettled().collect();
            settle(&mut held, &sequences).await.unwrap();
            std::mem::take(&mut held.deliveries)
        })
        .await
    }

    /// Takes what is ready at once, and keeps it for as long as the node runs.
    async fn hold(&self, node: usize, max: usize) {
        self.at(node, |session| async move {
            let held = stream(&session, QUEUE, max, Duration::ZERO).await;
            assert_eq!(held.deliveries.len(), max);

            let keep = async move {
                let _held = held;
                std::future::pending::<()>().await;
            };
            drop(session.runtime().tasks.spawn("holder", kubemq_runtime::OnFailure::Log, keep));
        })
        .await;
    }

    async fn ready_count(&self, node: usize) -> u64 {
        self.at(node, |session| async move {
            let queue = session.gateway().state().read(|state| state.channel(Kind::Queue, QUEUE).unwrap().id()).await;
            session.channel_admin().ready_count(queue.unwrap()).await.unwrap()
        })
        .await
    }

    /// Returns how many messages a queue has in the follower's state.
    fn stored(&self, queue: &str) -> u64 {
        let read = |running: &super::Running| {
            running.node.gateway().state().read_local(|state| state.channel(Kind::Queue, queue).map(Channel::waiting))
        };

        self.scenario.cluster.inspect(self.follower, read).flatten().unwrap_or(0)
    }
}
