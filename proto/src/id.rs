//! Ids that the broker generates when a client omits one.

use kubemq_runtime::Random;

const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const NUID_LENGTH: usize = 22;
/// The number of digits that one random 64-bit value yields without noticeable bias.
const DIGITS_PER_DRAW: usize = 10;

/// Returns a new message or request id: 22 letters and digits.
#[must_use]
pub fn nuid(random: &Random) -> String {
    let mut bytes = [0_u8; 24];
    random.fill(&mut bytes);
    let (draws, _) = bytes.as_chunks::<8>();

    let mut id = vec![0; NUID_LENGTH];
    for (digits, draw) in id.chunks_mut(DIGITS_PER_DRAW).zip(draws) {
        let mut rest = u64::from_le_bytes(*draw);
        for digit in digits {
            *digit = DIGITS[(rest % 62) as usize];
            rest /= 62;
        }
    }
    String::from_utf8(id).unwrap_or_else(|_| unreachable!("the digits are ASCII"))
}

/// Returns `id`, or a new one when it is empty.
#[must_use]
pub fn or_nuid(id: String, random: &Random) -> String {
    if id.is_empty() { nuid(random) } else { id }
}

/// Returns a new transaction id: a random UUID (version 4) in lower case.
#[must_use]
pub fn uuid(random: &Random) -> String {
    let mut bytes = [0_u8; 16];
    random.fill(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_nuid_has_22_letters_and_digits_and_does_not_repeat() {
        let random = Random::from_seed(1);
        let ids: BTreeSet<String> = (0..1000).map(|_| nuid(&random)).collect();
        assert_eq!(ids.len(), 1000);
        assert!(ids.iter().all(|id| id.len() == 22 && id.bytes().all(|byte| byte.is_ascii_alphanumeric())));
    }

    #[test]
    fn only_a_missing_id_is_replaced() {
        let random = Random::from_seed(2);
        assert_eq!(or_nuid("mine".to_owned(), &random), "mine");
        assert_eq!(or_nuid(String::new(), &random).len(), 22);
    }

    #[test]
    fn a_uuid_is_version_4_in_lower_case() {
        let id = uuid(&Random::from_seed(3));
        let groups: Vec<&str> = id.split('-').collect();
        assert_eq!(groups.iter().map(|group| group.len()).collect::<Vec<_>>(), [8, 4, 4, 4, 12]);
        assert!(groups[2].starts_with('4') && groups[3].starts_with(['8', '9', 'a', 'b']));
        assert!(id.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte)));
    }
}
