//! Schedules on a standalone node. Failovers and steps of the clock are covered by the system tests and the simulation.

use futures_util::future::try_join_all;
use kubemq_broker::{Name, Operation, Step};
use kubemq_formats::Message;
use kubemq_gateway::{Caller, Role};
use kubemq_policy::rules::Rule;
use kubemq_storage::fs::MemoryDisk;
use serde_json::json;

use super::documents::PROGRESS;
use super::*;
use crate::start::tests::{start, wait_until};

/// Returns a schedule that is not due during a test, unless its progress is moved back.
fn schedule(name: &str) -> Schedule {
    let spec = json!({"cron": "0 0 29 2 *", "channel": "q", "message": {"body": "x", "tags": {"a": "b"}}});
    Schedule::new(name, serde_json::from_value(spec).unwrap()).unwrap()
}

fn admin(gateway: &Gateway) -> Session {
    gateway.session(Caller { role: Role::Admin, ..Caller::default() })
}

async fn put(schedules: &Schedules, schedule: &Schedule, expected: Option<u64>) -> Result<(), ManagementError> {
    schedules.definitions.put(&admin(&schedules.gateway), schedule.name(), &json!(schedule.spec()), expected).await?;
    schedules.wait_for_leader_to_adopt(schedule).await;
    Ok(())
}

/// Makes it look as if the schedule had been running without a leader since 1970.
async fn miss_ticks(gateway: &Gateway, schedule: &Schedule) {
    let progress = Progress { timing: Some(schedule.timing_checksum()), ..Progress::default() };
    gateway.catalog().put(&format!("{PROGRESS}{}", schedule.name()), None, Some(&progress)).await.unwrap();
}

