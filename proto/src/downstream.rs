//! The metadata keys with which our own clients extend the requests of `QueuesDownstream`.

/// The metadata key of a `CloseByClient` request that returns messages on purpose, and so never counts against them.
pub const UNCOUNTED_CLOSE: &str = "x-uncounted";
/// The metadata key of a `Get` request whose stream replaces earlier ones with the same value.
pub const CONSUMER_NAME: &str = "x-consumer";
