//! The requests and responses. Fields have the names of Kafka's own definitions, where their meaning is documented.

mod cluster;
mod connection;
mod data;
mod epochs;
mod groups;
mod topics;
mod transactions;
mod unsupported;

pub(crate) use self::cluster::*;
pub(crate) use self::connection::*;
pub(crate) use self::data::*;
pub(crate) use self::epochs::*;
pub(crate) use self::groups::*;
pub(crate) use self::topics::*;
pub(crate) use self::transactions::*;
pub(crate) use self::unsupported::*;

/// The value of an `authorized_operations` field that was not requested.
pub(crate) const OPERATIONS_OMITTED: i32 = i32::MIN;
