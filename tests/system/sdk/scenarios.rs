//! Runs the scenarios of `tests/sdk/scenarios.json` with real, unmodified SDKs against the real binary.
//!
//! Each SDK has a runner in `tests/sdk` with two scripts. `install` gets a directory and installs the runner's
//! dependencies there, in the versions of its lock file. `start` gets that directory, the addresses and the scenarios
//! to run, and prints one JSON line per scenario. All SDKs run concurrently, each against its own server and then
//! against its own three-node cluster, where successive clients connect to different nodes and the leader is killed
//! every few seconds. Scenarios that an SDK does not support, and SDKs that are unavailable, are listed as left out
//! with the reason from the file. One result line per SDK and scenario is saved for `tests/run`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Write as _};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use futures_util::future::{join, join_all};
use kubemq_proto::kubemq::Event;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::manual::examples;
use kubemq_tests::sdk::{directory, install, skips_without, work_directory};
use kubemq_tests::stored::stored;
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime, wait_until};
use kubemq_tests::{Client, Options, Server, shell, sleep};
use serde_json::{Value, json};
use tokio::sync::mpsc::{Receiver, channel};

/// Timeout for a complete run of one SDK. Only a hung run reaches it.
const RUN_TIMEOUT_SECONDS: &str = "600";

/// How long a node is leader before it is killed.
const LEADER_KILL_INTERVAL: Duration = Duration::from_secs(2);

/// The age from which stored events are packed and compacted.
const PACK_AFTER: Duration = Duration::from_secs(1);

/// A slow scenario that does not depend on the number of nodes, and the reason for skipping it on a cluster.
const SINGLE_NODE_SCENARIO: (&str, &str) = ("events_idle", "each node responds to pings locally");

/// A scenario that needs a stable leader. After a leader change, a group may get events twice or out of order.
const STABLE_LEADER_SCENARIO: &str = "store_groups";

/// A scenario's result, with its duration or the reason.
#[derive(Clone)]
struct Outcome {
    result: String,
    detail: String,
}

/// An SDK from the scenarios file, with the scenarios that it runs.
#[derive(Clone)]
struct Sdk {
    name: String,
    /// The text between the name and the counts in the report.
    description: String,
    runner: String,
    arguments: Vec<String>,
    /// Whether the SDK uses REST.
    is_rest: bool,
    /// The reason for skipping this SDK entirely.
    skip_reason: Option<String>,
    /// The scenarios that this SDK supports, in file order.
    scenarios: Vec<String>,
    /// The outcome of each scenario, starting with those that are skipped.
    outcomes: BTreeMap<String, Outcome>,
}

impl Outcome {
    fn new(result: &str, detail: &str) -> Self {
        Self { result: result.to_owned(), detail: detail.to_owned() }
    }
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_default()
}

fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

/// Returns the reason why `sdk` skips the scenario, given for the scenario itself or for its group.
fn reason<'a>(group: &'a Value, scenario: &'a Value, sdk: &str) -> Option<&'a str> {
    scenario["cannot"][sdk].as_str().or_else(|| group["cannot"][sdk].as_str())
}

/// Checks the SDK names in exemptions, because a misspelled name would silently have no effect.
fn check_names(data: &Value) {
    let groups = list(data, "groups").iter();
    for excused in groups.flat_map(|group| list(group, "scenarios").iter().chain([group])) {
        for name in excused["cannot"].as_object().into_iter().flat_map(|reasons| reasons.keys()) {
            assert!(data["sdks"][name].is_object(), "{name} is not an SDK in the scenarios file");
        }
    }
}

