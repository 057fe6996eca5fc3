//! Two schedules that fire every minute, while wall clocks race ahead, fall back and disagree. The operator keeps
//! pausing and redefining one of them. No tick may be stored twice or out of order, and ticks must go on afterwards.

use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_gateway::Session;
use kubemq_management::ManagementError;
use kubemq_management::browse::Browse;
use kubemq_management::scan::Start;
use kubemq_management::schedules::{Schedule, ScheduleSpec, ScheduledMessage, Schedules, format_tick};
use serde_json::{Value, json};

use super::super::clients::Client;
use super::{CALL_TIMEOUT, Scenario};
use crate::run::PlantedBug;

/// The name of each schedule, which is also that of its channel.
const STEADY: (&str, Kind) = ("steady", Kind::Queue);
const EDITED: (&str, Kind) = ("edited", Kind::EventsStore);
const EVERY_MINUTE: &str = "* * * * *";
const SECOND: u64 = 1_000_000_000;
const MINUTE: u64 = 60 * SECOND;
/// How long the leader may take to notice a step of its wall clock and to store the tick.
const TICK_TIMEOUT: Duration = Duration::from_secs(4);

fn schedule((name, kind): (&str, Kind), cron: &str) -> Result<Schedule, String> {
    let spec = ScheduleSpec {
        cron: cron.to_owned(),
        kind: Some(kind.name().to_owned()),
        channel: name.to_owned(),
        message: ScheduledMessage { body: Some("tick".to_owned()), ..ScheduledMessage::default() },
        ..ScheduleSpec::default()
    };
    Schedule::new(name, spec).map_err(|error| error.to_string())
}

/// Stores a schedule even if it is unchanged, and on a node that may not have caught up.
async fn put(schedules: &Schedules, session: &Session, schedule: &Schedule) -> Result<(), ManagementError> {
    schedules.definitions.put(session, schedule.name(), &json!(schedule.spec()), None).await?;
    schedules.wait_for_leader_to_adopt(schedule).await;
    Ok(())
}

/// Gives both schedules their normal definitions and resumes them. There must be no faults.
pub(super) async fn define(scenario: &Scenario) -> Result<(), String> {
    let cluster = &scenario.cluster;
    let is_serving = |node| cluster.running(node).is_some_and(|it| it.node.gateway().leadership().is_serving());
    while !is_serving(scenario.leader().await?) {
        cluster.world().sleep(Duration::from_millis(20)).await;
    }
    for channel in [STEADY, EDITED] {
        let schedule = schedule(channel, EVERY_MINUTE)?;
        let defining = scenario.read(|session, management| async move {
            put(&management.schedules, &session, &schedule).await?;
            management.schedules.pause(&session, schedule.name(), false).await
        });
        defining.await?;
    }
    Ok(())
}

/// Steps the wall clocks until the time is up. Returns the latest time that any of them showed before a step.
pub(super) async fn step_clocks(client: Client) -> u64 {
    let (cluster, mut latest) = (&client.scenario.cluster, 0);
    while client.is_running() {
        client.sleep_up_to(1_000).await;
        latest = latest.max(latest_wall_time(&client.scenario));
        let by = Duration::from_millis(client.rng.below(90_000));
        let nodes = if client.rng.below(4) == 0 { vec![client.node()] } else { cluster.nodes() };
        let is_forward = client.rng.below(if nodes.len() == 1 { 2 } else { 6 }) > 0;
        nodes.into_iter().for_each(|node| cluster.world().jump_wall(node, is_forward, by));
    }
    latest
}

/// Pauses, resumes and redefines one of the schedules until the time is up.
pub(super) async fn edit(client: Client) {
    while client.is_running() {
        client.sleep_up_to(2_000).await;
        let action = client.rng.below(6);
        let Ok(schedule) = schedule(EDITED, if action == 0 { "*/2 * * * *" } else { EVERY_MINUTE }) else { return };
        let change = client.scenario.manage(client.node(), |session, management| async move {
            match action {
                0 | 1 => put(&management.schedules, &session, &schedule).await.is_ok(),
                _ => management.schedules.pause(&session, schedule.name(), action == 2).await.is_ok(),
            }
        });
        change.await;
    }
}

