//! Commands without an address manage the broker that they would send to. The default ports are in a network namespace.

use std::process::Command;

use kubemq_tests::process::binary;

/// Starts the broker `other` on the default management port, and defines what the scenarios need.
const SETUP: &str = r#"
ip link set lo up
trap 'kill $(jobs -p); wait' EXIT
start() { # NAME GRPC-PORT HTTP-PORT
    "$0" server --temporary --grpc-port "$2" --http-port "$3" --rest-port 0 > "$1" &
    until grep -qs ready "$1"; do kill -0 $!; sleep 0.05; done
}
start other 21000 8080
"#;

/// Runs `scenario`, in which `$0` is the program, and returns what it printed.
fn run(scenario: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new("timeout");
    command.args(["120", "unshare", "--net", "bash", "-euc", &format!("{SETUP}{scenario}")]).arg(binary());
    command.current_dir(directory.path()).env_clear().env("TMPDIR", directory.path());
    command.env("PATH", std::env::var_os("PATH").unwrap());

    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs a network namespace: tests/run all"]
fn a_command_changes_the_broker_on_the_default_grpc_port() {
    let printed = run(r#"
        start mine 50000 8081
        "$0" rules set queues orders maxReceiveCount=3 > /dev/null
        for port in 50000 21000; do
            if [[ $("$0" rules list --address localhost:$port) == *orders* ]]; then echo $port; fi
        done"#);

    assert_eq!(printed, "50000\n");
}

#[test]
#[ignore = "needs a network namespace: tests/run all"]
fn without_such_a_broker_a_command_uses_the_default_management_port() {
    let printed = run(r#"
        "$0" rules set queues orders maxReceiveCount=3 > /dev/null
        # This puts something other than gRPC on the port.
        start third 21001 50000
        "$0" rules list"#);

    assert!(printed.contains("orders"), "{printed}");
}

#[test]
#[ignore = "needs a network namespace: tests/run all"]
fn another_broker_is_not_changed_because_this_one_is_slow() {
    let printed = run(r#"
        start mine 50000 8081
        kill -STOP $!
        "$0" rules set queues orders maxReceiveCount=3 2>&1 || true
        kill -CONT $!"#);

    assert!(printed.contains("cannot find the management port of the broker at localhost:50000"), "{printed}");
}

#[test]
#[ignore = "needs a network namespace: tests/run all"]
fn another_broker_is_not_changed_because_this_one_uses_tls() {
    let printed = run(r#"
        "$0" tls create > /dev/null
        "$0" server --temporary --config tls/server.yaml --http-port 8081 --rest-port 0 > mine &
        until grep -qs ready mine; do kill -0 $!; sleep 0.05; done
        "$0" rules set queues orders maxReceiveCount=3 2>&1 || true"#);

    assert!(printed.contains("pass the CA of its certificate with --ca"), "{printed}");
}