fn read_sdk(name: &str, entry: &Value, data: &Value) -> Sdk {
    let mut sdk = Sdk {
        name: name.to_owned(),
        description: format!(" {}:", text(entry, "package")),
        runner: text(entry, "runner").to_owned(),
        arguments: list(entry, "arguments").iter().map(|one| one.as_str().unwrap().to_owned()).collect(),
        is_rest: text(entry, "interface") == "rest",
        skip_reason: None,
        scenarios: Vec::new(),
        outcomes: BTreeMap::new(),
    };
    let mut absent = list(entry, "needs").iter().map(|program| program.as_str().unwrap());
    let absent = absent.find(|program| skips_without(program)).map(|program| format!("{program} is not installed"));
    sdk.skip_reason = entry["left_out"].as_str().map(str::to_owned).or(absent);
    if sdk.skip_reason.is_some() {
        return sdk;
    }
    assert_ne!(sdk.runner, "", "{name} has neither a runner nor a reason");
    for group in list(data, "groups") {
        for scenario in list(group, "scenarios") {
            let id = text(scenario, "id").to_owned();
            match reason(group, scenario, name) {
                Some(reason) => drop(sdk.outcomes.insert(id, Outcome::new("left out", reason))),
                None => sdk.scenarios.push(id),
            }
        }
    }
    sdk
}

/// Stops the server in the way that the runner requested, restarts it, and notifies the runner.
async fn restart_server(server: &mut Server, how: &str, input: &mut ChildStdin) {
    match how {
        "kill" => server.kill(),
        "stop" => {
            server.stop().await;
        }
        _ => unreachable!("unknown request from the runner: {how:?}"),
    }
    server.restart().await;
    writeln!(input, "started").unwrap();
}

/// Reads lines on a separate thread, so that other tasks are not blocked.
fn read_lines(output: ChildStdout) -> Receiver<String> {
    let (sender, lines) = channel(16);
    let read = move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    };
    drop(runtime().tasks.spawn_blocking("lines", read));
    lines
}

impl Sdk {
    fn address(&self, node: &Server) -> String {
        if self.is_rest { node.rest() } else { node.grpc() }
    }

