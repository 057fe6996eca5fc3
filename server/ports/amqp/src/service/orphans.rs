//! Auto-delete queues and exchanges that only connections of a dead node keep.
//!
//! A client that has just lost that node declares them again. If it got the old ones, the sweep would delete them under
//! it a few seconds later. So its declaration waits for the verdict on the node, and creates new ones.

use kubemq_broker::{Channel, ChannelId, Kind, State};

use super::{Amqp, Claimed};
use crate::documents::{BINDINGS, Binding, CONSUMERS, EXCLUSIVE_HOLDER, Holder, Unreadable};
use crate::exception::Exception;

/// A channel that more claims keep is not examined.
const MAX_CLAIMS: usize = 256;

impl Amqp {
    /// Releases the claims that keep a channel, if all of them belong to dead nodes. Returns whether it did.
    pub(crate) async fn end_if_orphaned(&self, id: ChannelId) -> Result<bool, Exception> {
        let claims = self.read(|state| state.channel_by_id(id).map(|channel| keeping(state, channel)).transpose())?;
        let Some(claims) = claims.flatten().filter(|claims| !claims.is_empty()) else { return Ok(false) };

        // This node is checked first, because that takes no time.
        let mut owners: Vec<_> = claims.iter().map(|claimed| claimed.holder.owner).collect();
        owners.sort_by_key(|owner| (owner.node != self.gateway().node_id(), owner.node, owner.revision));
        owners.dedup();
        for owner in owners {
            if self.is_alive(owner).await {
                return Ok(false);
            }
        }

        self.remove(claims.iter().map(Claimed::removal).collect()).await?;
        Ok(true)
    }
}

/// Returns the claims without which a channel would end, or `None` if something else keeps it too.
fn keeping(state: &State, channel: &Channel) -> Result<Option<Vec<Claimed>>, Unreadable> {
    if channel.kind() == Kind::Queue {
        return keeping_queue(channel);
    }

    let mut claims = Vec::new();
    for (_, binding) in channel.documents().list(BINDINGS) {
        let Some(destination) = state.channel_by_id(Binding::destination_in(binding)?) else { continue };
        match keeping_queue(destination)? {
            Some(more) if claims.len() + more.len() <= MAX_CLAIMS => claims.extend(more),
            _ => return Ok(None),
        }
    }
    Ok(Some(claims))
}

fn keeping_queue(queue: &Channel) -> Result<Option<Vec<Claimed>>, Unreadable> {
    let claimed = |(name, holder): (&[u8], &bytes::Bytes)| Claimed::of(queue, name, Holder::decode(holder)?);
    if let Some(exclusive) = queue.documents().list(EXCLUSIVE_HOLDER).next() {
        return Ok(Some(vec![claimed(exclusive)?]));
    }

    let consumers = queue.documents().list(CONSUMERS).take(MAX_CLAIMS + 1);
    let consumers: Vec<Claimed> = consumers.map(claimed).collect::<Result<_, _>>()?;
    let ends_with_them = consumers.len() <= MAX_CLAIMS && consumers.first().is_some_and(|first| first.auto_delete);
    Ok(ends_with_them.then_some(consumers))
}
