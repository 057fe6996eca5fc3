//! The server as an operator sees it: start-up, shutdown, logs, metrics, traces and volumes.

mod backup;
mod blocked_log;
mod doctor;
mod first_start;
mod metrics;
mod process;
mod queue_ages;
mod scheduled_backups;
mod temporary;
mod traces;
mod volumes;
