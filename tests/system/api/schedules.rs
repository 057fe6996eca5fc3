//! Guarantee: a schedule sends each tick once, through restarts and failovers, and only the latest of missed ticks.

use std::path::Path;

use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::http::http_get;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::shim::{self, Shim};
use kubemq_tests::wait::wall;
use kubemq_tests::{Client, Options, Server};
use serde_json::{Value, json};

use super::browse::column;

const NO_BODY: &Value = &Value::Null;
/// 2040-01-01T00:00:00Z.
const NEW_YEAR: i64 = 2_208_988_800;

/// The wall clock of the servers. All schedules here fire hourly, so none does unless a test moves the clock.
struct WallClock(Shim);

impl WallClock {
    fn new() -> Self {
        let clock = Self(shim::wall_clock(0));
        clock.set_hour(0);
        clock
    }

    /// Moves it to one minute past this hour of the new year's first day.
    fn set_hour(&self, hour: i64) {
        self.0.set(NEW_YEAR + hour * 3600 + 60 - wall() / 1_000_000_000);
    }

    fn options(&self, config: Option<&Path>) -> Options {
        let arguments = config.iter().flat_map(|path| ["--config".to_owned(), path.display().to_string()]).collect();
        Options { arguments, environment: self.0.environment(), ..Options::default() }
    }
}

fn hour(hour: i64) -> String {
    format!("2040-01-01T{hour:02}:00:00Z")
}

fn hourly(channel: &str) -> Value {
    json!({"spec": {"cron": "0 * * * *", "channel": channel, "message": {"body": "tick"}}})
}

async fn wait_for_tick(api: &Api, name: &str, field: &str, due: i64) -> Value {
    api.get_when(&format!("/schedules/{name}"), |schedule| schedule["status"][field] == hour(due)).await
}

/// Moves the clock, and waits until the leader has sent the ticks of that hour. It commits them together.
async fn pass_hour(api: &Api, clock: &WallClock, due: i64) {
    clock.set_hour(due);
    wait_for_tick(api, "witness", "lastTick", due).await;
}

async fn ids(api: &Api, channel: &str) -> Value {
    column(&api.ok("POST", &format!("/channels/{channel}/browse"), &json!({})).await, "id")
}

