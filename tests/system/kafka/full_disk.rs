//! Guarantee: when stored events have filled the disk, new subscribers and groups read them. The overview warns before
//! that, and its advice frees the space.

use kubemq_runtime::Random;
use kubemq_tests::api::Api;
use kubemq_tests::small_disk::SmallDisk;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, connected_with, shell, test_on_file_systems, wait_until};

use super::connection::Connection;
use super::error_codes::KAFKA_STORAGE_ERROR;
use super::raw::with_topic;
use super::transactions::{LONG_TIMEOUT_MS, Producer};
use super::{address, with_kafka};

const MIB: u64 = 1 << 20;

test_on_file_systems!(new_consumers_read_a_full_disk_and_the_advice_frees_it);
test_on_file_systems!(transactions_end_and_producers_are_fenced_on_a_full_disk);

/// Returns a body that packing cannot shrink. A node packs early when its disk runs low, which would free the space again.
fn incompressible_body(random: &Random) -> Vec<u8> {
    let mut body = vec![0; 200_000];
    random.fill(&mut body);
    body
}

async fn new_consumers_read_a_full_disk_and_the_advice_frees_it(disk: SmallDisk) {
    let options = Options { data: Some(disk.path().join("data")), errors_expected: true, ..Options::default() };
    let (server, client) = connected_with(with_kafka(options, &["store.segmentSize=1MiB"])).await;
    let api = Api::of(&server);
    let random = Random::from_seed(1);
    let store = async || client.store_event(stored("history", incompressible_body(&random))).await.sent;
    assert!(!api.get("/overview").await.to_string().contains("disk_full"));

    let reserve = (disk.total_bytes().unwrap() / 20).max(4 * MIB);
    while server.metric("kubemq_store_free_bytes") > (reserve + 7 * MIB) as f64 {
        assert!(store().await);
    }
    api.get_when("/overview", |overview| overview.to_string().contains("of disk space left")).await;
    assert!(store().await, "the warning comes before sends are rejected");
    while store().await {}

    assert_eq!(client.read(from_first("history", "new")).await.sequences(3).await, [1, 2, 3]);
    let mut kafka = Connection::open(&address(&server)).await;
    let member = kafka.join_alone("archive", "history", &[0]).await;
    assert!(!kafka.fetch("history", 0, 0).await.unwrap().is_empty());
    assert_eq!(kafka.commit(&member, "history", 0, 1).await, 0);

    let overview = api.get_when("/overview", |overview| overview.to_string().contains("its disk is full")).await;
    let advice = overview.to_string().replace("NAME", "history").replace("SIZE", "1MiB");
    let command = advice.split('`').find_map(|text| text.strip_prefix("kubemq ")).unwrap();
    let output = shell::run(&server, &command.split(' ').collect::<Vec<_>>(), "").await;
    assert!(output.status.success(), "{output:?}");
    wait_until("an event that is accepted", WAIT_TIMEOUT, async || store().await.then_some(())).await;
}

async fn transactions_end_and_producers_are_fenced_on_a_full_disk(disk: SmallDisk) {
    let options = Options { data: Some(disk.path().join("data")), errors_expected: true, ..Options::default() };
    let server = Server::start_with(with_kafka(options, &["store.segmentSize=1MiB"])).await;
    let mut kafka = with_topic(&address(&server), "t", 1).await;
    Producer::init(&address(&server), "fenced", LONG_TIMEOUT_MS).await.send("t", 0, &["aborted"]).await;
    let mut producer = Producer::init(&address(&server), "committed", LONG_TIMEOUT_MS).await;
    producer.send("t", 0, &["kept"]).await;

    let client = Client::connect(&server.grpc()).await;
    let random = Random::from_seed(1);
    while client.store_event(stored("history", incompressible_body(&random))).await.sent {}

    assert_eq!(producer.try_send("t", 0, &["rejected"]).await, Err(KAFKA_STORAGE_ERROR));
    assert_eq!(producer.end(true).await, 0);
    Producer::init(&address(&server), "fenced", LONG_TIMEOUT_MS).await;
    assert_eq!(kafka.read_committed("t", 0).await, ["kept"]);
}
