//! Builds the snapshot records of lists whose items have varying sizes.

use bytes::BytesMut;

use crate::codec::put_number;

/// A record takes no more items once it has this size.
pub(super) const FULL_RECORD_BYTES: usize = 64 << 10;

/// Records with their tags.
#[derive(Default)]
pub(crate) struct Records(pub(crate) Vec<(u8, BytesMut)>);

impl Records {
    /// Starts a record.
    pub(crate) fn record(&mut self, tag: u8) -> &mut BytesMut {
        let index = self.0.len();
        self.0.push((tag, BytesMut::new()));
        &mut self.0[index].1
    }

    /// Returns the record for the next item of a list.
    pub(crate) fn item(&mut self, tag: u8) -> &mut BytesMut {
        match self.0.last() {
            Some((last, content)) if *last == tag && content.len() < FULL_RECORD_BYTES => {
                let index = self.0.len() - 1;
                &mut self.0[index].1
            }
            _ => self.record(tag),
        }
    }
}

pub(crate) fn put_numbers(out: &mut BytesMut, numbers: impl IntoIterator<Item = u64>) {
    numbers.into_iter().for_each(|number| put_number(out, number));
}