/// After the faults, skips some minutes and then passes two more. Returns the number of ticks in the whole run.
pub(super) async fn check(scenario: &Scenario, latest_before: u64) -> Result<usize, String> {
    define(scenario).await?;
    let world = scenario.cluster.world();
    world.sleep(TICK_TIMEOUT).await;
    let skipped_from = latest_before.max(latest_wall_time(scenario)) / MINUTE + 2;
    let expected = [3, 4, 5].map(|minutes| (skipped_from + minutes) * MINUTE);
    for (index, due) in expected.into_iter().enumerate() {
        for node in scenario.cluster.nodes() {
            let (now, to) = (world.wall(node), due + 10 * SECOND);
            world.jump_wall(node, to > now, Duration::from_nanos(to.abs_diff(now)));
        }
        world.sleep(TICK_TIMEOUT).await;
        if index == 0 {
            plant(scenario).await?;
        }
    }
    let mut total = 0;
    for (name, kind) in [STEADY, EDITED] {
        let id = |time: u64| format!("{name}@{}", format_tick((time / SECOND).cast_signed()));
        // The ids of one schedule sort like their times.
        let ids = stored_ids(scenario, kind, name).await?;
        if let Some(pair) = ids.windows(2).find(|pair| pair[0] >= pair[1]) {
            return Err(format!("a tick was stored twice or out of order: {pair:?}"));
        }
        let recent: Vec<String> = ids.iter().filter(|it| **it >= id(skipped_from * MINUTE)).cloned().collect();
        if recent != expected.map(id) {
            return Err(format!("the ticks after the faults are {recent:?} instead of {:?}", expected.map(id)));
        }
        let view =
            scenario.read(|session, management| async move { management.schedules.get(&session, name).await }).await?;
        if view.last_tick.map(|due| format!("{name}@{}", format_tick(due))).as_ref() != ids.last() {
            return Err(format!("the last tick of {name} is {:?}, but its status is {view:?}", ids.last()));
        }
        total += ids.len();
    }
    Ok(total)
}

fn latest_wall_time(scenario: &Scenario) -> u64 {
    scenario.cluster.nodes().into_iter().map(|node| scenario.cluster.world().wall(node)).max().unwrap_or(0)
}

async fn stored_ids(scenario: &Scenario, kind: Kind, channel: &'static str) -> Result<Vec<String>, String> {
    let reading = scenario.read(|session, management| async move {
        let (mut ids, mut start) = (Vec::new(), Start::Edge);
        loop {
            let page =
                management.browser.search(&session, kind, channel, &Browse { start, ..Browse::default() }).await?;
            ids.extend(page.items.into_iter().map(|found| found.stored.message.id));
            let Some(next) = page.next else { return Ok(ids) };
            start = Start::Position(next);
        }
    });
    reading.await
}

/// Leaves the progress that a leader with the planted bug would have saved with the last tick.
async fn plant(scenario: &Scenario) -> Result<(), String> {
    let error = match scenario.planted_bug {
        PlantedBug::UnsavedTick => -60,
        PlantedBug::SkippedTick => 60,
        _ => return Ok(()),
    };
    let planting = scenario.cluster.call(scenario.leader().await?, CALL_TIMEOUT, |running| async move {
        let catalog = running.node.gateway().catalog();
        let name = format!("schedule-progress/{}", STEADY.0);
        let mut progress: Value = serde_json::from_slice(&catalog.documents().get(&name)?.value).ok()?;
        progress["lastDue"] = (progress["lastDue"].as_i64()? + error).into();
        progress["lastTick"] = Value::Null;
        progress["sent"] = json!([]);
        catalog.put(&name, None, Some(&progress)).await.ok()
    });
    planting.await.flatten().ok_or("the bug could not be planted")?;
    scenario.cluster.world().sleep(TICK_TIMEOUT).await;
    Ok(())
}
