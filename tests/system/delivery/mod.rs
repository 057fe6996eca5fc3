//! Delivery guarantees of one node, beyond the rules of the API.

mod dead_clients;
mod dead_letters;
mod lost_responses;
mod mixed_load;
mod retention;
mod routing;
mod subscribers;