fn ticks(name: &str, hours: &[i64]) -> Value {
    hours.iter().map(|due| format!("{name}@{}", hour(*due))).collect()
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_schedule_fires_once_and_is_changed_paused_and_deleted() {
    let clock = WallClock::new();
    let mut server = Server::start_with(clock.options(None)).await;
    let (api, path) = (Api::of(&server), "/schedules/job");
    let set = ["schedules", "set", "job", "@hourly", "jobs", "run", "--tag", "a=b", "--zone", "Asia/Tokyo"];
    assert!(server.manage(&[&set[..], &["--dry-run"]].concat()).await.contains(&hour(1)));
    assert_eq!(api.problem("GET", path, NO_BODY).await.0, 404);
    server.manage(&set).await;
    assert_eq!(api.call("PUT", "/schedules/witness", &hourly("witness")).await.status, 201);
    pass_hour(&api, &clock, 1).await;
    let tick = Client::connect(&server.grpc()).await.peek("jobs", 1, 5).await.messages.remove(0);
    assert_eq!((&tick.body[..], tick.tags["a"].as_str(), tick.client_id.as_str()), (&b"run"[..], "b", "schedules-job"));
    let metrics = http_get(&server.http(), "/metrics").unwrap().1;
    for (name, value) in [("waiting", 0), ("last_tick_timestamp_seconds", NEW_YEAR + 3600)] {
        let line = format!("kubemq_schedule_{name}{{schedule=\"job\",type=\"queues\",channel=\"jobs\"}} {value}\n");
        assert!(metrics.contains(&line), "{line} is not in {metrics}");
    }

    server.kill();
    clock.set_hour(4);
    server.restart().await;
    assert_eq!(wait_for_tick(&api, "job", "lastTick", 4).await["status"]["nextTick"], hour(5));
    assert!(server.manage(&["schedules", "pause", "job"]).await.contains("is paused"));
    pass_hour(&api, &clock, 5).await;
    server.manage(&["schedules", "resume", "job"]).await;
    pass_hour(&api, &clock, 6).await;
    assert_eq!(ids(&api, "queues/jobs").await, ticks("job", &[1, 4, 6]));
    assert!(server.manage(&["schedules"]).await.contains("Asia/Tokyo"));

    let conditional = api.with_header("If-Match", &api.call("GET", path, NO_BODY).await.headers["etag"]);
    let changed = conditional.call("PUT", path, &hourly("other")).await;
    assert_eq!((changed.status, &changed.json()["status"]["lastTick"]), (200, &json!(hour(6))));
    assert_eq!(api.call("PUT", path, &hourly("other")).await.headers["etag"], changed.headers["etag"]);
    assert_eq!(conditional.problem("DELETE", path, NO_BODY).await.0, 412);
    server.manage(&["schedules", "delete", "job", "--yes"]).await;
    pass_hour(&api, &clock, 7).await;
    assert_eq!(api.problem("GET", "/channels/queues/other", NO_BODY).await.0, 404);
    let actions = ["delete", "update", "resume", "pause", "create"].map(|action| format!("schedule.{action}"));
    assert_eq!(column(&api.get("/audit?search=schedules/job").await, "action"), json!(actions));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_schedule_continues_after_the_clock_was_ahead() {
    let clock = WallClock::new();
    let mut cluster = Cluster::start_with(&clock.options(None)).await;
    let leader = cluster.leader().await;
    let api = Api::of(&cluster.nodes[(leader + 1) % 3]);
    api.ok("PUT", "/schedules/witness", &hourly("witness")).await;
    pass_hour(&api, &clock, 1).await;
    pass_hour(&api, &clock, 9).await;
    cluster.nodes[leader].kill();
    clock.set_hour(1);
    let status = wait_for_tick(&api, "witness", "nextTick", 2).await["status"].take();
    assert!(status["state"] == "active" && status["warning"].to_string().contains(&hour(9)), "{status}");
    assert!(api.get("/overview").await["problems"].to_string().contains("schedule_warning"));
    pass_hour(&api, &clock, 2).await;
    pass_hour(&api, &clock, 9).await;
    assert_eq!(ids(&api, "queues/witness").await, ticks("witness", &[1, 9, 2, 9]), "only the early tick is repeated");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_schedule_waits_and_repeats_nothing_after_the_clock_was_set_back() {
    let clock = WallClock::new();
    clock.set_hour(3);
    let mut server = Server::start_with(clock.options(None)).await;
    let api = Api::of(&server);
    let wait_for = async |state: &str| api.get_when("/schedules/witness", |it| it["status"]["state"] == state).await;
    api.ok("PUT", "/schedules/witness", &hourly("witness")).await;
    pass_hour(&api, &clock, 4).await;
    pass_hour(&api, &clock, 5).await;
    clock.set_hour(4);
    let status = wait_for("waiting").await["status"].take();
    assert_eq!((&status["nextTick"], &status["warning"]), (&json!(hour(6)), &Value::Null), "{status}");

    // The clock has never had this setting, so the ticks that were sent do not count as early.
    clock.set_hour(1);
    assert!(wait_for("active").await["status"]["warning"].is_string());
    server.kill();
    server.restart().await;
    clock.set_hour(4);
    assert_eq!(wait_for("waiting").await["status"]["nextTick"], hour(6));
    pass_hour(&api, &clock, 6).await;
    assert_eq!(ids(&api, "queues/witness").await, ticks("witness", &[4, 5, 6]));
}

#[tokio::test]
async fn an_invalid_schedule_is_rejected_with_its_field() {
    let server = Server::start().await;
    let api = Api::of(&server);
    for (key, value, pointer) in [
        ("cron", json!("0 0 31 2 *"), "cron"),
        ("cron", json!("*/90 * * * *"), "cron"),
        ("zone", json!("Berlin"), "zone"),
        ("kind", json!("events"), "kind"),
        ("channel", json!("a.*"), "channel"),
        ("message", json!({}), "message/body"),
        ("message", json!({"body": "x", "id": "mine"}), "message/id"),
        ("message", json!({"body": "x", "policy": {"delaySeconds": 999_999_999}}), "message/policy/delaySeconds"),
    ] {
        let mut definition = hourly("q");
        definition["spec"][key] = value;
        assert_eq!(api.problem("PUT", "/schedules/a", &definition).await, (422, format!("/spec/{pointer}")));
    }
    assert_eq!(api.problem("PUT", "/schedules/a%2Fb", &hourly("q")).await, (422, "name".into()));
    api.ok("PUT", "/schedules/a", &hourly("q")).await;
    let viewer = api.with_header("X-Forwarded-For", "192.0.2.1");
    assert_eq!(viewer.get("/schedules/a").await["spec"]["message"]["body"], Value::Null);

    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    let text = "schedules:\n  - name: a\n    cron: '@daily'\n    channel: q\n    message:\n      bdoy: x\n";
    std::fs::write(file.path(), text).unwrap();
    let error = printed(&kubemq(&["config", "check", file.path().to_str().unwrap()]).await, 1);
    assert!(error.contains("schedules[0].message.bdoy") && error.contains("line 6"), "{error}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_schedule_from_a_file_survives_a_failover_and_shadows_the_api() {
    let (clock, directory) = (WallClock::new(), tempfile::tempdir().unwrap());
    let file = directory.path().join("config.yaml");
    let write = |schedules: Value| {
        std::fs::write(directory.path().join("next"), json!({"schedules": schedules}).to_string()).unwrap();
        std::fs::rename(directory.path().join("next"), &file).unwrap();
    };
    let entry = |name: &str| json!({"name": name, "cron": "@hourly", "kind": "events_store", "channel": name, "message": {"body": "x"}});
    write(json!([entry("log")]));
    let mut cluster = Cluster::start_with(&clock.options(Some(&file))).await;
    let leader = cluster.leader().await;
    let api = Api::of(&cluster.nodes[(leader + 1) % 3]);
    api.get_when("/schedules/log", |schedule| schedule["status"]["state"] == "active").await;
    api.ok("PUT", "/schedules/witness", &hourly("witness")).await;
    api.ok("PUT", "/schedules/both", &hourly("both")).await;
    assert_eq!(api.problem("PUT", "/schedules/log", &hourly("q")).await.0, 409);
    assert_eq!(api.problem("DELETE", "/schedules/log", NO_BODY).await.0, 409);
    pass_hour(&api, &clock, 1).await;

    cluster.nodes[leader].kill();
    pass_hour(&api, &clock, 2).await;
    assert_eq!(ids(&api, "events_store/log").await, ticks("log", &[1, 2]));
    assert_eq!(ids(&api, "queues/witness").await, ticks("witness", &[1, 2]));

    write(json!([entry("both")]));
    let both = api.get_when("/schedules/both", |schedule| schedule["source"] == "file").await;
    assert_eq!((&both["shadowed"], &both["spec"]["kind"]), (&json!(true), &json!("events_store")));
    assert_eq!(api.problem("GET", "/schedules/log", NO_BODY).await.0, 404);
    // The killed node has not reloaded its file.
    api.get_when("/overview", |overview| overview["problems"].to_string().contains("The `schedules` in the file"))
        .await;
}
