//! Guarantee: large numbers of queued messages, channels, connections and streams use little memory each, and a restart
//! preserves the stored ones.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_proto::kubemq::QueueMessagePolicy;
use kubemq_tests::client::{bodies, message_with};
use kubemq_tests::process::Options;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, get, message, wait_until};

const MIB: u64 = 1 << 20;

/// Starts a server that caches little of the log in memory.
async fn start() -> Server {
    Server::start_with(Options::of(&["limits.tailCache=1MiB"])).await
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn queued_bodies_stay_on_disk_and_are_available_right_after_a_restart() {
    const BATCHES: usize = 100;
    const BATCH_SIZE: usize = 1000;
    let mut server = start().await;
    let client = Client::connect(&server.grpc()).await;
    let before = server.memory();
    for batch in 0..BATCHES {
        client.fill("waiting", (0..BATCH_SIZE).map(|number| format!("{:01024}", batch * BATCH_SIZE + number))).await;
    }
    // 100,000 messages with 100 MiB of bodies.
    let grown = server.memory().saturating_sub(before);
    assert!(grown < 48 * MIB, "memory grew by {} MiB", grown / MIB);
    let index = server.metric("kubemq_index_memory_bytes");
    assert!(index < 16.0 * BATCHES as f64 * BATCH_SIZE as f64, "the index takes {index} bytes");

    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(server.metric("kubemq_messages_pending"), (BATCHES * BATCH_SIZE) as f64);
    let first = bodies(&client.take("waiting", BATCH_SIZE).await);
    assert_eq!(first, (0..BATCH_SIZE).map(|number| format!("{number:01024}")).collect::<Vec<_>>());
    let after = server.peak_memory();
    assert!(after < before + 64 * MIB, "after a restart memory went up to {} MiB", after / MIB);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn thousands_of_channels_take_kilobytes_each_and_none_is_forgotten() {
    const CHANNELS: usize = 5000;
    let mut server = start().await;
    let client = Client::connect(&server.grpc()).await;
    let before = server.memory();
    let names: Vec<_> = (0..CHANNELS).map(|number| format!("many.{number}")).collect();
    for names in names.chunks(500) {
        client.fill_with(names.iter().map(|name| message(name, name.clone()))).await;
    }
    let each = server.memory().saturating_sub(before) / CHANNELS as u64;
    assert!(each < 6 * 1024, "{each} bytes for each channel");
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    for name in names.iter().step_by(97) {
        assert_eq!(bodies(&client.take(name, 1).await), [name.as_str()]);
    }
    let left = CHANNELS - CHANNELS.div_ceil(97);
    assert_eq!(server.metric("kubemq_messages_pending"), left as f64);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn hundreds_of_connections_and_thousands_of_streams_take_kilobytes_each() {
    const CONNECTIONS: usize = 250;
    const STREAMS: usize = 10;
    let server = start().await;
    // Trigger one-time allocations before measuring memory.
    drop(Client::connect(&server.grpc()).await.downstream().await);
    let before = server.memory();
    let mut open = Vec::new();
    for number in 0..CONNECTIONS {
        let client = Client::connect(&server.grpc()).await;
        for stream in 0..STREAMS {
            let downstream = client.downstream().await;
            downstream.send(get(&format!("idle.{number}.{stream}"), 1, 3_600_000)).await;
            open.push(downstream);
        }
    }
    wait_until("all polls to be waiting", WAIT_TIMEOUT, async || {
        (server.metric("kubemq_queue_polls") >= (CONNECTIONS * STREAMS) as f64).then_some(())
    })
    .await;
    let bound = (CONNECTIONS * 96 * 1024 + CONNECTIONS * STREAMS * 32 * 1024) as u64;
    let grown = server.memory().saturating_sub(before);
    assert!(grown <= bound, "memory grew by {} KiB, {} are allowed", grown / 1024, bound / 1024);
    let client = Client::connect(&server.grpc()).await;
    client.fill("idle.249.9", ["here"]).await;
    assert_eq!(bodies(&open.last_mut().unwrap().next().await.messages), ["here"]);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn an_idle_broker_returns_the_memory_of_a_burst() {
    assert_memory_of_a_burst_is_returned(&start().await).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn idle_worker_threads_return_the_memory_of_a_burst() {
    let server = Server::start_with(Options::of(&["workers.maxThreads=4", "workers.busyPercent=0"])).await;
    assert_memory_of_a_burst_is_returned(&server).await;
}

#[cfg(target_os = "linux")]
async fn assert_memory_of_a_burst_is_returned(server: &Server) {
    drop(Client::connect(&server.grpc()).await.downstream().await);
    let before = server.memory();
    // Use many small allocations. A very large one is unmapped as soon as it is freed.
    let mut open = Vec::new();
    for _ in 0..250 {
        let client = Client::connect(&server.grpc()).await;
        for _ in 0..20 {
            open.push(client.downstream().await);
        }
    }
    let grown = server.memory() - before;
    assert!(grown > 32 * MIB, "the burst took only {} MiB", grown / MIB);
    drop(open);
    let is_released = async || (server.memory() < before + grown / 2).then_some(());
    wait_until("the memory to be released", WAIT_TIMEOUT, is_released).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_allocator_reserves_little_address_space() {
    let server = start().await;
    let maps = std::fs::read_to_string(format!("/proc/{}/maps", server.id())).unwrap();
    for mapping in maps.lines() {
        let mut bounds = mapping.split(['-', ' ']).map(|bound| u64::from_str_radix(bound, 16).unwrap());
        let (start, end) = (bounds.next().unwrap(), bounds.next().unwrap());
        assert!(end - start < 512 * MIB, "this leaves no space for threads under `ulimit -v`: {mapping}");
    }
}

#[tokio::test]
async fn messages_to_many_channels_share_fsyncs() {
    const CHANNELS: usize = 500;
    const ROUNDS: usize = 10;
    let server = start().await;
    let client = Client::connect(&server.grpc()).await;
    let before = server.metric("kubemq_log_fdatasync_total");
    for _ in 0..ROUNDS {
        let sending: FuturesUnordered<_> =
            (0..CHANNELS).map(|number| client.send(message(&format!("wide.{number}"), "body"))).collect();
        let errors: Vec<_> =
            sending.map(|sent| sent.error).filter(|error| std::future::ready(!error.is_empty())).collect().await;
        assert_eq!(errors, Vec::<String>::new());
    }
    let syncs = server.metric("kubemq_log_fdatasync_total") - before;
    let messages = CHANNELS * ROUNDS;
    assert!(syncs < messages as f64 / 4.0, "{syncs} fsyncs for {messages} messages to {CHANNELS} channels");
}

#[tokio::test]
async fn messages_due_together_are_released_in_order_across_a_restart() {
    const MESSAGES: usize = 5000;
    let mut server = start().await;
    let client = Client::connect(&server.grpc()).await;
    let policy = QueueMessagePolicy { delay_seconds: 4, ..QueueMessagePolicy::default() };
    let mut due_times = Vec::new();
    for from in (0..MESSAGES).step_by(500) {
        let batch = client
            .batch((from..from + 500).map(|number| message_with("due", format!("{number}"), policy.clone())))
            .await;
        due_times.extend(batch.results.iter().map(|result| result.delayed_to));
    }
    assert!(due_times.is_sorted(), "equal delays must give due times in send order");
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    let mut received = Vec::new();
    while received.len() < MESSAGES {
        let response = client.receive("due", 1000, 20).await;
        assert!(!response.messages.is_empty(), "only {} of {MESSAGES} arrived: {}", received.len(), response.error);
        let early = due_times[received.len() + response.messages.len() - 1] - kubemq_tests::wait::wall();
        assert!(early < 20_000_000, "{early} ns early");
        received.extend(bodies(&response.messages));
    }
    assert_eq!(received, (0..MESSAGES).map(|number| number.to_string()).collect::<Vec<_>>());
    client.assert_empty("due").await;
}
