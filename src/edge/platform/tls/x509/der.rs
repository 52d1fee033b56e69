//! Splits DER into its elements. Callers decide whether data may follow an element, because Go often allows it.

use jiff::civil::{DateTime, date};

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const UTC_TIME: u8 = 0x17;
pub(super) const GENERALIZED_TIME: u8 = 0x18;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;
/// A whole NULL element.
pub(super) const NULL: &[u8] = &[0x05, 0x00];

/// The tag of a context-specific element without inner elements.
pub(super) const fn primitive(number: u8) -> u8 {
    0x80 | number
}

/// The tag of a context-specific element with inner elements.
pub(super) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

/// The unread input. Every method returns `None` if the next element is not what it expects.
#[derive(Clone, Copy, Default)]
pub(super) struct DerReader<'a>(pub(super) &'a [u8]);

impl<'a> DerReader<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn next_is(&self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// Consumes the next element, whatever its tag, and returns the tag and the contents.
    pub(super) fn read_any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[tag, first], rest) = self.0.split_first_chunk()?;
        let (length, rest) = match first {
            // Multi-byte tags are not supported.
            _ if tag & 0x1f == 0x1f => return None,
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                let length = digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
                // DER requires the shortest encoding of a length.
                (length >= 0x80 && digits[0] != 0).then_some((length, rest))?
            }
            _ => return None,
        };
        let (contents, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, contents))
    }

    /// Consumes the next element and returns its contents, or `None` if it does not have this tag.
    pub(super) fn read(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.read_any().filter(|(found, _)| *found == tag).map(|(_, contents)| contents)
    }

    /// Consumes the next element, and returns a reader of its contents.
    pub(super) fn enter(&mut self, tag: u8) -> Option<DerReader<'a>> {
        self.read(tag).map(DerReader)
    }

    /// Consumes the next element, and returns its bytes including the tag and the length.
    pub(super) fn read_with_header(&mut self) -> Option<&'a [u8]> {
        let before = self.0;
        self.read_any()?;
        Some(&before[..before.len() - self.0.len()])
    }

    /// Reads an optional element with `read`. Returns `Some(None)` if the next element does not have this tag, and
    /// `None` if `read` fails.
    pub(super) fn optional<T>(
        &mut self,
        tag: u8,
        read: impl FnOnce(&mut Self, u8) -> Option<T>,
    ) -> Option<Option<T>> {
        if self.next_is(tag) { read(self, tag).map(Some) } else { Some(None) }
    }

    /// Collects the items that `read` parses until the input is empty, or returns `None` if one fails. `read` must
    /// consume something.
    pub(super) fn list<T>(mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.is_empty() {
            items.push(read(&mut self)?);
        }
        Some(items)
    }

    /// Reads an optional BOOLEAN, which defaults to false.
    pub(super) fn flag(&mut self) -> Option<bool> {
        match self.optional(BOOLEAN, DerReader::read)? {
            None | Some([0]) => Some(false),
            Some([0xff]) => Some(true),
            Some(_) => None,
        }
    }

    /// Reads an integer of any size with this tag, as big-endian two's complement bytes, which are never empty. Rejects
    /// an encoding with a redundant leading byte.
    pub(super) fn integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.read(tag).filter(|bytes| !matches!(bytes, [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..]))
    }

    /// Reads an integer with this tag, or returns `None` if it does not fit in an `i64`.
    pub(super) fn int64(&mut self, tag: u8) -> Option<i64> {
        let bytes = self.integer(tag).filter(|bytes| bytes.len() <= 8)?;
        let sign = if is_negative(bytes) { -1 } else { 0 };
        Some(bytes.iter().fold(sign, |number, byte| number << 8 | i64::from(*byte)))
    }

    /// Reads an object identifier with arcs of any size, and returns its encoded contents.
    pub(super) fn long_oid(&mut self) -> Option<&'a [u8]> {
        // The last arc must be complete, and none may begin with a zero digit.
        self.read(OID).filter(|oid| matches!(oid, [.., 0..0x80]) && arcs(oid).all(|arc| arc[0] != 0x80))
    }

    /// Reads an object identifier whose arcs fit in 31 bits, as Go requires everywhere except in certificate policies.
    pub(super) fn oid(&mut self) -> Option<&'a [u8]> {
        self.long_oid().filter(|oid| arcs(oid).all(|arc| arc.len() < 5 || arc.len() == 5 && arc[0] < 0x88))
    }

    /// Reads a BIT STRING. Returns its bytes and the number of unused bits in the last byte, which must be zero bits.
    pub(super) fn bits(&mut self) -> Option<(&'a [u8], u8)> {
        let (&unused, bytes) = self.read(BIT_STRING)?.split_first()?;
        let zeros = bytes.last().map_or(0, |last| last.trailing_zeros().min(7));
        (u32::from(unused) <= zeros).then_some((bytes, unused))
    }

    /// Reads a UTCTime or GeneralizedTime, as seconds since 1970. Like Go, it accepts zone offsets, and a UTCTime
    /// without seconds.
    pub(super) fn time(&mut self) -> Option<i64> {
        let (tag, text) = self.read_any()?;
        let (digits, zone) = text.split_at(text.iter().position(|byte| !byte.is_ascii_digit())?);
        let (year, rest) = match (tag, &two_digit_numbers(digits)?[..]) {
            (UTC_TIME, &[year, month, day, hour, minute, ref second @ ..]) if second.len() < 2 => {
                let century = if year < 50 { 2000 } else { 1900 };
                (century + i32::from(year), [month, day, hour, minute, second.first().copied().unwrap_or(0)])
            }
            (GENERALIZED_TIME, &[century, year, ref rest @ ..]) => {
                (i32::from(century) * 100 + i32::from(year), rest.try_into().ok()?)
            }
            _ => return None,
        };
        let offset_minutes = match (zone[0], &two_digit_numbers(&zone[1..])?[..]) {
            (b'Z', []) => 0,
            (sign @ (b'+' | b'-'), &[hours @ ..=24, minutes @ ..60]) if hours + minutes > 0 => {
                (i64::from(hours) * 60 + i64::from(minutes)) * if sign == b'+' { 1 } else { -1 }
            }
            _ => return None,
        };
        let [month, day, hour, minute, second] = rest.map(u8::cast_signed);
        let local = DateTime::new(year.try_into().ok()?, month, day, hour, minute, second, 0).ok()?;
        // A `Timestamp` ends before 9999-12-31T23:59:59Z, which certificates use for "never".
        Some(local.duration_since(date(1970, 1, 1).into()).as_secs() - offset_minutes * 60)
    }

    /// Reads an AlgorithmIdentifier. Returns its OID and its parameters element with the header, which is empty if
    /// absent.
    pub(super) fn algorithm(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let mut inner = self.enter(SEQUENCE)?;
        let oid = inner.oid()?;
        Some((oid, if inner.is_empty() { &[] } else { inner.read_with_header()? }))
    }
}

pub(super) fn is_negative(integer: &[u8]) -> bool {
    matches!(integer, [0x80..=0xff, ..])
}

/// The absolute value of an integer, without leading zeros.
pub(super) fn magnitude(integer: &[u8]) -> Vec<u8> {
    let mut bytes = integer.to_vec();
    if is_negative(integer) {
        let mut carry = true;
        for byte in bytes.iter_mut().rev() {
            (*byte, carry) = (!*byte).overflowing_add(u8::from(carry));
        }
    }
    bytes.into_iter().skip_while(|byte| *byte == 0).collect()
}

/// Splits an encoded OID into its base-128 numbers, each of which ends with a byte below 0x80.
fn arcs(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}

/// Parses ASCII digits as a sequence of two-digit numbers. `None` for an odd length or any other character.
fn two_digit_numbers(digits: &[u8]) -> Option<Vec<u8>> {
    let (pairs, []) = digits.as_chunks() else { return None };
    let number = |[tens, ones]: &[u8; 2]| (tens - b'0') * 10 + (ones - b'0');
    digits.iter().all(u8::is_ascii_digit).then(|| pairs.iter().map(number).collect())
}
