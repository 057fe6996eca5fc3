//! Durability across kills, restarts, corruption and disk failures.

mod bit_flips;
mod corrupt_messages;
mod failing_disk;
mod full_disk;
mod interval_sync;
mod kill_events_store;
mod kill_queues;
mod lost_directory;
pub(crate) mod older_formats;
mod releases;
mod scrub;
mod timers;
