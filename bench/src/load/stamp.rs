//! Stamps in values, from which a watcher learns when a write was due.

use etchd_stdx::prng::Prng;

use super::Nanos;

/// The size of the stamp at the start of a value: the run's number, and the time at which the write was due.
pub const STAMP_BYTES: usize = 16;
/// The number of offsets in the random bytes at which a value can start.
const PLACES: usize = 4_096;
const PLACE_SHIFT: u32 = u64::BITS - PLACES.ilog2();

/// Generates incompressible values.
pub struct ValueGenerator {
    run: u64,
    random: Vec<u8>,
}

impl ValueGenerator {
    /// Creates a generator of values of up to `bytes_max` bytes for run number `run`.
    pub fn new(run: u64, bytes_max: usize) -> ValueGenerator {
        let mut numbers = Prng::new(run);
        let words = (bytes_max + PLACES).div_ceil(8);
        let random = (0..words).flat_map(|_| numbers.next_u64().to_le_bytes()).collect();
        ValueGenerator { run, random }
    }

    /// Appends a value of length `bytes`, determined by `due`, the put's scheduled time. If the value is long enough,
    /// it begins with a stamp: the run's number and `due`.
    pub fn write(&self, due: Nanos, bytes: usize, out: &mut Vec<u8>) {
        let mut filler = bytes;
        if bytes >= STAMP_BYTES {
            out.extend_from_slice(&self.run.to_le_bytes());
            out.extend_from_slice(&due.to_le_bytes());
            filler -= STAMP_BYTES;
        }
        // The product's high bits depend on all bits of the time.
        let place = (due.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> PLACE_SHIFT) as usize;
        out.extend_from_slice(&self.random[place..place + filler]);
    }
}

/// Reads the due time from the stamp at the start of `value`; `None` if it has no stamp of this `run`.
pub fn stamped_due_time(run: u64, value: &[u8]) -> Option<Nanos> {
    let (head, rest) = value.split_first_chunk::<8>()?;
    let due = rest.first_chunk::<8>()?;
    (u64::from_le_bytes(*head) == run).then(|| u64::from_le_bytes(*due))
}
