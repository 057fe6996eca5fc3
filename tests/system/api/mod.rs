//! The management API.

mod as_of;
mod audit;
mod bindings;
pub(crate) mod browse;
mod channels;
mod conditions;
mod corrections;
mod do_it_now;
mod figures;
pub(crate) mod finding;
mod jobs;
mod keys;
mod one_view;
mod quotas;
mod rules;
mod schedules;
mod stuck_work;
mod subscribers;
mod throttling;
mod transfer;