    /// Runs scenarios with clients that connect to the addresses in turn. Scenarios may stop and restart `server`.
    async fn run_scenarios(&mut self, scenarios: &[String], addresses: &[String], mut server: Option<&mut Server>) {
        if scenarios.is_empty() {
            return;
        }
        let mut command = Command::new("timeout");
        command.arg(RUN_TIMEOUT_SECONDS).arg(directory().join(&self.runner).join("start"));
        command.arg(work_directory().join(&self.runner)).args(&self.arguments).arg(addresses.join(",")).args(scenarios);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.unwrap_or_else(|error| unreachable!("could not start {}: {error}", self.name));
        let (Some(mut input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            unreachable!("both ends are piped")
        };
        let mut lines = read_lines(output);
        while let Some(line) = lines.recv().await {
            // SDKs also print arbitrary text to standard output.
            let Ok(printed) = serde_json::from_str::<Value>(&line) else { continue };
            if let Some(how) = printed["request"].as_str() {
                let server = server.as_mut().unwrap_or_else(|| {
                    unreachable!("{how} was requested by {}, but there is no server to restart", self.name)
                });
                restart_server(server, how, &mut input).await;
            } else if let Some(scenario) = printed["scenario"].as_str() {
                let outcome = Outcome::new(text(&printed, "result"), text(&printed, "detail"));
                eprintln!("{:9} {scenario:32} {:8} {}", self.name, outcome.result, outcome.detail);
                self.outcomes.insert(scenario.to_owned(), outcome);
            }
        }
        let status = child.wait().unwrap();
        for scenario in scenarios {
            let missing = || Outcome::new("failed", &format!("the runner exited with {status} before this scenario"));
            self.outcomes.entry(scenario.clone()).or_insert_with(missing);
        }
    }
}

/// Returns the options of every node. It packs stored events while the scenarios read them.
fn options() -> Options {
    let setting = format!("store.packAfter={}s", PACK_AFTER.as_secs());

    Options::of(&[&setting])
}

/// Prepares the channel that the scenario `store_gaps` reads.
async fn compact_a_channel(nodes: &[Server]) {
    const KEPT: [u64; 4] = [3, 7, 8, 10];
    let event = |sequence: u64| {
        let key = KEPT.into_iter().find(|kept| *kept >= sequence).unwrap();
        Event { tags: [("key".to_owned(), key.to_string())].into(), ..stored("compacted", sequence.to_string()) }
    };
    Client::connect(&nodes[0].grpc()).await.store_all(&(1..=10).map(event).collect::<Vec<_>>()).await;

    // The first pass must find all of them old enough, because a few more would not make another one due.
    sleep(2 * PACK_AFTER).await;
    Api::of(&nodes[0]).ok("PUT", "/rules/events_store/compacted", &json!({"spec": {"compactBy": "tags.key"}})).await;
    for node in nodes {
        Api::of(node).get_when("/channels/events_store/compacted", |channel| channel["ready"] == KEPT.len()).await;
    }
}

/// Runs an SDK's scenarios against its own server.
async fn run_on_one_node(mut sdk: Sdk) -> Sdk {
    if !sdk.scenarios.is_empty() {
        let mut server = Server::start_with(options()).await;
        compact_a_channel(std::slice::from_ref(&server)).await;
        let address = sdk.address(&server);
        sdk.run_scenarios(&sdk.scenarios.clone(), &[address], Some(&mut server)).await;
    }
    sdk
}

/// Runs an SDK's scenarios against its own three-node cluster. For most, clients use two nodes while the third is
/// repeatedly made leader and killed. Then the scenarios that stop a node themselves run with all clients on that node.
async fn run_on_three_nodes(mut sdk: Sdk) -> Sdk {
    if sdk.scenarios.is_empty() {
        return sdk;
    }
    sdk.name += " on three nodes";
    sdk.description = ":".to_owned();
    let (long, reason) = SINGLE_NODE_SCENARIO;
    if let Some(index) = sdk.scenarios.iter().position(|scenario| scenario == long) {
        sdk.outcomes.insert(sdk.scenarios.remove(index), Outcome::new("left out", reason));
    }
    let ends_a_node = |scenario: &String| scenario.contains("reconnect") || scenario.contains("restart");
    let (ending, others): (Vec<String>, Vec<String>) = sdk.scenarios.iter().cloned().partition(ends_a_node);
    let (stable, others): (Vec<String>, Vec<String>) = others.into_iter().partition(|id| id == STABLE_LEADER_SCENARIO);

    let mut cluster = Cluster::start_with(&options()).await;
    compact_a_channel(&cluster.nodes).await;
    let [first, second, leader] = &mut cluster.nodes[..] else { unreachable!("three nodes") };
    let addresses = [sdk.address(first), sdk.address(second)];
    sdk.run_scenarios(&stable, &addresses, None).await;

    let is_done = Cell::new(false);
    let running = async {
        sdk.run_scenarios(&others, &addresses, None).await;
        is_done.set(true);
    };
    join(running, kill_leader_repeatedly(leader, &is_done)).await;
    sdk.run_scenarios(&ending, &addresses[..1], Some(first)).await;
    sdk
}

/// Repeatedly makes a node the leader, kills it and restarts it, until the scenarios are done.
async fn kill_leader_repeatedly(leader: &mut Server, is_done: &Cell<bool>) {
    while !is_done.get() {
        // The transfer is rejected until the node has caught up.
        wait_until("the node to become leader", WAIT_TIMEOUT, async || {
            let transfer = ["cluster", "transfer", "c", "--management", &leader.http()];
            shell::run(leader, &transfer, "").await.status.success().then_some(())
        })
        .await;
        sleep(LEADER_KILL_INTERVAL).await;
        leader.kill();
        leader.restart().await;
    }
}

/// Returns a report with one line per SDK and scenario, and a summary line per SDK.
fn report(sdks: &[Sdk], scenarios: &[&str]) -> String {
    let mut report = String::new();
    for sdk in sdks.iter().filter(|sdk| sdk.skip_reason.is_none()) {
        for scenario in scenarios {
            let Outcome { result, detail } = &sdk.outcomes[*scenario];
            let detail = detail.lines().next().unwrap_or_default();
            writeln!(report, "{:9} {scenario:32} {result:8} {detail}", sdk.name).unwrap();
        }
    }
    for sdk in sdks {
        let Sdk { name, description, skip_reason, .. } = sdk;
        let count = |result: &str| sdk.outcomes.values().filter(|outcome| outcome.result == result).count();
        let counts =
            || format!("{} passed, {} failed, {} left out", count("passed"), count("failed"), count("left out"));
        let outcome = skip_reason.as_ref().map_or_else(counts, |reason| format!("left out: {reason}"));
        writeln!(report, "{name:9}{description} {outcome}").unwrap();
    }
    report
}

#[tokio::test]
#[ignore = "needs the toolchains of the SDKs: run `tests/run sdk`"]
async fn sdk_matrix() {
    let file = std::fs::read_to_string(directory().join("scenarios.json")).unwrap();
    let data: Value = serde_json::from_str(&file).unwrap();
    check_names(&data);
    let only = std::env::var("KUBEMQ_SDKS").unwrap_or_default();
    let chosen = |name: &str| only.is_empty() || only.split(',').any(|one| one == name);
    let sdks = data["sdks"].as_object().unwrap().iter().filter(|(name, _)| chosen(name));
    let sdks: Vec<Sdk> = sdks.map(|(name, entry)| read_sdk(name, entry, &data)).collect();
    assert!(!sdks.is_empty(), "KUBEMQ_SDKS names no SDK of scenarios.json: {only}");
    let mut runners: Vec<&str> = sdks.iter().filter(|sdk| !sdk.scenarios.is_empty()).map(|sdk| &*sdk.runner).collect();
    runners.dedup();
    for runner in runners {
        install(runner);
    }

    // An async closure here crashes incremental builds of rustc 1.95.
    let run = |sdk: Sdk| async move { (run_on_one_node(sdk.clone()).await, run_on_three_nodes(sdk).await) };
    let (mut sdks, on_three_nodes): (Vec<Sdk>, Vec<Sdk>) =
        join_all(sdks.into_iter().map(run)).await.into_iter().unzip();
    sdks.extend(on_three_nodes.into_iter().filter(|sdk| sdk.skip_reason.is_none()));
    let scenarios = list(&data, "groups").iter().flat_map(|group| list(group, "scenarios"));
    let scenarios: Vec<&str> = scenarios.map(|scenario| text(scenario, "id")).collect();

    // `tests/run` prints this. Node can leave the shared stderr non-blocking, so a large write to it may fail.
    std::fs::write(work_directory().join("results"), report(&sdks, &scenarios)).unwrap();

    let failed =
        sdks.iter().flat_map(|sdk| sdk.outcomes.iter().map(move |(scenario, outcome)| (sdk, scenario, outcome)));
    let failed = failed.filter(|(_, _, outcome)| outcome.result != "passed" && outcome.result != "left out");
    let failed: Vec<_> = failed.map(|(sdk, id, outcome)| format!("{} {id}: {}", sdk.name, outcome.detail)).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Runs the programs shown in the manual, with only the port changed. Each prints the message that it sent.
#[tokio::test]
#[ignore = "needs SDKs: run `tests/run sdk`"]
async fn the_programs_in_the_manual_run() {
    let server = Server::start().await;
    let manual_directory = work_directory().join("manual");
    std::fs::create_dir_all(&manual_directory).unwrap();
    for (language, needed, runner) in [("python", "python3", "python"), ("go", "go", "go1")] {
        if skips_without(needed) {
            continue;
        }
        install(runner);
        let mut programs = examples(include_str!("../../../deploy/manual/first-programs.md"), language);
        programs.extend(examples(include_str!("../../../deploy/manual/patterns.md"), language));
        assert!(!programs.is_empty(), "no program for {language}");
        for program in programs {
            let path = manual_directory.join(format!("main.{}", if language == "go" { "go" } else { "py" }));
            std::fs::write(&path, program.replace("50000", &server.grpc_port().to_string())).unwrap();
            let mut command = Command::new("timeout");
            command.arg(RUN_TIMEOUT_SECONDS);
            match language {
                "go" => command.args(["go", "run"]),
                _ => command.arg(work_directory().join("python/bin/python")),
            };
            // Run in the runner's directory, whose lock file pins the SDK version.
            let output = command.arg(path).current_dir(directory().join(runner)).output().unwrap();
            let printed = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success() && printed.contains("one espresso"), "{program}{output:?}");
        }
    }
}
