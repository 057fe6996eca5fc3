//! Limits: packing and compaction.

use kubemq_broker::limits as broker;
use kubemq_node::limits::packs;

use crate::limits::Limit;
use crate::limits::LimitValue::Fixed;
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Bytes(packs::MIN_PACK_BYTES)),
        what: "least size of a channel's events that is worth a pack",
        reached: "smaller amounts stay unpacked",
        metric: "kubemq_events_unpacked_bytes",
        test: "packs_have_a_max_size_and_small_ones_are_merged",
    },
    Limit {
        value: Fixed(Time(packs::MIN_PACKED_RETENTION)),
        what: "shortest retention of a channel that is packed by age",
        reached: "with a shorter one, events stay unpacked unless space runs short or `retention.bytes` needs packs",
        metric: "kubemq_events_unpacked_bytes",
        test: "a_channel_with_a_short_retention_is_not_packed",
    },
    Limit {
        value: Fixed(Bytes(packs::SWEEP_WINDOW_BYTES)),
        what: "events that the packer reads in one pass over the log",
        reached: "the next pass continues",
        metric: "kubemq_packing_lag_seconds",
        test: "packs_have_a_max_size_and_small_ones_are_merged",
    },
    Limit {
        value: Fixed(Bytes(packs::MAX_PACK_BYTES)),
        what: "size of a pack with several events, before compression",
        reached: "another pack is started",
        metric: "none: nothing accumulates",
        test: "packs_have_a_max_size_and_small_ones_are_merged",
    },
    Limit {
        value: Fixed(Bytes(packs::MAX_BLOCK_BYTES)),
        what: "size of a block of a pack with several events, before compression",
        reached: "another block is started",
        metric: "none: nothing accumulates",
        test: "a_block_holds_one_partition_up_to_its_size",
    },
    Limit {
        value: Fixed(Bytes(packs::MAX_COMPRESSED_BYTES)),
        what: "size of an event that is compressed",
        reached: "it is packed without compression",
        metric: "kubemq_events_stored_bytes",
        test: "empty_incompressible_and_huge_events_are_kept_as_they_are",
    },
    Limit {
        value: Fixed(Count(broker::MAX_PACK_PARTS as u64)),
        what: "blocks and directories of a pack",
        reached: "the pack is rejected, and its events stay as they are",
        metric: "kubemq_packing_lag_seconds",
        test: "a_rewrite_with_too_many_parts_or_packs_is_malformed",
    },
    Limit {
        value: Fixed(Count(broker::MAX_REPLACED_PACKS as u64)),
        what: "packs that are rewritten as one",
        reached: "another rewrite is started",
        metric: "none: nothing accumulates",
        test: "a_rewrite_with_too_many_parts_or_packs_is_malformed",
    },
    Limit {
        value: Fixed(Count(packs::MAX_COMPACTION_KEYS as u64)),
        what: "keys in one pass of compaction",
        reached: "the pass ends early, and the next continues",
        metric: "kubemq_packing_lag_seconds",
        test: "a_pass_ends_when_its_map_of_keys_is_full_and_the_next_goes_on",
    },
    Limit {
        value: Fixed(Bytes(packs::MAX_PACK_CACHE_BYTES)),
        what: "cache of decoded blocks, which gets an eighth of `limits.index` in addition to it",
        reached: "the least recently used blocks are dropped",
        metric: "none: they are decoded again",
        test: "the_pack_cache_is_bounded_and_keeps_what_was_used_last",
    },
    Limit {
        value: Fixed(Bytes(packs::MIN_PACK_CACHE_BYTES)),
        what: "the same cache with a small `limits.index`",
        reached: "the least recently used blocks are dropped",
        metric: "none: they are decoded again",
        test: "the_pack_cache_is_bounded_and_keeps_what_was_used_last",
    },
];
