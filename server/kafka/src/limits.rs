//! The fixed limits of all layers, for the manual.

pub use kubemq_node::batches::{
    MAX_BATCH_HEADERS, MAX_DECOMPRESSED_BYTES, MAX_FETCHED_BATCH_BYTES, MAX_WHOLE_BATCH_BYTES,
};

pub use crate::connection::{MAX_LOGIN_REQUEST_BYTES, MAX_REQUESTS_IN_FLIGHT};
pub use crate::port::{CONTENDED_WRITE_TIMEOUT, IDLE_TIMEOUT, LOGIN_TIMEOUT, MAX_REQUEST_BYTES, WRITE_TIMEOUT};
pub use crate::protocol::codec::MAX_LIST_ITEMS;
