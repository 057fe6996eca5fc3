//! Guarantee: a broker without authentication serves only its own machine until the operator names an address, and
//! tells other callers how to change that.

use std::process::{Command, Stdio};

use kubemq_tests::process::binary;

/// Joins two network namespaces, and defines what the scenarios need. The broker's machine is 192.0.2.1.
const SETUP: &str = r#"
ip link set lo up
unshare --net sleep 200 & far=$!
until [ "$(readlink /proc/$far/ns/net)" != "$(readlink /proc/$$/ns/net)" ]; do sleep 0.05; done
there() { nsenter --net=/proc/$far/ns/net "$@"; }
ip link add near type veth peer name far netns $far
ip addr add 192.0.2.1/24 dev near
ip link set near up
there ip addr add 192.0.2.2/24 dev far
there ip link set far up

echo 'bindings:
  - name: hook
    source: {kind: http, properties: {methods: post, path: /}}
    target: {kind: kubemq.queue, properties: {channel: payroll}}' > bindings.yaml
fetch() { there curl --silent --noproxy '*' --max-time 30 --write-out ' status %{http_code}' "$@" || true; }
start() {
    "$0" server --bindings bindings.yaml --set store.segmentSize=2MiB --set kafka.enable=true \
        --set amqp.enable=true "$@" > ready 2> log &
    server=$!
    until curl --silent --fail --noproxy '*' 127.0.0.1:8083 --data salary > /dev/null; do kill -0 $server; sleep 0.05; done
}
"#;

/// Makes one request to each port from the other machine, and prints a line for each.
const CALLS: &str = r#"
report() { echo "$1: $("${@:2}" 2>&1 | tr -cd '[:print:]')"; }
# Version 1 of Kafka's Metadata request, for all topics. It ends with an invalid request, which closes the connection.
kafka() {
    there bash -c 'exec 3<> /dev/tcp/192.0.2.1/9092
        printf "\0\0\0\16\0\3\0\1\0\0\0\1\0\0\377\377\377\377\0\0\0\1\0" >&3
        cat <&3'
}
# AMQP's header, start-ok, tune-ok, and the opening of a virtual host that does not exist.
amqp() {
    there bash -c 'exec 3<> /dev/tcp/192.0.2.1/5672
        printf "AMQP\0\0\11\1\1\0\0\0\0\0\27\0\12\0\13\0\0\0\0\5PLAIN\0\0\0\4\0g\0g\0\316" >&3
        printf "\1\0\0\0\0\0\14\0\12\0\37\0\0\0\0\0\0\0\0\316\1\0\0\0\0\0\10\0\12\0\50\1v\0\0\316" >&3
        cat <&3'
}
report grpc there "$0" queues peek payroll --raw --address 192.0.2.1:50000 &
report rest fetch 192.0.2.1:9090/queue/info &
report management fetch 192.0.2.1:8080/api/v1/channels &
report dashboard fetch broker.example:8080 --connect-to ::192.0.2.1:8080 --output /dev/null &
report probe fetch 192.0.2.1:8080/ready &
report kafka kafka &
report amqp amqp &
report webhook fetch 192.0.2.1:8083 --data salary &
wait $(jobs -p | grep -vx -e $far -e $server)
"#;

const ADVICE: &str = "--set grpc.bindAddress=:: --set api.bindAddress=::";

/// Runs `scenario`, in which `$0` is the program, and then the calls. Returns what they printed.
fn run(scenario: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc", "timeout", "120", "bash", "-ec"]);
    command.arg(format!("{SETUP}{scenario}\n{CALLS}")).arg(binary());
    command.current_dir(directory.path()).env_clear().env("PATH", std::env::var_os("PATH").unwrap());

    let output = command.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn assert_reported(printed: &str, port: &str, expected: &str) {
    let is_found = printed.lines().any(|line| line.starts_with(&format!("{port}: ")) && line.contains(expected));
    assert!(is_found, "{port} did not report {expected}: {printed}");
}

#[test]
fn another_machine_gets_only_advice_from_every_port() {
    let printed = run(r#"
        start
        echo "own address: $("$0" queues peek payroll --raw --address 192.0.2.1:50000)"
        echo "rebinding: $(curl --silent --noproxy '*' --header 'Host: page.example' 127.0.0.1:9090/queue/info)""#);

    for port in ["grpc", "rest", "management", "probe", "kafka", "amqp"] {
        assert_reported(&printed, port, ADVICE);
    }
    assert_reported(&printed, "dashboard", "status 403");
    assert_reported(&printed, "webhook", "status 000");
    assert_reported(&printed, "own address", "salary");
    assert_reported(&printed, "rebinding", "api.hosts");
    assert!(!printed.contains("payroll") && printed.matches("salary").count() == 1, "{printed}");
}

#[test]
fn another_machine_is_served_once_the_addresses_are_set() {
    for scenario in [&format!("start {ADVICE}"), "KUBEMQ_DEFAULT_BIND_ADDRESS=:: start"] {
        let printed = run(scenario);

        assert_reported(&printed, "grpc", "salary");
        assert_reported(&printed, "management", "payroll");
        assert_reported(&printed, "kafka", "192.0.2.1");
        assert_reported(&printed, "amqp", "vhost v not found");
        for port in ["rest", "dashboard", "probe", "webhook"] {
            assert_reported(&printed, port, "status 200");
        }
        assert!(!printed.contains(ADVICE), "{printed}");
    }
}
