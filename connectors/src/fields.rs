//! Lists of fields that include groups of fields, built at compile time.

use kubemq_schema::Field;

/// Builds an array of fields. `..GROUP` stands for the fields of a constant slice: `field_list![HOST, ..tls::FIELDS]`.
#[macro_export]
macro_rules! field_list {
    // Each step moves one item into the list of slices, and adds its length to the total.
    (@step [$($slices:expr),*] $length:expr; ..$group:expr $(, $($rest:tt)*)?) => {
        $crate::field_list!(@step [$($slices,)* $group] $length + $group.len(); $($($rest)*)?)
    };
    (@step [$($slices:expr),*] $length:expr; $field:expr $(, $($rest:tt)*)?) => {
        $crate::field_list!(@step [$($slices,)* &[$field]] $length + 1; $($($rest)*)?)
    };
    (@step [$($slices:expr),*] $length:expr;) => {
        $crate::fields::concat::<{ $length }>(&[$($slices),*])
    };
    ($($items:tt)+) => {
        $crate::field_list!(@step [] 0; $($items)+)
    };
}

/// Concatenates slices that have `N` fields in total.
#[must_use]
pub const fn concat<const N: usize>(mut slices: &[&[Field]]) -> [Field; N] {
    let mut all = [Field::text("", ""); N];
    let mut unfilled = all.as_mut_slice();

    while let [slice, later @ ..] = slices {
        let (next, rest) = unfilled.split_at_mut(slice.len());
        next.copy_from_slice(slice);
        unfilled = rest;
        slices = later;
    }

    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_inserted_in_order() {
        const LOGIN: &[Field] = &[Field::text("user", ""), Field::text("password", "")];
        const FIELDS: &[Field] = &field_list![Field::text("host", ""), ..LOGIN, Field::text("topic", ""), ..LOGIN];

        let names: Vec<&str> = FIELDS.iter().map(|field| field.name).collect();
        assert_eq!(names, ["host", "user", "password", "topic", "user", "password"]);
    }
}
