//! The server as an operator sees it: start-up, shutdown, logs, metrics and volumes.

mod backup;
mod blocked_log;
mod doctor;
mod metrics;
mod process;
mod volumes;
