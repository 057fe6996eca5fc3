//! Memory, disk, files and CPU stay bounded, and one client cannot starve another.

mod channels;
mod connections;
mod delayed_memory;
mod disk_space;
mod fairness;
mod footprint;
#[cfg(target_os = "linux")]
mod idle_cpu;
mod index_memory;
mod key_memory;
mod large_uploads;
mod open_files;
mod ports;
mod scale;
#[cfg(target_os = "linux")]
mod slow_consumers;
mod slow_subscribers;
mod small_container;
mod small_frames;
mod streams;
