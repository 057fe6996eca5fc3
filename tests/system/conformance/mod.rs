//! KubeMQ's API, rule by rule, over the wire. Test names start with the rule's id in `RULES.md`.

mod downstream;
mod events;
mod events_store;
mod management;
mod receive;
mod requests;
mod rest;
mod sdk_behavior;
mod send;
mod stream;
mod upstream;
