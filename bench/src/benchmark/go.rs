//! Go's number formats, where etcd's `benchmark` uses them.

/// Formats a number with the fewest digits that round-trip, like Go's `%g`.
pub fn format_shortest(value: f64) -> String {
    let scientific = format!("{value:e}");
    let (digits, exponent) = scientific.split_once('e').expect("it has an exponent");
    let exponent: i32 = exponent.parse().expect("it is a number");
    if (-4..6).contains(&exponent) {
        return format!("{value}");
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.abs())
}

/// Formats a byte count with a decimal unit, like go-humanize.
pub fn bytes(count: u64) -> String {
    if count < 10 {
        return format!("{count} B");
    }
    let (mut value, mut units) = (count as f64, ["B", "kB", "MB", "GB", "TB", "PB", "EB"].into_iter());
    let mut unit = units.next().expect("there are some");
    while value >= 1_000.0
        && let Some(next) = units.next()
    {
        value /= 1_000.0;
        unit = next;
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// Writes `number` at the start of `key` as a zigzag varint, like Go's `binary.PutVarint`. Truncates it if `key` is
/// too short.
pub fn put_varint(key: &mut [u8], number: i64) {
    let mut rest = ((number << 1) ^ (number >> 63)).cast_unsigned();
    for place in key {
        if rest < 0x80 {
            *place = rest as u8;
            return;
        }
        *place = rest as u8 | 0x80;
        rest >>= 7;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_go_writes_them() {
        let numbers = [0.0, 0.5, 0.000_012_5, 1_234.5, 1_234_567.5].map(format_shortest);
        assert_eq!(numbers, ["0", "0.5", "1.25e-05", "1234.5", "1.2345675e+06"]);
        assert_eq!([9, 20_480, 1_234_567, 82_854_982].map(bytes), ["9 B", "20 kB", "1.2 MB", "83 MB"]);
        let mut key = [0; 4];
        put_varint(&mut key, 300);
        assert_eq!(key, [0xd8, 0x04, 0, 0]);
    }
}
