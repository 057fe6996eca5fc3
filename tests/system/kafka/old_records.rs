//! Guarantee: a fetch of old records takes memory in proportion to its response, and passes over the log once.

use kafka_protocol::records::RecordBatchDecoder;
use kubemq_tests::Client;
use kubemq_tests::stored::stored;

use super::raw::*;
use super::{address, start};

const MIB: u64 = 1 << 20;
const PARTITIONS: i32 = 12;
/// Each round adds a record to every partition, and a mebibyte of other events.
const ROUNDS: u64 = 32;

#[tokio::test]
async fn a_fetch_of_scattered_records_keeps_no_read_buffers() {
    let server = start(&["limits.tailCache=1MiB"]).await;
    let client = Client::connect(&server.grpc()).await;
    let mut kafka = with_topic(&address(&server), "orders", PARTITIONS).await;

    let value = |partition: i32, round: u64| format!("{partition}-{round}");
    for round in 0..ROUNDS {
        for partition in 0..PARTITIONS {
            kafka.produce("orders", partition, batch_of(&[&value(partition, round)])).await.unwrap();
            assert!(client.store_event(stored("clicks", vec![7; MIB as usize / PARTITIONS as usize])).await.sent);
        }
    }

    let mut request = fetch_request("orders", 0, 0);
    let first = request.topics[0].partitions.remove(0);
    request.topics[0].partitions.extend((0..PARTITIONS).map(|partition| first.clone().with_partition(partition)));
    let peak_before = server.peak_memory();
    let read_before = server.bytes_read();
    let response = kafka.call(12, &request).await;

    let growth = server.peak_memory().saturating_sub(peak_before);
    let read = server.bytes_read() - read_before;
    assert!(growth < 48 * MIB && read < 2 * ROUNDS * MIB, "the fetch took {growth} bytes of memory and read {read}");

    for partition in 0..PARTITIONS {
        let mut bytes = response.responses[0].partitions[partition as usize].records.clone().unwrap();
        let records = RecordBatchDecoder::decode_all(&mut bytes).unwrap().remove(0).records;
        assert_eq!(values(&records), (0..ROUNDS).map(|round| value(partition, round)).collect::<Vec<_>>());
    }
}
