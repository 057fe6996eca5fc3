//! Guarantee: a scrub continues after a restart.

use kubemq_tests::{Options, Server, connected_with};

const MIB: f64 = (1 << 20) as f64;

#[tokio::test]
async fn a_scrub_continues_after_a_restart() {
    let options = Options::of(&["store.segmentSize=1MiB", "store.scrubInterval=1", "LIMITS_SCRUB=0"]);
    let (mut server, client) = connected_with(options).await;
    for _ in 0..20 {
        client.fill("q", [vec![7; 300_000]]).await;
    }

    let restart = async |server: &mut Server, rate: &str, min_bytes: f64| {
        server.kill();
        server.options().environment.insert("LIMITS_SCRUB".to_owned(), rate.to_owned());
        server.restart().await;
        server.wait_for_metric("kubemq_scrub_read_bytes_total", |bytes| bytes > min_bytes).await;
    };
    let file = server.data().join("SCRUB");
    let position = || std::fs::read_to_string(&file).unwrap().trim().parse::<u64>().unwrap();

    restart(&mut server, "512KiB", MIB).await;
    let reached = position();
    // At this rate, a segment takes minutes, so the saved position stays where the pass has started.
    restart(&mut server, "1KiB", 0.0).await;

    assert!(reached > 1 && position() >= reached, "from segment {reached} to {}", position());
}
