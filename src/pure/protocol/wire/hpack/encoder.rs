//! Encodes fields to header blocks. The encoder is stateless: it never adds to the peer's dynamic table, so blocks
//! can be built in advance and sent in any order.

use super::tables::STATIC_TABLE;

/// Sets the size of the dynamic table to 0 (RFC 7541, section 6.3). After the peer has lowered
/// SETTINGS_HEADER_TABLE_SIZE, the next block has to begin with this byte (section 4.2).
pub const TABLE_SIZE_ZERO: u8 = 0x20;

/// Appends a field. If the static table has the whole field, only its index is written. Otherwise it is a
/// literal that is not added to the dynamic table, whose name is an index if the static table has the name.
pub fn field(target: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    let mut name_index = 0;
    for (position, (static_name, static_value)) in STATIC_TABLE.iter().enumerate() {
        if *static_name != name {
            continue;
        }
        if *static_value == value && !value.is_empty() {
            put_integer(target, 0x80, 7, position + 1);
            return;
        }
        if name_index == 0 {
            name_index = position + 1;
        }
    }
    put_integer(target, 0x00, 4, name_index);
    if name_index == 0 {
        put_string(target, name);
    }
    put_string(target, value);
}

/// Appends a string literal without Huffman coding (section 5.2).
fn put_string(target: &mut Vec<u8>, bytes: &[u8]) {
    put_integer(target, 0x00, 7, bytes.len());
    target.extend_from_slice(bytes);
}

/// Appends an integer that starts in the low `prefix_bits` of the first byte (section 5.1). `pattern` supplies that
/// byte's high bits.
fn put_integer(target: &mut Vec<u8>, pattern: u8, prefix_bits: u8, value: usize) {
    let prefix_max = (1_usize << prefix_bits) - 1;
    if value < prefix_max {
        target.push(pattern | value as u8);
        return;
    }
    target.push(pattern | prefix_max as u8);
    let mut left = value - prefix_max;
    while left >= 0x80 {
        target.push(left as u8 | 0x80);
        left >>= 7;
    }
    target.push(left as u8);
}
