//! Checks what the walk over the referenced bodies costs when channels are interleaved and their blocks are evicted.
//! `WALK_MESSAGES` sets the size for manual runs.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]
#![expect(clippy::print_stdout, reason = "prints its measurements for manual runs")]

mod counting;

use bytes::Bytes;
use kubemq_broker::limits::WALK_READ_AHEAD_BYTES;
use kubemq_broker::{BatchView, Kind, Name, Operation, SnapshotLoader, State, WalkStep};

const PARTS_PER_ENTRY: usize = 50;

/// Returns the snapshot of a state whose messages went to the channels in turn.
fn interleaved(channels: usize, messages: usize) -> Vec<Bytes> {
    let publish = |number| {
        let channel = Name::new(&format!("channel-{number}")).unwrap();
        let message = Bytes::from_static(&[0; 200]);
        Operation::Publish { kind: Kind::EventsStore, channel, delay_ms: 0, expiration_ms: 0, options: None, message }
    };
    let round: Vec<Bytes> = (0..channels).map(|number| publish(number).to_bytes()).collect();

    let mut state = State::default();
    for (operations, entry) in round.chunks(PARTS_PER_ENTRY).cycle().take(messages / PARTS_PER_ENTRY).zip(1..) {
        let batch = BatchView { origin: 1, epoch: 1, number: entry, first_part: 1, operations };
        assert_eq!(state.apply(entry, entry, &[batch]).responses.len(), 1);
    }
    state.snapshot().chunks().all().unwrap()
}

fn check(channels: usize, messages: usize) {
    let chunks = interleaved(channels, messages);
    let whole = chunks.concat();
    let mut loader = SnapshotLoader::new(0);
    chunks.iter().for_each(|chunk| loader.push(chunk.clone()).unwrap());
    let mut walk = loader.finish().unwrap().snapshot().referenced();

    let before = counting::allocated();
    let mut expected = (0..messages).map(|number| (1 + number / PARTS_PER_ENTRY, 1 + number % PARTS_PER_ENTRY));
    let mut rest = chunks.iter();
    let mut memory = 0;
    let mut read = 0;
    loop {
        memory = memory.max(counting::allocated().saturating_sub(before));
        let input = match walk.next_step().unwrap() {
            WalkStep::Next(ranges) => {
                for range in ranges {
                    for part in range.first_part..range.first_part + range.count {
                        assert_eq!(Some((range.entry as usize, usize::from(part))), expected.next());
                    }
                }
                continue;
            }
            WalkStep::NeedsInput => &rest.next().unwrap()[..],
            WalkStep::NeedsBytes(extent) => &whole[extent.start as usize..extent.end as usize],
            WalkStep::End => break,
        };
        read += input.len();
        walk.feed(Some(Bytes::copy_from_slice(input)));
    }

    println!("{channels} channels: {memory} bytes of memory, {read} bytes read of a snapshot of {}", whole.len());
    assert_eq!(expected.next(), None);
    assert!(read > whole.len() && read <= 2 * whole.len());
    assert!(memory <= WALK_READ_AHEAD_BYTES as usize + (1 << 20) + channels * 1024);
}

/// This is a single test, so that nothing else allocates at the same time.
#[test]
fn the_walk_is_in_log_order_and_its_costs_are_bounded() {
    let messages = std::env::var("WALK_MESSAGES").map_or(1_000_000, |messages| messages.parse().unwrap());

    check(100, messages);
    check(messages / 200, messages);
}
