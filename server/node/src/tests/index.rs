//! The size of the on-disk index.

use std::sync::Arc;
use std::time::Duration;

use kubemq_formats::Message;
use kubemq_gateway::Session;
use kubemq_gateway::receive::Take;
use kubemq_runtime::Runtime;
use kubemq_storage::fs::MemoryDisk;
use kubemq_storage::index::{IndexWriter, SledIndex, SledOptions};

use super::message;
use crate::testing::{options, start_with_index};

const MIB: u64 = 1 << 20;
/// Long enough for several periodic checks of the index.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of messages in one request.
const BATCH_MESSAGES: usize = 1_000;

async fn send(session: &Session) {
    // Alternate between two channels, so that each message needs a separate run in the index.
    let channels = ["left", "right"].into_iter().cycle().take(BATCH_MESSAGES);
    let messages = channels.map(|channel| Message { channel: channel.to_owned(), ..message("x") }.into());

    assert!(session.sender().send_all(messages).await.iter().all(|sent| sent.result.is_ok()));
}

async fn drain(session: &Session, channel: &str) {
    loop {
        let take = Take::new(channel, 10 * BATCH_MESSAGES, session.after(Duration::ZERO));
        let mut held = session.receiver().take(take).await.unwrap();
        if held.is_settled() {
            return;
        }
        held.ack_all().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_a_backlog_shrinks_the_on_disk_index() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("index");
    let files = path.clone();
    let sled = SledOptions { min_shrink_bytes: 2 * MIB, ..SledOptions::default() };
    let index = IndexWriter::start(move || SledIndex::open(&path, sled), &Runtime::real());
    let node = start_with_index(Runtime::real(), index, options(), Arc::new(MemoryDisk::default())).await;
    let disk_bytes = || {
        // Compaction replaces the directory, so it is briefly missing.
        let files = std::fs::read_dir(&files).into_iter().flatten().flatten();
        files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>()
    };
    while disk_bytes() < 4 * MIB {
        send(&node.session()).await;
    }
    drain(&node.session(), "left").await;
    drain(&node.session(), "right").await;
    let clock = &node.gateway().runtime().clock;
    let shrunk = async {
        while disk_bytes() > 2 * MIB {
            clock.sleep(Duration::from_millis(10)).await;
        }
    };
    clock.timeout(TIMEOUT, shrunk).await.expect("the index shrinks on disk");
    node.stop().await;
}
