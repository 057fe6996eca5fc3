//! The management API.

mod audit;
mod bindings;
mod browse;
mod channels;
mod jobs;
mod one_view;
mod rules;
mod schedules;
mod subscribers;
