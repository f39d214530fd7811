//! Single-byte error correction for short checksummed records. Only one correction matches the checksum, and
//! trying all candidates is fast. This keeps one bad byte from destroying a critical, write-once record.

/// Corrects the single byte that makes `bytes` invalid; returns `false` if there is no such byte.
pub(crate) fn one_byte(bytes: &mut [u8], is_sound: impl Fn(&[u8]) -> bool) -> bool {
    for at in 0..bytes.len() {
        let found = bytes[at];
        for other in (0..=u8::MAX).filter(|other| *other != found) {
            bytes[at] = other;
            if is_sound(bytes) {
                return true;
            }
        }
        bytes[at] = found;
    }
    false
}

/// The largest input in which a flipped bit is searched. Each candidate costs a checksum, so this takes about a second.
pub(crate) const SEARCH_BYTES: usize = 32 << 10;

/// Corrects the single bit that makes `bytes` invalid; returns `false` if there is no such bit, or too many bytes.
pub(crate) fn one_bit(bytes: &mut [u8], mut is_sound: impl FnMut(&[u8]) -> bool) -> bool {
    let candidates = if bytes.len() <= SEARCH_BYTES { 8 * bytes.len() } else { 0 };
    (0..candidates).any(|bit| {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let is_found = is_sound(bytes);
        bytes[bit / 8] ^= u8::from(!is_found) << (bit % 8);
        is_found
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_corrupt_byte_is_repaired_but_two_are_not() {
        let mut sound = b"some record with a checksum ".to_vec();
        let sum = crc32fast::hash(&sound);
        sound.extend(sum.to_le_bytes());
        let is_sound = |bytes: &[u8]| {
            bytes
                .split_last_chunk::<4>()
                .is_some_and(|(body, sum)| crc32fast::hash(body).to_le_bytes() == *sum)
        };
        for at in 0..sound.len() {
            let mut spoiled = sound.clone();
            spoiled[at] ^= 0x5a;
            assert!(one_byte(&mut spoiled, is_sound));
            assert_eq!(spoiled, sound);
        }
        let mut lost = sound.clone();
        (lost[1], lost[20]) = (lost[1] ^ 0x5a, lost[20] ^ 1);
        let before = lost.clone();
        assert!(!one_byte(&mut lost, is_sound));
        assert_eq!(lost, before);
    }
}
