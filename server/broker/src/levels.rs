//! The protocol levels. An operation may be proposed only once the level that added it has been reached.

/// The level of a state that was never raised. Every release can apply its operations.
pub const FIRST_LEVEL: u32 = 2;
/// The level that added documents and chains.
pub const CATALOG_LEVEL: u32 = 3;
/// The level that added what channel rules need: bounds, backoff, de-duplication, delivery order and cancellation.
pub const RULES_LEVEL: u32 = 4;
/// The highest level whose operations this program can apply.
pub const NEWEST_LEVEL: u32 = RULES_LEVEL;
