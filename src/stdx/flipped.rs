//! Finds the flipped bit in bytes whose CRC-32C is wrong.
//!
//! Each single-bit flip changes the checksum by a distinct difference, as long as there are fewer than 2^31 bits.
//! So the difference identifies the bit. Wider corruption is mistaken for a single flipped bit with a probability
//! of (number of bits) / 2^32.

/// The location of a single flipped bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlippedBit {
    /// It is in the stored checksum, and the bytes are right.
    Checksum,
    /// It is in the bytes.
    Content {
        /// The offset of its byte.
        byte: usize,
        /// The byte with only this bit set.
        mask: u8,
    },
}

/// Locates the single flipped bit that makes content of length `bytes` have the checksum `computed` instead of
/// `stored`. `None` if the checksums match, or no single bit explains the difference.
pub fn find(bytes: usize, stored: u32, computed: u32) -> Option<FlippedBit> {
    let mut difference = stored ^ computed;
    match difference.count_ones() {
        0 => return None,
        1 => return Some(FlippedBit::Checksum),
        _ => {}
    }
    // The CRC table: each byte's contribution to a zero checksum. The entries' high bytes are all distinct.
    let table: [u32; 256] = std::array::from_fn(|byte| !crc32c::crc32c_append(!0, &[byte as u8]));
    let mut by_highest = [0; 256];
    for (byte, number) in table.iter().enumerate() {
        by_highest[(number >> 24) as usize] = byte as u32;
    }
    // Run the CRC backwards, from the last byte to the one in which the difference began.
    for byte in (0..bytes).rev() {
        if let Some(bit) = (0..8).find(|bit| table[1 << bit] == difference) {
            return Some(FlippedBit::Content { byte, mask: 1 << bit });
        }
        let lowest = by_highest[(difference >> 24) as usize];
        difference = (difference ^ table[lowest as usize]) << 8 | lowest;
    }
    None
}

/// Corrects a single flipped bit in `content`, whose checksum was `stored`. Returns false and changes nothing if
/// the corruption is wider. `checksum` computes the checksum of such bytes.
pub fn repair(content: &mut [u8], stored: u32, checksum: impl Fn(&[u8]) -> u32) -> bool {
    match find(content.len(), stored, checksum(content)) {
        None => return false,
        Some(FlippedBit::Checksum) => {}
        Some(FlippedBit::Content { byte, mask }) => content[byte] ^= mask,
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;

    #[test]
    fn every_flipped_bit_is_found() {
        let mut random = Prng::new(1);
        for length in [1, 2, 33, 400] {
            let whole: Vec<u8> = (0..length).map(|_| random.below(256) as u8).collect();
            // A prefix changes the checksum, but not the difference.
            let checksum = |bytes: &[u8]| crc32c::crc32c_append(crc32c::crc32c(b"seed"), bytes);
            let stored = checksum(&whole);
            for bit in 0..8 * length {
                let mut corrupt = whole.clone();
                corrupt[bit / 8] ^= 1 << (bit % 8);
                assert!(
                    repair(&mut corrupt, stored, checksum) && corrupt == whole,
                    "bit {bit} of {length} bytes"
                );
            }
            for bit in 0..32 {
                let mut same = whole.clone();
                assert!(
                    repair(&mut same, stored ^ 1 << bit, checksum) && same == whole,
                    "bit {bit} of the checksum"
                );
            }
            let mut corrupt = whole.clone();
            corrupt[0] ^= 3;
            let before = corrupt.clone();
            assert!(!repair(&mut corrupt, stored, checksum) && corrupt == before, "two bits are too many");
        }
    }
}
