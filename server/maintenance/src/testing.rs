//! The tasks that tests in other crates run one step at a time.

pub use crate::packing::{Packer, Progress, Round};
pub use crate::transactions::TransactionExpiry;
