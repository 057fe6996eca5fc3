//! The fixed limits of all layers, for the manual.

pub use crate::admission::elements::{MAX_ENTRIES, MAX_MESSAGES};
pub use crate::admission::{MAX_CALLS_AWAITING_STARTUP, MAX_CONTROL_REQUEST_BYTES, STARTUP_WAIT};
pub use crate::auth::failures::MAX_DELAYED as MAX_DELAYED_FAILURES;
pub use crate::auth::tokens::{MAX_CACHED_TOKENS, MAX_KEYS};
pub use crate::auth::users::LOGIN_WAIT;
pub use crate::auth::users::checker::MAX_QUEUED_LOGINS;
pub use crate::auth::users::password::MAX_PASSWORD_BYTES;
pub use crate::bindings::stored::MAX_FETCH_BYTES;
pub use crate::grpc::downstream::MAX_BUFFERED_RESPONSES as MAX_DOWNSTREAM_RESPONSES;
pub use crate::grpc::events::MAX_BUFFERED_RESULTS as MAX_EVENT_RESULTS;
pub use crate::grpc::incoming::READ_TIMEOUT;
pub use crate::grpc::joined_io::BUFFER_BYTES as JOINED_IO_BYTES;
pub use crate::grpc::queue_stream::MAX_BUFFERED_RESPONSES as MAX_QUEUE_STREAM_RESPONSES;
pub use crate::grpc::server::DRAIN_TIMEOUT;
pub use crate::grpc::upstream::MAX_BUFFERED_GROUPS as MAX_UPSTREAM_RESPONSE_GROUPS;
pub use crate::peers::wire::{MAX_HANDSHAKE_BYTES, MAX_MESSAGE_BYTES as MAX_PEER_MESSAGE_BYTES};
pub use crate::rest::queues::MAX_BUFFERED_RESPONSES as MAX_WEB_SOCKET_RESPONSES;
pub use crate::telemetry::lines::MAX_BUFFERED_BYTES as MAX_BUFFERED_LOG_BYTES;
pub use crate::telemetry::traces::MAX_QUEUED_SPANS;
