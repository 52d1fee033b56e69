//! Discovers the initial members through etcd's v3 discovery service, an etcd cluster in which each new member
//! registers itself. Under `/_etcd/registry/TOKEN`, the key `_config/size` holds the number of members, and each
//! `members/ID` holds one member.

use etchd_protocol::wire::protobuf::{DecodeError, FieldReader, FieldValue, put_bytes_field};

/// Builds a new member's requests to the discovery service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveryRegistry {
    directory: String,
    own_key: String,
}

/// A key of the service with its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiscoveryEntry {
    key: Vec<u8>,
    value: Vec<u8>,
    create_revision: i64,
}

/// The state of the registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationState {
    /// Enough other members registered earlier, so this one does not belong to the cluster.
    Full,
    /// So far, this many members have registered.
    Waiting(usize),
    /// Two members have this name, and would be treated as one.
    Ambiguous(String),
    /// All members have registered. The text has the form of `--initial-cluster`.
    Complete(String),
}

/// Why the size of the cluster is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeError {
    /// The key does not exist, which means that the service does not know the token.
    Missing,
    /// The value is not a positive number.
    Bad,
}

impl DiscoveryRegistry {
    /// Prepares the keys for this member in the cluster with the discovery token `token`.
    pub fn new(token: &str, member_id: u64) -> DiscoveryRegistry {
        // etcd joins the parts as a path, which resolves `.` and `..`.
        let mut parts = vec!["_etcd", "registry"];
        for part in token.split('/') {
            match part {
                "" | "." => {}
                ".." => drop(parts.pop()),
                _ => parts.push(part),
            }
        }
        let directory = format!("/{}", parts.join("/"));
        DiscoveryRegistry { own_key: format!("{directory}/members/{member_id:x}"), directory }
    }

    /// The key that holds the cluster size.
    pub fn size_key(&self) -> String {
        format!("{}/_config/size", self.directory)
    }

    /// Encodes the RangeRequest that reads the cluster size.
    pub fn size_request(&self) -> Vec<u8> {
        range_request(&self.size_key(), b"")
    }

    /// The RangeRequest for all members that have registered.
    pub fn members_request(&self) -> Vec<u8> {
        let prefix = format!("{}/members", self.directory);
        let mut end = prefix.clone().into_bytes();
        *end.last_mut().expect("it ends with a letter") += 1;
        range_request(&prefix, &end)
    }

    /// The PutRequest that registers this member. `member` has the form of `--initial-cluster`.
    pub fn register_request(&self, member: &str) -> Vec<u8> {
        let mut request = Vec::new();
        put_bytes_field(&mut request, 1, self.own_key.as_bytes());
        put_bytes_field(&mut request, 2, member.as_bytes());
        request
    }

    /// Decides which members form a cluster of this size: those that registered first. Entries that do not have the
    /// form `name=URL` are ignored.
    pub fn registration_state(&self, mut entries: Vec<DiscoveryEntry>, size: usize) -> RegistrationState {
        entries.retain(|entry| entry.value.contains(&b'='));
        entries.sort_by_key(|entry| entry.create_revision);
        entries.truncate(size);
        let is_complete = entries.len() == size;
        if is_complete && !entries.iter().any(|entry| entry.key.trim_ascii() == self.own_key.as_bytes()) {
            return RegistrationState::Full;
        }
        if !is_complete {
            return RegistrationState::Waiting(entries.len());
        }
        let members: Vec<_> =
            entries.iter().map(|entry| String::from_utf8_lossy(entry.value.trim_ascii())).collect();
        let mut names: Vec<&str> =
            members.iter().filter_map(|member| Some(member.split_once('=')?.0)).collect();
        names.sort_unstable();
        if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            return RegistrationState::Ambiguous(pair[0].to_owned());
        }
        RegistrationState::Complete(members.join(","))
    }
}

/// Reads the size of the cluster from the response.
///
/// # Errors
/// See [`SizeError`].
pub fn size(entries: &[DiscoveryEntry]) -> Result<usize, SizeError> {
    let entry = entries.first().ok_or(SizeError::Missing)?;
    let text = std::str::from_utf8(&entry.value).map_err(|_| SizeError::Bad)?;
    text.parse().ok().filter(|size| *size > 0).ok_or(SizeError::Bad)
}

fn range_request(key: &str, end: &[u8]) -> Vec<u8> {
    let mut request = Vec::new();
    put_bytes_field(&mut request, 1, key.as_bytes());
    put_bytes_field(&mut request, 2, end);
    request
}