fn stored(gateway: &Gateway) -> u64 {
    gateway.state().read_local(|state| state.channel(Kind::Queue, "q").map_or(0, |queue| queue.totals().sent))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_tick_is_reported_and_sent_once_there_is_room() {
    let (node, management) = start(&MemoryDisk::default()).await;
    let gateway = node.gateway();
    let session = admin(node.gateway());
    let leap = schedule("leap");
    let bound = json!({"maxMessages": 1}).as_object().cloned().unwrap();
    node.gateway().state().rules().set_file_rules(vec![Rule::new("queues", "q", bound).unwrap()]);
    let filler = Message { client: "c".into(), channel: "q".into(), body: "x".into(), ..Message::default() };
    session.sender().send(filler.into()).await.result.unwrap();
    put(&management.schedules, &leap, Some(0)).await.unwrap();
    assert_eq!((management.schedules.all()[0].last_tick, stored(gateway)), (None, 1), "nothing is sent for the past");

    miss_ticks(gateway, &leap).await;
    wait_until(async || management.schedules.all()[0].state == ScheduleState::Waiting("the queue is full".into()))
        .await;
    let due = management.schedules.all()[0].next_tick;
    assert_eq!(due, leap.timing().latest(0, management.schedules.now().seconds));
    session.receiver().purge("c", "q").await.unwrap();
    wait_until(async || management.schedules.all()[0].last_tick == due).await;
    assert_eq!((&management.schedules.all()[0].state, stored(gateway)), (&ScheduleState::Active, 2));
    let tick = management.browser.message(&session, Kind::Queue, "q", 2.into(), None).await.unwrap().stored.message;
    assert_eq!(Message { channel: "q".into(), ..tick }, leap.message(due.unwrap()).message);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_fires_on_hold_and_a_removed_schedule_leaves_no_documents() {
    let (node, management) = start(&MemoryDisk::default()).await;
    let gateway = node.gateway();
    let catalog = node.gateway().catalog();
    let leap = schedule("leap");
    catalog.put(HOLD, None, Some(&true)).await.unwrap();
    management.schedules.file.send(vec![leap.clone()]);
    miss_ticks(gateway, &leap).await;
    gateway.runtime().clock.sleep(Duration::from_millis(200)).await;
    assert!(
        matches!(&management.schedules.all()[0].state, ScheduleState::Waiting(reason) if reason.contains("on hold"))
    );
    assert_eq!(stored(gateway), 0);
    catalog.put::<()>(HOLD, None, None).await.unwrap();
    wait_until(async || stored(gateway) == 1).await;

    management.schedules.pause(&admin(gateway), "leap", true).await.unwrap();
    management.schedules.file.send(Vec::new());
    wait_until(async || catalog.documents().list("schedule").count() == 0).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_that_misses_the_start_of_a_hold_has_no_effect() {
    let (node, _) = start(&MemoryDisk::default()).await;
    let gateway = node.gateway();
    let catalog = node.gateway().catalog();
    let put = Operation::Put { name: Name::new("marker").unwrap(), revision: None, value: "1".into() };
    let chain = documents::guarded(&applied_documents(gateway), "leap", vec![Step::Run(put)]).unwrap().to_bytes();
    for (hold, is_applied) in [(Some(&true), false), (None, true)] {
        catalog.put(HOLD, None, hold).await.unwrap();
        node.gateway().proposer().submit(vec![chain.clone()]).await.unwrap();
        assert_eq!(applied_documents(gateway).get("marker").is_some(), is_applied);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_progress_of_a_schedule_that_only_a_newer_version_can_read_is_kept() {
    let (node, _) = start(&MemoryDisk::default()).await;
    let gateway = node.gateway();
    let catalog = node.gateway().catalog();
    catalog.put("schedules/newer", None, Some(&json!({"cron": "every blue moon"}))).await.unwrap();
    miss_ticks(gateway, &schedule("newer")).await;
    miss_ticks(gateway, &schedule("removed")).await;
    wait_until(async || Progress::read(&applied_documents(gateway), "removed") == Ok(None)).await;
    assert!(Progress::read(&applied_documents(gateway), "newer").unwrap().is_some());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_step_beyond_its_field_keeps_working_and_a_new_one_is_rejected() {
    let (node, management) = start(&MemoryDisk::default()).await;
    let schedules = &management.schedules;
    let session = admin(node.gateway());
    let with_cron = |name: &str| {
        Schedule::new(name, ScheduleSpec { cron: "0 0 29 2/18 *".into(), ..schedule(name).spec().clone() }).unwrap()
    };
    put(schedules, &with_cron("old"), None).await.unwrap();
    let view = schedules.all().remove(0);
    assert!(view.state == ScheduleState::Active && view.warning.unwrap().contains("the step 18 in the month"));
    schedules.preview(&session, with_cron("old"), view.origin).unwrap();
    assert!(schedules.preview(&session, with_cron("new"), view.origin).unwrap_err().to_string().contains("step 18"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_number_and_size_of_schedules_are_limited() {
    let (node, management) = start(&MemoryDisk::default()).await;
    let catalog = node.gateway().catalog();
    let all: Vec<Schedule> = (0..=MAX_SCHEDULES).map(|number| schedule(&format!("{number:064}"))).collect();
    let allowed = &all[..MAX_SCHEDULES];
    let extra = &all[MAX_SCHEDULES];
    check_file_schedules(allowed).unwrap();
    assert_eq!(check_file_schedules(&all).unwrap_err().0, MAX_SCHEDULES);
    let checksums: serde_json::Value = allowed.iter().map(|it| (it.name().to_owned(), u32::MAX)).collect();
    catalog.put("names", None, Some(&checksums)).await.expect("a node can publish the checksums of a whole file");

    try_join_all(allowed.iter().map(|schedule| put(&management.schedules, schedule, None))).await.unwrap();
    assert!(matches!(put(&management.schedules, extra, None).await, Err(ManagementError::Conflict(_))));
    put(&management.schedules, &allowed[0], None).await.expect("a schedule can still be replaced");
    let mut large = extra.spec().clone();
    large.message.body = Some("x".repeat(MAX_SCHEDULE_BYTES));
    assert_eq!(Schedule::new("large", large).unwrap_err().key, "message");
    node.stop().await;
}
