//! The values that JSON cannot express. Each is an object with one of these keys, and SQL targets store what it stands for.
//!
//! They count only in the outputs of a program that calls `debezium`, so that a sender's own JSON is stored as it is.

/// Bytes, in base64.
pub const BYTES: &str = "$kubemq.bytes";
/// The digits of a bit string, padded with leading zeros to the size of its column.
pub const BITS: &str = "$kubemq.bits";
/// The text of a JSON document. This tells the document `null` from a missing value, and the document `"1"` from the text
/// of the document `1`.
pub const JSON: &str = "$kubemq.json";
