//! Tracks which messages of a channel are in flight or being settled, and at which node. It uses two bits for each
//! message, in blocks of 64. After a network partition, consumers at several nodes may hold the same message. It then
//! counts once for each node, and stays in flight until the last one releases it.

use std::collections::BTreeMap;

/// Stands for the node of a leased message, which stays in flight whatever happens to its consumer.
pub(super) const LEASED: u64 = u64::MAX;

/// Stands for the node of a message that the leader is about to remove, because it has expired or must make way.
pub(super) const WITHHELD: u64 = u64::MAX - 1;

/// The messages of one channel that are in flight, by the node of their consumer.
#[derive(Default)]
pub(super) struct InFlightSet {
    /// Keyed by sequence / 64 and by the consumers' node. No block is empty.
    blocks: BTreeMap<(u64, u64), Block>,
    len: usize,
}

/// One bit for each of 64 messages.
#[derive(Default)]
struct Block {
    /// Messages that a consumer holds or is settling.
    held: u64,
    /// Messages whose settlement is in progress. They are removed when it is applied, or become ready again if it is
    /// lost.
    settling: u64,
}

/// Returns the block number and the bit mask of a sequence.
fn block_and_mask(sequence: u64) -> (u64, u64) {
    (sequence / 64, 1 << (sequence % 64))
}

fn bits(held: u64) -> impl Iterator<Item = u64> {
    (0..64).filter(move |bit| held >> bit & 1 == 1)
}

