//! Key encoding and key selection.

use etchd_stdx::prng::Prng;

use crate::scenario::{KeyChoice, KeySet};

/// The exponent of the zipfian distribution, as in YCSB: key `n`, counted from 1, is `n^0.99` times as rare
/// as the first.
const ZIPF_EXPONENT: f64 = 0.99;
/// The number of weights that are summed exactly. Later ones change so slowly that an integral approximates their
/// sum.
const ADDED_WEIGHTS: u64 = 10_000;
/// An `f64` represents a fraction with this many random bits exactly.
const FRACTION_BITS: u32 = 53;

/// The minimum number of digits in a key.
pub const DIGITS_MIN: usize = 8;

/// The length of the key with this number.
pub fn key_len(prefix: &str, number: u64) -> usize {
    prefix.len() + number.checked_ilog10().map_or(1, |log| log as usize + 1).max(DIGITS_MIN)
}

/// Appends the key with this number.
pub fn write_key(prefix: &str, number: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(prefix.as_bytes());
    let mut digits = [b'0'; 20];
    let (mut at, mut rest) = (digits.len(), number);
    while rest > 0 {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    out.extend_from_slice(&digits[at.min(digits.len() - DIGITS_MIN)..]);
}

/// Parses the number back out of a key from [`write_key`]; `None` if `key` is not `prefix` followed by a number.
pub fn key_number(prefix: &str, key: &[u8]) -> Option<u64> {
    std::str::from_utf8(key.strip_prefix(prefix.as_bytes())?).ok()?.parse().ok()
}

/// The end of the range of all keys with this prefix.
pub fn range_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end;
        }
    }
    // No upper bound.
    vec![0]
}

/// Chooses keys.
pub struct KeyPicker {
    /// The key prefix.
    pub prefix: String,
    count: u64,
    how: KeyDistribution,
    random: Prng,
}

enum KeyDistribution {
    Uniform,
    Zipfian(Zipf),
    Sequential { next: u64, step: u64 },
}

impl KeyPicker {
    /// A picker for thread `thread` of `threads`. With sequential picks, the threads interleave their keys.
    pub fn new(keys: &KeySet, pick: KeyChoice, thread: u64, threads: u64, seed: u64) -> KeyPicker {
        let how = match pick {
            KeyChoice::Uniform => KeyDistribution::Uniform,
            KeyChoice::Zipfian => KeyDistribution::Zipfian(Zipf::new(keys.count)),
            KeyChoice::Sequential => KeyDistribution::Sequential { next: thread, step: threads },
        };
        KeyPicker { prefix: keys.prefix.clone(), count: keys.count, how, random: Prng::new(seed) }
    }

    /// The number of keys.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The number of the next key.
    pub fn pick(&mut self) -> u64 {
        match &mut self.how {
            KeyDistribution::Uniform => self.random.below(self.count),
            KeyDistribution::Zipfian(zipf) => zipf.number(&mut self.random),
            KeyDistribution::Sequential { next, step } => {
                let number = *next % self.count;
                *next += *step;
                number
            }
        }
    }
}

/// Numbers whose frequencies follow Zipf's law, by the method of Gray and others ("Quickly generating
/// billion-record synthetic databases", 1994), which is also YCSB's.
struct Zipf {
    count: f64,
    /// The sum of all weights.
    sum: f64,
    /// The sum of the first two weights.
    first_two: f64,
    eta: f64,
}

impl Zipf {
    /// Precomputes the constants for drawing from `0..count`.
    fn new(count: u64) -> Zipf {
        let weight = |number: u64| (number as f64).powf(-ZIPF_EXPONENT);
        let integral = |to: u64| (to as f64 + 0.5).powf(1.0 - ZIPF_EXPONENT) / (1.0 - ZIPF_EXPONENT);
        let added = count.min(ADDED_WEIGHTS);
        let sum = (1..=added).map(weight).sum::<f64>() + (integral(count) - integral(added));
        let first_two = 1.0 + weight(2);
        let count = count as f64;
        let eta = (1.0 - (2.0 / count).powf(1.0 - ZIPF_EXPONENT)) / (1.0 - first_two / sum);
        Zipf { count, sum, first_two, eta }
    }

    /// A random number in `0..count`.
    fn number(&self, random: &mut Prng) -> u64 {
        let fraction =
            (random.next_u64() >> (u64::BITS - FRACTION_BITS)) as f64 / (1_u64 << FRACTION_BITS) as f64;
        let weight = fraction * self.sum;
        if weight < 1.0 || self.count < 2.0 {
            return 0;
        }
        if weight < self.first_two || self.count < 3.0 {
            return 1;
        }
        let part = (self.eta * fraction - self.eta + 1.0).powf(1.0 / (1.0 - ZIPF_EXPONENT));
        ((self.count * part) as u64).min(self.count as u64 - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_their_numbers() {
        for number in [0, 7, 12_345_678, 123_456_789_012] {
            let mut key = Vec::new();
            write_key("/a/", number, &mut key);
            assert_eq!(key, format!("/a/{number:08}").as_bytes());
            assert_eq!((key_number("/a/", &key), key.len()), (Some(number), key_len("/a/", number)));
        }
        assert_eq!(key_number("/a/", b"/b/00000001"), None);
        assert_eq!(range_end(b"/a/"), b"/a0");
        assert_eq!(range_end(b"a\xff"), b"b");
        assert_eq!(range_end(b"\xff"), b"\0");
    }

    #[test]
    fn many_keys_need_no_sum_of_all_weights() {
        let exact: f64 = (1..=200_000).map(|number| f64::from(number).powf(-ZIPF_EXPONENT)).sum();
        assert!((Zipf::new(200_000).sum - exact).abs() < 1e-6);
        assert!(Zipf::new(u64::MAX).sum > exact);
    }

    /// The first keys have the frequencies that Zipf's law predicts, and no key is out of range.
    #[test]
    fn frequencies_of_zipf() {
        const DRAWS: u64 = 200_000;
        for count in [1, 2, 3, 10, 1_000] {
            let (zipf, mut random) = (Zipf::new(count), Prng::new(count));
            let mut found = vec![0_u64; count as usize];
            (0..DRAWS).for_each(|_| found[zipf.number(&mut random) as usize] += 1);
            for number in 0..count.min(2) {
                let expected = ((number + 1) as f64).powf(-ZIPF_EXPONENT) / zipf.sum;
                let share = found[number as usize] as f64 / DRAWS as f64;
                assert!(
                    (share / expected - 1.0).abs() < 0.05,
                    "{number} of {count}: {share} instead of {expected}"
                );
            }
        }
    }
}
