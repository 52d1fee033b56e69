//! HPACK encoding of request headers (RFC 7541).

/// The default size of the server's dynamic table, until its SETTINGS change it.
const TABLE_BYTES: usize = 4096;
/// The size of an entry, excluding its name and value.
const ENTRY_OVERHEAD_BYTES: usize = 32;
/// Entries of the static table. The newest entry of the dynamic table has the next index.
const STATIC_ENTRIES: usize = 61;

/// Encodes header blocks. A field's first use inserts it into the server's dynamic table, and later ones refer to
/// it by index.
pub struct HeaderEncoder {
    is_secure: bool,
    /// The index of the name in the static table, or 0, then the name and the value.
    common: Vec<(usize, &'static str, String)>,
    /// A mirror of the server's dynamic table, oldest first. Nothing is added that would evict an entry.
    table: Vec<(&'static str, String)>,
    table_bytes: usize,
    table_bytes_max: usize,
    /// True if the next block must start with a table size update to 0.
    must_clear: bool,
    /// The cached blocks of paths whose fields are all in the table.
    known: Vec<(&'static str, Vec<u8>)>,
    /// The last block that changed the table, which can't be reused.
    first: Vec<u8>,
}

impl HeaderEncoder {
    /// Headers for the server `authority`, with an optional auth token.
    pub fn new(authority: &str, is_secure: bool, token: Option<&str>) -> HeaderEncoder {
        let mut common = vec![
            (1, ":authority", authority.to_owned()),
            (31, "content-type", "application/grpc".to_owned()),
            (58, "user-agent", concat!("etchd-bench/", env!("CARGO_PKG_VERSION")).to_owned()),
            (0, "te", "trailers".to_owned()),
        ];
        common.extend(token.map(|token| (0, "token", token.to_owned())));
        HeaderEncoder {
            is_secure,
            common,
            table: Vec::new(),
            table_bytes: 0,
            table_bytes_max: TABLE_BYTES,
            must_clear: false,
            known: Vec::new(),
            first: Vec::new(),
        }
    }

    /// Resets the table state for a new connection.
    pub fn restart(&mut self) {
        self.table_bytes_max = TABLE_BYTES;
        self.must_clear = false;
        self.clear_table();
    }

    /// Handles the server's table size limit. If it is below the default, the dynamic table is not used at all.
    pub fn handle_table_size(&mut self, bytes: u32) {
        if (bytes as usize) < TABLE_BYTES && self.table_bytes_max > 0 {
            self.table_bytes_max = 0;
            self.must_clear = true;
            self.clear_table();
        }
    }

    fn clear_table(&mut self) {
        self.table_bytes = 0;
        self.table.clear();
        self.known.clear();
    }

    /// The header block of a call to `path`, such as `/etcdserverpb.KV/Put`.
    pub fn block(&mut self, path: &'static str) -> &[u8] {
        if let Some(at) = self.known.iter().position(|(known, _)| *known == path) {
            return &self.known[at].1;
        }
        let entries = self.table.len();
        let mut block = Vec::new();
        let clears = std::mem::take(&mut self.must_clear);
        if clears {
            write_integer(&mut block, 0x20, 5, 0);
        }
        // `:method: POST`, and `:scheme` with its value.
        block.extend([0x83, if self.is_secure { 0x87 } else { 0x86 }]);
        self.write_field(&mut block, 4, ":path", path);
        let common = std::mem::take(&mut self.common);
        for (index, name, value) in &common {
            self.write_field(&mut block, *index, name, value);
        }
        self.common = common;
        if clears || self.table.len() > entries {
            // New entries shift all other indexes.
            self.known.clear();
            self.first = block;
            return &self.first;
        }
        self.known.push((path, block));
        &self.known[self.known.len() - 1].1
    }

    /// Appends a field: as an index if it is in the table, and otherwise as a literal, which enters the table if it
    /// fits. `name_index` is the name's static index, or 0 if it has none.
    fn write_field(&mut self, block: &mut Vec<u8>, name_index: usize, name: &'static str, value: &str) {
        if let Some(at) = self.table.iter().position(|entry| entry.0 == name && entry.1 == value) {
            return write_integer(block, 0x80, 7, STATIC_ENTRIES + self.table.len() - at);
        }
        let bytes = name.len() + value.len() + ENTRY_OVERHEAD_BYTES;
        if self.table_bytes + bytes <= self.table_bytes_max {
            write_integer(block, 0x40, 6, name_index);
            self.table_bytes += bytes;
            self.table.push((name, value.to_owned()));
        } else {
            write_integer(block, 0, 4, name_index);
        }
        if name_index == 0 {
            write_string(block, name);
        }
        write_string(block, value);
    }
}

/// The header block of a GET over TLS, which does not change the dynamic table.
pub fn get_request_header_block(authority: &str, path: &str) -> Vec<u8> {
    // `:method: GET` and `:scheme: https`.
    let mut block = vec![0x82, 0x87];
    for (name_index, value) in [(1, authority), (4, path)] {
        write_integer(&mut block, 0, 4, name_index);
        write_string(&mut block, value);
    }
    block
}

/// Appends an HPACK string literal, without Huffman coding.
fn write_string(block: &mut Vec<u8>, text: &str) {
    write_integer(block, 0, 7, text.len());
    block.extend_from_slice(text.as_bytes());
}

/// Appends an HPACK integer with a `prefix_bits` prefix, whose first byte also carries `pattern`.
fn write_integer(block: &mut Vec<u8>, pattern: u8, prefix_bits: u8, value: usize) {
    let prefix_max = (1_usize << prefix_bits) - 1;
    if value < prefix_max {
        return block.push(pattern | value as u8);
    }
    block.push(pattern | prefix_max as u8);
    let mut left = value - prefix_max;
    while left >= 0x80 {
        block.push(left as u8 | 0x80);
        left >>= 7;
    }
    block.push(left as u8);
}

#[cfg(test)]
mod tests {
    use etchd_protocol::wire::hpack::{FieldSink, HpackDecoder};

    use super::*;

    #[derive(Default)]
    struct Fields(Vec<(String, String)>);

    impl FieldSink for Fields {
        fn classify(&self, _: &[u8], _: &[u8]) -> u32 {
            0
        }
        fn begin(&mut self) {}
        fn field(&mut self, _: u32, name: &[u8], value: &[u8]) {
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("UTF-8");
            self.0.push((text(name), text(value)));
        }
    }

    fn read(decoder: &mut HpackDecoder, block: &[u8]) -> Vec<(String, String)> {
        let mut fields = Fields::default();
        assert_eq!(decoder.decode(block, &mut fields), Ok(true));
        fields.0
    }

    /// Whatever was sent before, a server decodes the right fields for each call.
    #[test]
    fn blocks_say_what_they_should() {
        let long = "t".repeat(3_800);
        for token in [None, Some("short"), Some(&long[..])] {
            let (mut headers, mut decoder) =
                (HeaderEncoder::new("x:2379", true, token), HpackDecoder::default());
            let mut last = 0;
            for (turn, path) in ["/a", "/a", "/b", "/a", "/b", "/a", "/c", "/a"].into_iter().enumerate() {
                if turn == 5 {
                    headers.handle_table_size(100);
                }
                let block = headers.block(path);
                last = block.len();
                let fields = read(&mut decoder, block);
                let value = |name: &str| {
                    let mut found =
                        fields.iter().filter(|field| field.0 == name).map(|field| field.1.as_str());
                    (found.next(), found.next())
                };
                assert_eq!(value(":path"), (Some(path), None));
                assert_eq!(value(":scheme"), (Some("https"), None));
                assert_eq!(value("te"), (Some("trailers"), None));
                assert_eq!(value("token"), (token, None));
                if turn == 4 {
                    assert!(last < 12 || token == Some(&long), "{last} bytes for known fields");
                }
            }
            assert!(last > 50, "a small table is not used");
        }
    }
}
