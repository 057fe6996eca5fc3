//! What was sent to one binding's channel, and what its target did with it.
//!
//! The target is a table in which each message overwrites the value of its key. A message may be written again after a
//! fault, but then the later ones of its key must follow again too.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_connectors::Failure;

/// A message. Its number is its position among the sends, which are made one at a time.
#[derive(Clone, Default)]
pub(super) struct Sent {
    pub(super) key: u64,
    /// The response to a message that the target never accepts.
    pub(super) poison: Option<Failure>,
    pub(super) is_acknowledged: bool,
}

/// A fault in which some good messages get an ambiguous error, while the target accepts the others.
#[derive(Clone, Copy)]
pub(super) enum PartialOutage {
    /// It affects the keys with this remainder, as when one of three shards is gone.
    Keys(u64),
    /// It affects all but every nth request, as when only one server behind a load balancer works.
    Requests(u64),
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) sent: Vec<Sent>,
    /// Whether the order holds only within each key.
    is_keyed: bool,
    /// The planted bug: whether the errors of a partial outage blame their messages.
    pub(super) blames_messages: bool,
    pub(super) partial_outage: Option<PartialOutage>,
    requests: u64,
    partial_failures: u64,
    /// The response to every request, while the target is down.
    outage: Option<Failure>,
    /// How many more requests fail, if that ends the outage.
    remaining_failures: Option<u64>,
    written: BTreeSet<usize>,
    /// The sequences that were written to each key, in order.
    writes: BTreeMap<u64, Vec<u64>>,
}

impl Model {
    pub(super) fn new(is_keyed: bool) -> Self {
        Self { is_keyed, ..Self::default() }
    }

    pub(super) fn set_outage(&mut self, outage: Option<Failure>) {
        self.outage = outage;
        self.remaining_failures = None;
    }

    /// Ends the outage after this many requests. A random time rarely falls into the halving of a batch.
    pub(super) fn end_outage_after(&mut self, failures: u64) {
        self.remaining_failures = Some(failures);
    }

    /// Checks the connection, which an ambiguous outage does not affect.
    pub(super) fn connect(&self) -> Result<(), Failure> {
        self.outage.clone().filter(|outage| !outage.is_ambiguous()).map_or(Ok(()), Err)
    }

    /// Returns the target's response to a message.
    pub(super) fn respond(&mut self, number: usize) -> Result<(), Failure> {
        match &mut self.remaining_failures {
            Some(0) => self.set_outage(None),
            Some(remaining) => *remaining -= 1,
            None => {}
        }

        self.requests += 1;
        let is_affected = match self.partial_outage {
            Some(PartialOutage::Keys(remainder)) => self.sent[number].key % 3 == remainder,
            Some(PartialOutage::Requests(period)) => !self.requests.is_multiple_of(period),
            None => false,
        };
        if is_affected {
            self.partial_failures += 1;
            let failure = if self.blames_messages { Failure::retryable } else { Failure::ambiguous };
            return Err(failure("status 404"));
        }

        self.outage.as_ref().or(self.sent[number].poison.as_ref()).cloned().map_or(Ok(()), Err)
    }

    /// Records a message that the target has accepted, and checks that it overtakes none.
    pub(super) fn write(&mut self, number: usize, sequence: u64) -> Result<(), String> {
        let key = self.sent[number].key;
        self.written.insert(number);
        self.writes.entry(key).or_default().push(sequence);

        let is_overtaken = |earlier: &usize| {
            let sent = &self.sent[*earlier];
            let must_precede = sent.is_acknowledged && sent.poison.is_none() && (!self.is_keyed || sent.key == key);
            must_precede && !self.written.contains(earlier)
        };
        (0..number).find(is_overtaken).map_or(Ok(()), |earlier| Err(format!("message {number} overtook {earlier}")))
    }

    /// Returns an acknowledged message that is neither written nor a dead letter.
    pub(super) fn first_missing(&self, dead_letters: &BTreeSet<usize>) -> Option<usize> {
        let is_handled = |number: &usize| self.written.contains(number) || dead_letters.contains(number);
        (0..self.sent.len()).find(|number| self.sent[*number].is_acknowledged && !is_handled(number))
    }

    /// Checks the state after the binding has drained its channel.
    pub(super) fn check_end(&self, dead_letters: &BTreeSet<usize>) -> Result<(), String> {
        if let Some(number) = self.first_missing(dead_letters) {
            return Err(format!("message {number} is lost or blocked"));
        }

        let good: BTreeSet<usize> = dead_letters.iter().copied().filter(|it| self.sent[*it].poison.is_none()).collect();
        if !good.is_empty() {
            return Err(format!("the good messages {good:?} are dead letters"));
        }

        match self.writes.iter().find(|(_, sequences)| sequences.last() != sequences.iter().max()) {
            Some((key, sequences)) => Err(format!("key {key} ends with an old value after the writes {sequences:?}")),
            None => Ok(()),
        }
    }

    pub(super) fn summary(&self) -> String {
        let repeated = self.writes.values().map(Vec::len).sum::<usize>() - self.written.len();
        format!(
            "{} written, {repeated} repeated, {} failures in partial outages",
            self.written.len(),
            self.partial_failures
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends three messages with the keys 0, 1 and 0, and checks these writes and dead letters.
    fn check(is_keyed: bool, writes: &[usize], dead_letters: &[usize]) -> Result<(), String> {
        let mut model = Model::new(is_keyed);
        model.sent.extend([0, 1, 0].map(|key| Sent { key, poison: None, is_acknowledged: true }));

        writes.iter().try_for_each(|number| model.write(*number, *number as u64 + 1))?;
        model.check_end(&dead_letters.iter().copied().collect())
    }

    #[test]
    fn repeats_in_order_and_other_keys_are_allowed() {
        assert_eq!(check(false, &[0, 1, 2, 0, 1, 2], &[]), Ok(()));
        assert_eq!(check(true, &[1, 0, 2], &[]), Ok(()));
    }

    #[test]
    fn ambiguous_outage_excuses_no_dead_letter() {
        let mut model = Model::new(false);
        model.sent.push(Sent { key: 0, poison: None, is_acknowledged: true });
        model.set_outage(Some(Failure::ambiguous("status 500")));
        assert!(model.respond(0).unwrap_err().is_ambiguous());

        assert!(model.check_end(&[0].into()).unwrap_err().contains("dead letters"));
    }

    #[test]
    fn overtaking_loss_good_dead_letters_and_old_values_are_detected() {
        assert!(check(false, &[1], &[]).unwrap_err().contains("overtook"));
        assert!(check(true, &[2], &[]).unwrap_err().contains("overtook"));
        assert!(check(false, &[0, 1], &[]).unwrap_err().contains("lost"));
        assert!(check(false, &[0, 1], &[2]).unwrap_err().contains("dead letters"));
        assert!(check(false, &[0, 1, 2, 0], &[]).unwrap_err().contains("old value"));
    }
}
