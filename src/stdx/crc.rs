//! CRC-32C of inputs in several parts, such as a record or a WAL entry.
//!
//! The crate `crc32c` needs some 150 instructions before its first fast step. Unless the whole program is
//! built for SSE 4.2, it also calls a function for every three words.

/// Continues the checksum `crc` over the parts, as `crc32c::crc32c_append` would for each of them. A new one
/// begins with 0.
#[inline]
pub fn append(crc: u32, parts: &[&[u8]]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("sse4.2") && std::arch::is_x86_feature_detected!("pclmulqdq") {
        // SAFETY: the CPU supports both features.
        return unsafe { x86_64::append(crc, parts) };
    }
    parts.iter().fold(crc, |crc, part| crc32c::crc32c_append(crc, part))
}

#[cfg(target_arch = "x86_64")]
mod x86_64 {
    use std::arch::x86_64::{
        _mm_clmulepi64_si128, _mm_crc32_u8, _mm_crc32_u16, _mm_crc32_u32, _mm_crc32_u64, _mm_cvtsi64_si128,
        _mm_cvtsi128_si64,
    };

    /// A long part is summed in blocks of this many bytes. Each third is a page, within which the hardware
    /// prefetcher works.
    const BLOCK_BYTES: usize = 3 * 4_096;
    /// The minimum length of a part, in words, at which three parallel sums repay the cost of combining them.
    const THIRDS_WORDS_MIN: usize = 15;
    /// The polynomial of CRC-32C, with the highest power in the lowest bit.
    const POLYNOMIAL: u32 = 0x82f6_3b78;

    /// The factor at index `n - 1` shifts a sum past `n` words. It is x^(64 n - 33) modulo the polynomial.
    const FACTORS: [u32; BLOCK_BYTES / 8] = {
        let (mut factors, mut power, mut step) = ([0; BLOCK_BYTES / 8], 1, 0);
        while step < 64 * factors.len() {
            if step % 64 == 0 {
                factors[step / 64] = power;
            }
            power = (power >> 1) ^ (POLYNOMIAL * (power & 1));
            step = step + 1;
        }
        factors
    };

    #[target_feature(enable = "sse4.2,pclmulqdq")]
    pub(super) fn append(crc: u32, parts: &[&[u8]]) -> u32 {
        let add = |sum, word: &[u8; 8]| _mm_crc32_u64(sum, u64::from_le_bytes(*word));
        let mut state = !crc;
        for part in parts {
            if part.len() > BLOCK_BYTES {
                state = !part.chunks(BLOCK_BYTES).fold(!state, |crc, block| append(crc, &[block]));
                continue;
            }
            let ((mut words, mut rest), mut sum) = (part.as_chunks(), u64::from(state));
            if words.len() >= THIRDS_WORDS_MIN {
                // The CRC instruction has a latency of three cycles, so three independent sums take as long as
                // one.
                let third = words.len() / 3;
                let (first, second, last) = (&words[..third], &words[third..2 * third], &words[2 * third..]);
                let steps = first.iter().zip(second).zip(last);
                let (a, b, c) =
                    steps.fold((sum, 0, 0), |(a, b, c), ((x, y), z)| (add(a, x), add(b, y), add(c, z)));
                sum = _mm_crc32_u64(0, shift_by_words(a, 2 * third) ^ shift_by_words(b, third)) ^ c;
                words = &last[third..];
            }
            state = words.iter().fold(sum, add) as u32;
            if let Some((bytes, after)) = rest.split_first_chunk() {
                state = _mm_crc32_u32(state, u32::from_le_bytes(*bytes));
                rest = after;
            }
            if let Some((bytes, after)) = rest.split_first_chunk() {
                state = _mm_crc32_u16(state, u16::from_le_bytes(*bytes));
                rest = after;
            }
            if let Some(byte) = rest.first() {
                state = _mm_crc32_u8(state, *byte);
            }
        }
        !state
    }

    /// The word whose checksum equals `sum` extended by `words` zero words.
    #[target_feature(enable = "pclmulqdq")]
    fn shift_by_words(sum: u64, words: usize) -> u64 {
        let [sum, factor] = [sum.cast_signed(), i64::from(FACTORS[words - 1])];
        _mm_cvtsi128_si64(_mm_clmulepi64_si128::<0>(_mm_cvtsi64_si128(sum), _mm_cvtsi64_si128(factor)))
            .cast_unsigned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_the_checksum_of_the_whole() {
        assert_eq!(append(0, &[b"1234", b"", b"56789"]), 0xe306_9283, "the check value of CRC-32C");
        let bytes: Vec<u8> = (0..40_000_u32).map(|at| (at * 31 + at / 256) as u8).collect();
        for length in (0..1_035).chain(12_270..12_300).chain([2_500, 40_000]) {
            for cut in [0, length / 3, length] {
                let (front, back) = bytes[..length].split_at(cut);
                assert_eq!(
                    append(7, &[front, back]),
                    crc32c::crc32c_append(7, &bytes[..length]),
                    "{length} {cut}"
                );
            }
        }
    }
}