/// Reads the keys and values of a RangeResponse.
///
/// # Errors
/// The response cannot be decoded.
pub fn read_entries(response: &[u8]) -> Result<Vec<DiscoveryEntry>, DecodeError> {
    let (mut entries, mut fields) = (Vec::new(), FieldReader::new(response));
    while let Some(field) = fields.next()? {
        let (2, FieldValue::Bytes(message)) = (field.number, field.value) else { continue };
        let (mut entry, mut fields) = (DiscoveryEntry::default(), FieldReader::new(message));
        while let Some(field) = fields.next()? {
            match (field.number, field.value) {
                (1, FieldValue::Bytes(key)) => entry.key = key.to_vec(),
                (2, FieldValue::Varint(revision)) => entry.create_revision = revision as i64,
                (5, FieldValue::Bytes(value)) => entry.value = value.to_vec(),
                _ => {}
            }
        }
        entries.push(entry);
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_protocol::wire::protobuf::put_int_field;

    fn entry(id: u64, value: &str, create_revision: i64) -> DiscoveryEntry {
        let key = format!("/_etcd/registry/t/members/{id:x}").into_bytes();
        DiscoveryEntry { key, value: value.as_bytes().to_vec(), create_revision }
    }

    #[test]
    fn keys() {
        let directory = |token| DiscoveryRegistry::new(token, 0xab).directory;
        assert_eq!(directory("t"), "/_etcd/registry/t");
        assert_eq!(directory("/a//b/./c/../"), "/_etcd/registry/a/b");
        let registry = DiscoveryRegistry::new("t", 0xab);
        assert_eq!(registry.size_request(), b"\x0a\x1e/_etcd/registry/t/_config/size");
        assert_eq!(
            registry.members_request(),
            b"\x0a\x19/_etcd/registry/t/members\x12\x19/_etcd/registry/t/membert"
        );
        assert_eq!(registry.register_request("a=b"), b"\x0a\x1c/_etcd/registry/t/members/ab\x12\x03a=b");
    }

    #[test]
    fn who_came_first_belongs_to_it() {
        let all = vec![entry(3, "c=3", 30), entry(1, " a=1\n", 10), entry(2, "b=2", 20)];
        let registration_state =
            |own, size| DiscoveryRegistry::new("t", own).registration_state(all.clone(), size);
        assert_eq!(registration_state(1, 4), RegistrationState::Waiting(3));
        assert_eq!(registration_state(9, 4), RegistrationState::Waiting(3));
        assert_eq!(registration_state(1, 3), RegistrationState::Complete("a=1,b=2,c=3".to_owned()));
        assert_eq!(registration_state(2, 2), RegistrationState::Complete("a=1,b=2".to_owned()));
        assert_eq!(registration_state(3, 2), RegistrationState::Full);
        let twins = vec![entry(1, "a=1,a=2", 1), entry(2, "a=3", 2)];
        assert_eq!(
            DiscoveryRegistry::new("t", 2).registration_state(twins, 2),
            RegistrationState::Ambiguous("a".to_owned())
        );
        let with_stranger = vec![entry(1, "no member", 1), entry(2, "b=2", 2)];
        assert_eq!(
            DiscoveryRegistry::new("t", 2).registration_state(with_stranger, 1),
            RegistrationState::Complete("b=2".to_owned())
        );
    }

    #[test]
    fn sizes() {
        let of = |text: &str| size(&[DiscoveryEntry { value: text.into(), ..DiscoveryEntry::default() }]);
        assert_eq!((of("3"), of("+3"), size(&[])), (Ok(3), Ok(3), Err(SizeError::Missing)));
        for text in ["0", "-1", "", "3 ", "three"] {
            assert_eq!(of(text), Err(SizeError::Bad), "{text:?}");
        }
    }

    #[test]
    fn responses() {
        let mut one = Vec::new();
        put_bytes_field(&mut one, 1, b"key");
        put_int_field(&mut one, 2, 7);
        put_int_field(&mut one, 3, 8);
        put_bytes_field(&mut one, 5, b"value");
        let mut response = Vec::new();
        put_bytes_field(&mut response, 1, b"\x08\x01");
        put_bytes_field(&mut response, 2, &one);
        let expected = DiscoveryEntry { key: b"key".to_vec(), value: b"value".to_vec(), create_revision: 7 };
        assert_eq!(read_entries(&response), Ok(vec![expected]));
        assert!(read_entries(&response[..response.len() - 1]).is_err());
    }
}
