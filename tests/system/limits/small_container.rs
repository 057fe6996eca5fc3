//! Guarantee: the default limits fit the memory that the process has, down to 256 MiB.

use kubemq_tests::http::http_get;
use kubemq_tests::{Options, Server};

const BUFFERS: [&str; 8] =
    ["tail_cache", "ingest", "answers", "subscribers", "query_cache", "index", "key", "bucket_cache"];

/// Returns the limits of [`BUFFERS`] in mebibytes, on a machine that reports this many.
async fn limits_with(mebibytes: u64, arguments: &[&str]) -> [u64; BUFFERS.len()] {
    let mount = r#"unshare --map-root-user --mount sh -c 'mount --bind meminfo /proc/meminfo && exec "$@"' sh "$@""#;
    let shell = Some(format!("echo 'MemTotal: {} kB' > meminfo && exec {mount}", mebibytes << 10));
    let arguments = arguments.iter().map(ToString::to_string).collect();
    let server = Server::start_with(Options { shell, arguments, ..Options::default() }).await;

    let (_, metrics) = http_get(&server.http(), "/metrics").unwrap();
    BUFFERS.map(|buffer| {
        let label = format!("buffer=\"{buffer}_bytes\"");
        let line = metrics.lines().find(|line| line.starts_with("kubemq_buffer_limit") && line.contains(&label));
        line.unwrap().rsplit(' ').next().unwrap().parse::<u64>().unwrap() >> 20
    })
}

#[tokio::test]
#[ignore = "needs a mount namespace: tests/run all"]
async fn default_limits_follow_the_available_memory() {
    assert_eq!(limits_with(2048, &[]).await, [64, 256, 256, 512, 64, 256, 256, 64]);
    assert_eq!(limits_with(256, &[]).await, [4, 17, 17, 34, 4, 32, 32, 16]);
    assert_eq!(limits_with(256, &["--set", "limits.tailCache=64MiB"]).await[0], 64);
}
