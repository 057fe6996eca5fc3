//! Every command that calls a broker works with a token that names its client, under a policy.

use std::collections::BTreeSet;
use std::process::{Child, Output};

use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::shell::{command, finish, lines};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Server, wait_until};
use tempfile::TempDir;

use crate::kafka::security::{token, with_policy};

const CLIENT: &str = "spiffe://shop/operator";
const POLICY: &str = r#"[{
    "ClientID": "spiffe://shop/operator|bindings-b", "Channel": ".*", "Read": true, "Write": true,
    "Queues": true, "Events": true, "EventsStore": true, "Commands": true, "Queries": true
}]"#;
const BINDINGS: &str = "bindings:
- name: b
  source: {kind: queue, properties: {channel: in}}
  transform: '.'
  target: {kind: echo}";

/// One command a line. The file explains the format.
const SCRIPT: &str = include_str!("with_token.txt");
const DEFINITIONS: &str = r#"{
    "exchanges": [{"name": "x", "vhost": "/", "type": "fanout", "durable": true}],
    "queues": [{"name": "declared", "vhost": "/", "durable": true}]
}"#;

/// Returns the lines of the script, each as its expectation and its command.
fn steps() -> impl Iterator<Item = (&'static str, &'static str)> {
    let steps = SCRIPT.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(": "));

    steps.map(|(expectation, line)| (expectation, line.trim()))
}

struct Shell<'a> {
    server: &'a Server,
    directory: TempDir,
}

impl Shell<'_> {
    fn start(&self, line: &str) -> Child {
        let mut command = command(self.server, &line.split(' ').collect::<Vec<_>>());

        command.env("KUBEMQ_TOKEN", token(CLIENT, 3600)).current_dir(&self.directory).spawn().unwrap()
    }

    async fn run(&self, line: &str) -> Output {
        finish(self.start(line), "").await
    }

    /// Repeats `send` until `receive` has exited, and checks that it succeeded.
    async fn receive(&self, receive: &str, send: &str) {
        let mut receiver = self.start(receive);
        wait_until(receive, WAIT_TIMEOUT, async || {
            self.run(send).await;
            receiver.try_wait().unwrap()
        })
        .await;

        printed(&finish(receiver, "").await, 0);
    }

    async fn play(&self, expectation: &str, line: &str) {
        match expectation {
            "local" => {}
            "receives" => {
                let (receive, send) = line.split_once(" < ").unwrap();
                self.receive(receive, send).await;
            }
            "soon" => {
                wait_until(line, WAIT_TIMEOUT, async || self.run(line).await.status.success().then_some(())).await
            }
            "ok" => {
                let output = self.run(line).await;
                assert!(output.status.success(), "{line}: {output:?}");
            }
            error => {
                let output = self.run(line).await;
                assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{line}: {output:?}");
            }
        }
    }
}

#[tokio::test]
async fn every_command_works_with_a_token() {
    let admins = format!("api.admins={CLIENT}");
    let cluster = Cluster::start_with(&with_policy(POLICY, &[&admins, "authentication.requireClientId=true"])).await;
    let shell = Shell { server: &cluster.nodes[0], directory: tempfile::tempdir().unwrap() };
    std::fs::write(shell.directory.path().join("bindings.yaml"), BINDINGS).unwrap();
    std::fs::write(shell.directory.path().join("definitions.json"), DEFINITIONS).unwrap();

    let (_, peer_address) = cluster.peers[1].split_once('=').unwrap();
    for (expectation, line) in steps() {
        let mut line = line.replace("PEER", peer_address);
        if line.contains("JOB") {
            let jobs = lines(&shell.run("jobs list").await);
            line = line.replace("JOB", jobs[0]["id"].as_str().unwrap());
        }

        shell.play(expectation, &line).await;
    }
}

/// Returns the subcommands that the help of a command lists.
async fn subcommands(command: &str) -> Vec<String> {
    let arguments: Vec<&str> = command.split_whitespace().chain(["--help"]).collect();
    let help = printed(&kubemq(&arguments).await, 0);

    let section = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let names = section.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !["", "help"].contains(name)).map(|name| format!("{command}{name} ")).collect()
}

#[tokio::test]
async fn the_script_with_a_token_has_every_command() {
    let lines: BTreeSet<String> =
        steps().flat_map(|(_, line)| line.split(" < ")).map(|line| format!("{line} ")).collect();
    let mut commands = subcommands("").await;
    assert!(!commands.is_empty());

    while let Some(command) = commands.pop() {
        assert!(lines.iter().any(|line| line.starts_with(&command)), "add `{command}` to with_token.txt");

        if !steps().any(|step| step == ("local", command.trim())) {
            commands.extend(subcommands(&command).await);
        }
    }
}