impl InFlightSet {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        debug_assert_eq!(self.len == 0, self.blocks.is_empty(), "the length and the blocks disagree");
        self.len == 0
    }

    pub(super) fn contains(&self, sequence: u64) -> bool {
        let (number, bit) = block_and_mask(sequence);
        self.blocks.range((number, 0)..=(number, u64::MAX)).any(|(_, block)| block.held & bit != 0)
    }

    /// Returns the number of nodes at which a message is in flight.
    pub(super) fn holders(&self, sequence: u64) -> u64 {
        let (number, bit) = block_and_mask(sequence);
        self.blocks.range((number, 0)..=(number, u64::MAX)).filter(|(_, block)| block.held & bit != 0).count() as u64
    }

    /// Records that a consumer at `gateway` holds a message and is not settling it. Returns whether it was not yet in
    /// flight there.
    pub(super) fn insert(&mut self, gateway: u64, sequence: u64) -> bool {
        let (block, bit) = block_and_mask(sequence);
        let block = self.blocks.entry((block, gateway)).or_default();
        let is_new = block.held & bit == 0;
        self.len += usize::from(is_new);
        block.held |= bit;
        block.settling &= !bit;
        is_new
    }

    /// Removes a message. Returns the number of nodes at which it was in flight.
    pub(super) fn remove(&mut self, sequence: u64) -> usize {
        let (number, bit) = block_and_mask(sequence);
        let mut holders = 0;
        let emptied = self.blocks.extract_if((number, 0)..=(number, u64::MAX), |_, block| {
            holders += usize::from(block.held & bit != 0);
            block.held &= !bit;
            block.settling &= !bit;
            block.held == 0
        });
        emptied.for_each(drop);

        self.len -= holders;
        holders
    }

    /// Removes a message for `gateway` only. Returns whether it was in flight there.
    pub(super) fn remove_at(&mut self, gateway: u64, sequence: u64) -> bool {
        let (number, bit) = block_and_mask(sequence);
        let Some(block) = self.blocks.get_mut(&(number, gateway)).filter(|block| block.held & bit != 0) else {
            return false;
        };

        debug_assert_eq!(block.settling & !block.held, 0, "a message is being settled but is not in flight");
        block.held &= !bit;
        block.settling &= !bit;
        if block.held == 0 {
            self.blocks.remove(&(number, gateway));
        }
        self.len -= 1;
        true
    }

    /// Marks a message as being settled, if a consumer at `gateway` holds it.
    pub(super) fn set_settling(&mut self, gateway: u64, sequence: u64) {
        let (number, bit) = block_and_mask(sequence);
        if let Some(block) = self.blocks.get_mut(&(number, gateway)).filter(|block| block.held & bit != 0) {
            block.settling |= bit;
        }
    }

    /// Forgets the messages held at nodes other than `gateway`. Leased ones stay.
    pub(super) fn retain_at(&mut self, gateway: u64) {
        self.blocks.retain(|(_, holder), block| {
            let is_kept = *holder == gateway || *holder == LEASED;
            self.len -= if is_kept { 0 } else { block.held.count_ones() as usize };
            is_kept
        });

        debug_assert_eq!(
            self.len,
            self.at(gateway).chain(self.at(LEASED)).count(),
            "the length and the blocks disagree after a failover"
        );
    }

    /// Returns whether a consumer at `gateway` is settling the message.
    pub(super) fn is_settling(&self, gateway: u64, sequence: u64) -> bool {
        let (number, bit) = block_and_mask(sequence);
        self.blocks.get(&(number, gateway)).is_some_and(|block| block.settling & bit != 0)
    }

    /// Returns the messages that consumers at `gateway` hold or are settling, in ascending order.
    pub(super) fn at(&self, gateway: u64) -> impl Iterator<Item = u64> + '_ {
        let blocks = self.blocks.iter().filter(move |((_, holder), _)| *holder == gateway);
        blocks.flat_map(|((number, _), block)| bits(block.held).map(move |bit| number * 64 + bit))
    }

    /// Returns all sequences in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        let mut blocks = self.blocks.iter().map(|((number, _), block)| (*number, block.held)).peekable();
        let merged = std::iter::from_fn(move || {
            let (number, mut held) = blocks.next()?;
            while let Some((_, more)) = blocks.next_if(|(next, _)| *next == number) {
                held |= more;
            }
            Some((number, held))
        });
        merged.flat_map(move |(number, held)| bits(held).map(move |bit| number * 64 + bit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behaves_like_a_set() {
        let mut held = InFlightSet::default();
        for sequence in [1, 63, 64, 700, 64] {
            held.insert(1, sequence);
        }
        assert_eq!((held.len(), held.iter().collect::<Vec<_>>()), (4, vec![1, 63, 64, 700]));
        assert!(held.contains(63) && !held.contains(62));
        for sequence in [63, 64, 2] {
            held.set_settling(1, sequence);
        }
        assert!(!held.insert(1, 64));
        assert!(!held.is_settling(1, 2), "it is not in flight");
        assert!(held.is_settling(1, 63) && !held.is_settling(1, 64) && held.remove(63) == 1);
        assert_eq!((held.len(), held.iter().collect::<Vec<_>>()), (3, vec![1, 64, 700]));
        assert!(held.insert(2, 64));
        assert_eq!([700, 700, 1, 64].map(|sequence| held.remove(sequence)), [1, 0, 1, 2]);
        assert!(held.is_empty() && held.blocks.is_empty(), "no empty blocks remain");
    }

    #[test]
    fn messages_held_at_other_nodes_are_forgotten_on_failover() {
        let mut held = InFlightSet::default();
        for (gateway, sequence) in [(1, 5), (2, 6), (1, 70), (2, 71), (2, 7)] {
            held.insert(gateway, sequence);
        }
        assert_eq!(held.iter().collect::<Vec<_>>(), [5, 6, 7, 70, 71]);
        held.set_settling(1, 7);
        assert!(!held.remove_at(1, 7) && !held.is_settling(2, 7), "another node holds it");
        assert!(held.remove_at(2, 7) && !held.contains(7) && held.contains(6));
        assert_eq!((held.at(2).collect::<Vec<_>>(), held.at(3).count()), (vec![6, 71], 0));
        held.retain_at(2);
        assert_eq!((held.len(), held.iter().collect::<Vec<_>>()), (2, vec![6, 71]));
    }
}
