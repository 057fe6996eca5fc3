//! Numbers, sizes and durations as the manual and the findings show them.

use std::fmt;
use std::time::Duration;

/// A value with its unit.
#[derive(Clone, Copy, Debug)]
pub enum Quantity {
    /// A number of things.
    Count(u64),
    /// A size.
    Bytes(u64),
    /// A duration.
    Time(Duration),
}

impl fmt::Display for Quantity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Count(count) if count < 1000 => write!(out, "{count}"),
            Self::Count(count) => write!(out, "{},{:03}", Self::Count(count / 1000), count % 1000),
            Self::Bytes(bytes) => {
                let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
                let (size, unit) = units.into_iter().find(|(size, _)| bytes % size == 0).unwrap_or((1, "bytes"));
                write!(out, "{} {unit}", bytes / size)
            }
            Self::Time(time) if time.subsec_nanos() == 0 => write!(out, "{} s", time.as_secs()),
            Self::Time(time) => write!(out, "{} ms", time.as_millis()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_shown_in_their_largest_exact_unit() {
        let quantities = [
            (Quantity::Count(256), "256"),
            (Quantity::Count(1_048_076), "1,048,076"),
            (Quantity::Bytes(1 << 30), "1 GiB"),
            (Quantity::Bytes(1536 << 10), "1536 KiB"),
            (Quantity::Bytes(100), "100 bytes"),
            (Quantity::Time(Duration::from_secs(2)), "2 s"),
            (Quantity::Time(Duration::from_millis(400)), "400 ms"),
        ];
        for (quantity, text) in quantities {
            assert_eq!(quantity.to_string(), text);
        }
    }
}
