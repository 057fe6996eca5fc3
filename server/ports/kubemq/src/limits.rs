//! The fixed limits of this crate, for the list of limits in the manual. Each is defined where it is used.

pub use crate::api::downstream::{MAX_OPEN_TRANSACTIONS, MAX_PENDING_GETS, MAX_PENDING_SETTLEMENTS};
pub use crate::api::management::MAX_FILTER_REGEX_BYTES;
pub use crate::api::sizes::{MAX_RECENT_REJECTIONS, MAX_REPORTED_QUEUES, SAFE_RESPONSE_BYTES};
pub use crate::grpc::downstream::MAX_BUFFERED_RESPONSES as MAX_DOWNSTREAM_RESPONSES;
pub use crate::grpc::elements::{MAX_ENTRIES, MAX_MESSAGES};
pub use crate::grpc::events::MAX_BUFFERED_RESULTS as MAX_EVENT_RESULTS;
pub use crate::grpc::incoming::READ_TIMEOUT;
pub use crate::grpc::joined_io::BUFFER_BYTES as JOINED_IO_BYTES;
pub use crate::grpc::queue_stream::MAX_BUFFERED_RESPONSES as MAX_QUEUE_STREAM_RESPONSES;
pub use crate::grpc::upstream::MAX_BUFFERED_GROUPS as MAX_UPSTREAM_RESPONSE_GROUPS;
pub use crate::rest::queues::MAX_BUFFERED_RESPONSES as MAX_WEB_SOCKET_RESPONSES;
