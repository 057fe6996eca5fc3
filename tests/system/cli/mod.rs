//! The command-line client, and the commands that the manual shows.

mod contexts;
#[cfg(target_os = "linux")]
mod default_ports;
mod definitions;
mod jobs;
mod management;
mod manual;
mod manual_settings;
mod operations;
mod pubsub;
mod queues;
mod slow_upload;
mod teams;
mod tutorial;
mod typed_input;
mod with_token;
