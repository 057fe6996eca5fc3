//! Guarantee: when a client's machine disappears, its client id is released soon, even if an event was in flight to it.
//! A client that is merely suspended for the same time keeps its connection.

use std::process::{Command, Stdio};

use kubemq_tests::process::binary;
use kubemq_tests::wait::runtime;

/// Simulates two machines on a private network: one runs the server and a suspended client, the other a client that
/// disappears. $0 is the binary and $1 a directory. Prints the seconds until the vanished client's id was released.
const SCRIPT: &str = r#"
set -e
ip link set lo up
unshare --net sleep 200 & far=$!
until [ "$(readlink /proc/$far/ns/net)" != "$(readlink /proc/$$/ns/net)" ]; do sleep 0.1; done
there() { nsenter --net=/proc/$far/ns/net "$@"; }
ip link add near type veth peer name far netns $far
ip addr add 10.99.0.1/24 dev near
ip link set near up
there ip addr add 10.99.0.2/24 dev far
there ip link set far up

"$0" server --data "$1/data" --grpc-port 50000 --http-port 8080 --set compatibility=strict \
    --set grpc.bindAddress=:: > "$1/server" 2>&1 &
until "$0" ping --address 127.0.0.1:50000 > "$1/ping" 2>&1; do sleep 0.1; done
es() { "$0" events_store "$@" --output json; }

there "$0" events_store receive log --start-first --client-id vanishes --address 10.99.0.1:50000 > "$1/vanishes" 2>&1 &
es receive large --start-first --client-id stands > "$1/stands" 2> "$1/stands.errors" & stands=$!
es send log before > "$1/sent"
es send large before > "$1/sent"
until grep -q before "$1/vanishes" && grep -q before "$1/stands"; do sleep 0.1; done

kill -STOP $stands
head -c 60000 /dev/zero | tr '\0' x > "$1/body"
es send large "@$1/body" --messages 200 > "$1/sent"
there ip link set far down
begin=$(date +%s)
es send log after > "$1/sent"
until es receive log --client-id vanishes --messages 1 > "$1/again" 2>&1; do sleep 0.5; done
took=$(($(date +%s) - begin))
grep -q after "$1/again"
[ $took -gt 18 ] || sleep $((18 - took))
kill -CONT $stands
until [ "$(grep -c xxx "$1/stands")" = 200 ]; do sleep 0.1; done
[ ! -s "$1/stands.errors" ]
echo $took
"#;

#[tokio::test]
async fn dead_machine_is_detected_but_a_suspended_client_stays_connected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_owned();
    let run = move |extra_arguments: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(extra_arguments).args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        command.args(["timeout", "120", "sh", "-c", SCRIPT]).arg(binary()).arg(&path);
        command.stdin(Stdio::null()).output().unwrap()
    };
    let output = runtime().tasks.spawn_blocking("machines", move || run(&[])).await.unwrap();
    let seconds: Option<u64> = String::from_utf8_lossy(&output.stdout).trim().parse().ok();
    // The kernel probes an idle connection for eleven seconds. Without a network, the failure would otherwise go
    // unnoticed for 45 seconds.
    assert!(seconds.is_some_and(|seconds| seconds < 25), "{output:?}");
}
