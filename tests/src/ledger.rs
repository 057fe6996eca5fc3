//! The history of one sender and one receiver in any pattern: what the one was told, and what the other saw.
//!
//! Messages are numbered in the order in which they are sent, each after the one before was answered or given up. What
//! queues promise beyond that, of settlements and receive counts, is for the [`checker`](crate::checker).

use std::collections::BTreeSet;

/// See the module.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Whether each message was confirmed. Of one that timed out or failed nothing is known: it may come, at any time.
    pub confirmed: Vec<bool>,
    /// The numbers of those that came, in that order.
    pub seen: Vec<usize>,
}

impl Ledger {
    /// Judges it: nothing came twice or was never sent, and what was confirmed came in order; all of it, unless the pattern
    /// `may_lose`.
    ///
    /// # Errors
    ///
    /// The first thing that cannot be.
    pub fn check(&self, may_lose: bool) -> Result<(), String> {
        let (mut seen, mut last) = (BTreeSet::new(), None);
        for &number in &self.seen {
            let is_confirmed = *self.confirmed.get(number).ok_or_else(|| format!("{number} was never sent"))?;
            if !seen.insert(number) {
                return Err(format!("{number} came twice"));
            }
            if is_confirmed && last.replace(number) > Some(number) {
                return Err(format!("{number} was overtaken"));
            }
        }
        let lost = (0..self.confirmed.len()).find(|number| self.confirmed[*number] && !seen.contains(number));
        lost.filter(|_| !may_lose).map_or(Ok(()), |number| Err(format!("{number} is lost")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_cannot_be_is_accused() {
        let check = |seen: &[usize], may_lose| {
            Ledger { confirmed: vec![true, false, true], seen: seen.to_vec() }.check(may_lose)
        };
        assert_eq!([check(&[0, 2], false), check(&[0, 2, 1], false), check(&[2], true)], [Ok(()), Ok(()), Ok(())]);
        let rows: [(&[usize], _); 4] = [
            (&[0, 1], "2 is lost"),
            (&[0, 1, 1], "1 came twice"),
            (&[2, 0], "0 was overtaken"),
            (&[3], "3 was never sent"),
        ];
        for (seen, expected) in rows {
            assert_eq!(check(seen, false), Err(expected.to_owned()));
        }
    }
}
