//! Responses to Snapshot, each of which carries a chunk of the file.

use etchd_protocol::wire::protobuf as pb;

/// One part of a snapshot. As in etcd, it has no header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotResponse<'a> {
    /// Bytes of the file that follow this part.
    pub remaining_bytes: u64,
    /// The part, or in the last message the SHA-256 of the file.
    pub blob: &'a [u8],
    /// The storage version.
    pub version: &'a str,
}

impl SnapshotResponse<'_> {
    /// Encodes the bytes before and after the blob, so that the blob need not be copied.
    pub fn around_blob(&self) -> (Vec<u8>, Vec<u8>) {
        let (mut before, mut after) = (Vec::with_capacity(16), Vec::with_capacity(16));
        pb::put_uint_field(&mut before, 2, self.remaining_bytes);
        pb::put_message_head(&mut before, 3, self.blob.len());
        pb::put_bytes_field(&mut after, 4, self.version.as_bytes());
        (before, after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::schema::Schema;

    #[test]
    fn parts_agree_with_the_schema() {
        for (remaining_bytes, shown) in [(70_000, "remaining_bytes:70000 "), (0, "")] {
            let (before, after) =
                SnapshotResponse { remaining_bytes, blob: b"abc", version: "3.7.0" }.around_blob();
            let message = [before, b"abc".to_vec(), after].concat();
            let expected = format!("{shown}blob:\"abc\" version:\"3.7.0\"");
            assert_eq!(Schema::load().show("etcdserverpb.SnapshotResponse", &message), expected);
        }
    }
}
