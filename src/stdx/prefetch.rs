//! CPU prefetch hints for memory that will be read soon.
//!
//! No address has to be valid. The functions do nothing on architectures other than x86-64 and aarch64.

/// Bytes of a cache line.
const LINE_BYTES: usize = 64;

/// Prefetches all cache lines of a value, which is assumed to start at a line boundary.
#[inline]
pub fn whole<T>(value: &T) {
    lines(value, size_of::<T>());
}

/// Prefetches the `bytes` bytes at `start` into the L1 cache, with one hint per 64 bytes.
#[inline]
pub fn lines<T>(start: *const T, bytes: usize) {
    (0..bytes).step_by(LINE_BYTES).for_each(|offset| line::<false>(start.wrapping_byte_add(offset).cast()));
}

/// Like [`lines`], but only into the L2 cache, which can have more misses in flight.
#[inline]
pub fn lines_into_l2<T>(start: *const T, bytes: usize) {
    (0..bytes).step_by(LINE_BYTES).for_each(|offset| line::<true>(start.wrapping_byte_add(offset).cast()));
}

/// Prefetches one cache line: into the L2 cache if `IS_FAR`, and otherwise into L1.
#[inline]
fn line<const IS_FAR: bool>(_address: *const i8) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _MM_HINT_T1, _mm_prefetch};
        match IS_FAR {
            // SAFETY: every x86-64 CPU has the instruction, which changes nothing and never faults.
            false => unsafe { _mm_prefetch::<_MM_HINT_T0>(_address) },
            // SAFETY: the same holds for this level.
            true => unsafe { _mm_prefetch::<_MM_HINT_T1>(_address) },
        }
    }
    #[cfg(target_arch = "aarch64")]
    {
        use std::arch::asm;
        match IS_FAR {
            // SAFETY: the instruction changes nothing and never faults.
            false => unsafe {
                asm!("prfm pldl1keep, [{}]", in(reg) _address, options(nostack, readonly, preserves_flags))
            },
            // SAFETY: the same holds for this level.
            true => unsafe {
                asm!("prfm pldl2keep, [{}]", in(reg) _address, options(nostack, readonly, preserves_flags))
            },
        }
    }
}
