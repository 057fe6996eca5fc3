//! Where a dead letter goes when it is redriven or corrected.

use kubemq_broker::Kind;
use kubemq_formats::names;
use kubemq_gateway::send::Origin;
use kubemq_gateway::{Gateway, validate};

/// Returns the queue that takes a dead letter of this origin back, if there is one: the queue that it came from, or else
/// the return queue of its binding. The caller checks the permission to write to it, because any sender can set the tags
/// of an origin whose kind is unknown.
pub(crate) fn home_queue(gateway: &Gateway, origin: &Origin) -> Option<String> {
    if is_queue(gateway, origin) {
        return validate::queue_destination(&origin.channel).is_ok().then(|| origin.channel.clone());
    }
    let binding = origin.binding.as_ref().filter(|_| has_return_queue(gateway, origin) == Some(true))?;
    Some(names::return_queue(binding))
}

/// Returns whether a dead letter came from a queue. If it does not record that, the source of its binding tells.
pub(super) fn is_queue(gateway: &Gateway, origin: &Origin) -> bool {
    if !origin.is_kind_unknown {
        return origin.kind == Some(Kind::Queue);
    }
    let exists = |kind| gateway.state().read_local(|state| state.channel(kind, &origin.channel).is_some());
    match has_return_queue(gateway, origin) {
        Some(true) => false,
        // The binding is deleted or runs in another broker, and may have read the stored events of that name.
        None if origin.binding.is_some() && exists(Kind::EventsStore) => false,
        _ => exists(Kind::Queue),
    }
}

/// Returns whether the binding of an origin has a return queue, or `None` if there is no such binding.
fn has_return_queue(gateway: &Gateway, origin: &Origin) -> Option<bool> {
    let binding = origin.binding.as_ref()?;
    gateway.bindings().binding_sources()?.get(binding).copied()
}
