//! The id by which a run of a binding finds the sessions of its earlier runs in a database.
//!
//! A node that has lost a binding sends no further request, but one that it has already sent can wait in a kernel or a
//! proxy, and arrive after newer writes. So each run marks its sessions before it uses them, and ends the marked sessions
//! of other runs before it writes.
//!
//! A run lists those sessions in one request and ends them in another. A late request of this kind therefore cannot hit
//! a later run, whose sessions did not exist when the list was made.

use kubemq_connectors::Settings;

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// Returns an id that differs between clusters, bindings and the targets of one binding. Returns `None` if several nodes
/// may run the binding at once.
pub(super) fn id(settings: &Settings) -> Option<u64> {
    let name = format!("{}/{}", settings.exclusive_id.as_ref()?, settings.siblings.before.len());

    // Nodes of different releases must get the same value, which the standard library's hasher does not promise.
    Some(name.bytes().fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME)))
}
