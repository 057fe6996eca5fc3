//! Regression tests for bugs in the rules, as short scripts with fixed faults.

use std::time::Duration;

use kubemq_broker::Kind;
use serde_json::json;

use super::super::scripted::scripted;
use super::channel::{Channel, Draft};
use super::history::SendOutcome;
use super::stage::{ColdStarts, Stage};
use crate::cluster::KillMode;

#[test]
fn a_restarted_node_stores_nothing_before_it_knows_the_stored_rules() {
    for kind in [Kind::Queue, Kind::EventsStore] {
        scripted(move |scenario, leader| async move {
            let (cluster, follower) = (&scenario.cluster, leader % 3 + 1);
            super::wait_for_service(&scenario).await;
            cluster.kill(follower, None, KillMode::Crash, false);
            let rule = json!({"kind": kind.name(), "pattern": "keyed", "dedupBy": "tags.key"});
            super::store_rules(&scenario, leader, &[serde_json::from_value(rule).unwrap()]).await?;
            let channel = Channel::new(&Stage::new(&scenario, 0, ColdStarts::default()), kind, "keyed");
            assert_eq!(channel.send(leader, Draft::default()).await.1, SendOutcome::Stored);
            cluster.start(follower);
            while cluster.running(follower).is_none() {
                cluster.world().sleep(Duration::from_micros(10)).await;
            }
            assert_eq!(channel.send(follower, Draft::default()).await.1, SendOutcome::Duplicate);
            Ok(())
        });
    }
}
