//! The clients' requests and responses, and the states that they allow a server to have after a power cut.

use std::collections::{BTreeMap, BTreeSet};

use etchd_state::api::requests::{LeaseTimeToLiveRequest, RangeRequest};
use etchd_stdx::prng::Prng;

use super::super::client::{Client, Failure, KeyValue, everything, integer, keys, path, revision};

/// gRPC's code for a revision that is compacted.
const OUT_OF_RANGE: u32 = 11;

/// A value from a response, and the moment by which the response had arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heard {
    /// A revision, or the id of a lease.
    pub of: i64,
    /// The moment by which the response had arrived.
    pub at: u64,
}

/// A requested change that takes one revision. It may not have happened.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    /// One key, or two that are put in one transaction.
    pub keys: Vec<Vec<u8>>,
    /// A value that no other change has; `None` for a delete.
    pub value: Option<Vec<u8>>,
    /// The id of the lease, or 0 for none.
    pub lease: i64,
    /// The revision of the change; `None` if no response arrived.
    pub heard: Option<Heard>,
}

/// Everything that the clients did since the first state.
#[derive(Default)]
pub(crate) struct History {
    first: BTreeMap<Vec<u8>, KeyValue>,
    /// The revision of the first state; 0 for an empty store.
    first_revision: i64,
    /// All requested changes, in no particular order.
    pub changes: Vec<Change>,
    /// The revisions of reads.
    pub reads: Vec<Heard>,
    /// The revisions of acknowledged compactions.
    pub compactions: Vec<Heard>,
    /// The newest revision at which a compaction was requested.
    pub compactions_requested: i64,
    /// The ids of the leases that were granted.
    pub leases: Vec<Heard>,
}

/// The state that was read from a server.
pub(crate) struct Shown {
    /// The newest revision.
    pub revision: i64,
    keys: BTreeMap<Vec<u8>, KeyValue>,
}

/// The last known change of a key.
struct Known<'a> {
    revision: i64,
    /// The value, or `None` if the key was deleted.
    value: Option<&'a [u8]>,
    lease: i64,
    version: i64,
}

fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

fn read(client: &mut Client, revision: i64) -> Result<Vec<u8>, Failure> {
    client.unary(path::RANGE, &RangeRequest { revision, ..everything() })
}

impl History {
    /// Checks a server whose disk lost power at `moment` against the history. Everything acknowledged by then has
    /// to be present. Anything else may be present only if it was requested, and only atomically and in order.
    ///
    /// # Errors
    /// A description of the first difference.
    pub(crate) fn check(&self, client: &mut Client, moment: u64, random: &mut Prng) -> Result<Shown, String> {
        let response = read(client, 0).map_err(|failure| format!("no read: {failure:?}"))?;
        let newest = revision(&response);
        let least = self.least_revision(moment);
        require(newest >= least, || format!("revision {least} was seen, now it is {newest}"))?;
        let shown = self.compare(&response, newest)?;

        let heard = |heard: &&Heard| heard.at <= moment;
        let compacted = self.compactions.iter().filter(heard).map(|heard| heard.of).max().unwrap_or(0);
        if compacted > 1 {
            let rejected = matches!(read(client, compacted - 1),
                Err(Failure::Status(status)) if status.code == OUT_OF_RANGE);
            require(rejected, || format!("revision {compacted} was compacted, the one before can be read"))?;
        }
        let oldest = self.compactions_requested.max(self.first_revision).max(1);
        if oldest < newest {
            let past = oldest + random.below((newest - oldest) as u64) as i64;
            let response = read(client, past).map_err(|failure| format!("no read at {past}: {failure:?}"))?;
            self.compare(&response, past)
                .map_err(|wrong| format!("at revision {past} of {newest}: {wrong}"))?;
        }
        for lease in self.leases.iter().filter(heard) {
            let request = LeaseTimeToLiveRequest { id: lease.of, keys: false };
            let left = client.unary(path::TIME_TO_LIVE, &request).map(|response| integer(&response, 3));
            require(matches!(left, Ok(1..)), || format!("lease {} was granted: {left:?}", lease.of))?;
        }
        Ok(shown)
    }

    /// Makes the state read after a power cut the new baseline. The outcome of every earlier change is then known.
    pub(crate) fn go_on_from(&mut self, shown: Shown) {
        self.first = shown.keys;
        self.first_revision = shown.revision;
        self.changes.clear();
        self.reads.clear();
    }

    fn least_revision(&self, moment: u64) -> i64 {
        let changes = self.changes.iter().filter_map(|change| change.heard);
        let heard = changes.chain(self.reads.iter().copied()).filter(|heard| heard.at <= moment);
        heard.map(|heard| heard.of).max().unwrap_or(0).max(self.first_revision)
    }

    /// The keys at this revision, as far as the responses determine them.
    fn known(&self, revision: i64) -> Result<BTreeMap<&[u8], Known<'_>>, String> {
        let first = self.first.iter().map(|(key, kv)| {
            let value = Some(&kv.value[..]);
            (&key[..], Known { revision: kv.mod_revision, value, lease: kv.lease, version: kv.version })
        });
        let mut keys: BTreeMap<&[u8], Known<'_>> = first.collect();
        let heard = |change: &'_ Change| change.heard.map_or(i64::MAX, |heard| heard.of);
        let mut changes: Vec<&Change> =
            self.changes.iter().filter(|change| heard(change) <= revision).collect();
        changes.sort_unstable_by_key(|change| heard(change));
        let twice = changes.windows(2).find(|pair| heard(pair[0]) == heard(pair[1]));
        require(twice.is_none(), || format!("two changes had one revision: {twice:?}"))?;
        // An empty store has revision 1.
        let revisions = revision - self.first_revision.max(1);
        let unheard = self.changes.iter().filter(|change| change.heard.is_none()).count() as i64;
        let missing = revisions - changes.len() as i64;
        require((0..=unheard).contains(&missing), || {
            format!("{revisions} revisions of {} known and {unheard} unknown changes", changes.len())
        })?;
        for change in changes {
            for key in &change.keys {
                let version = keys.get(&key[..]).map_or(0, |known| known.version);
                let version = if change.value.is_some() { version + 1 } else { 0 };
                let (revision, value) = (heard(change), change.value.as_deref());
                keys.insert(key, Known { revision, value, lease: change.lease, version });
            }
        }
        Ok(keys)
    }

    /// Compares a range response over all keys with the expected state at this revision.
    fn compare(&self, response: &[u8], revision: i64) -> Result<Shown, String> {
        let found: BTreeMap<Vec<u8>, KeyValue> =
            keys(response).into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        let known = self.known(revision)?;
        let unheard: Vec<&Change> = self.changes.iter().filter(|change| change.heard.is_none()).collect();
        let may_have = |key: &[u8], is_delete: bool| {
            let mut changes = unheard.iter().filter(|change| change.value.is_none() == is_delete);
            changes.any(|change| change.keys.iter().any(|changed| changed == key))
        };
        let found_keys = found.keys().map(|key| &key[..]);
        for key in known.keys().copied().chain(found_keys).collect::<BTreeSet<&[u8]>>() {
            let name = String::from_utf8_lossy(key);
            let (known, kv) = (known.get(key), found.get(key));
            let known_revision = known.map_or(0, |known| known.revision);
            let Some(kv) = kv else {
                let is_gone = known.is_none_or(|known| known.value.is_none()) || may_have(key, true);
                require(is_gone, || format!("{name}: put at {known_revision}, not there"))?;
                continue;
            };
            let at = kv.mod_revision;
            if let Some(Known { value, lease, version, .. }) = known.filter(|known| known.revision == at) {
                let is_same = *value == Some(&kv.value) && *lease == kv.lease;
                require(is_same, || format!("{name}: put at {at}, now with another value or lease"))?;
                let is_version = *version == kv.version || may_have(key, false) || may_have(key, true);
                require(is_version, || format!("{name}: version {version} is now {}", kv.version))?;
                continue;
            }
            require((known_revision + 1..=revision).contains(&at), || {
                format!("{name}: last changed at {known_revision}, now it is of {at}")
            })?;
            let change = unheard
                .iter()
                .find(|change| change.value.as_ref() == Some(&kv.value) && change.keys.contains(&kv.key));
            let change = change.ok_or_else(|| format!("{name} at {at}: nobody has put this"))?;
            for other in &change.keys {
                let is_there = found.get(other).is_some_and(|other| other.mod_revision >= at);
                require(is_there || may_have(other, true), || format!("{name} at {at}: half a transaction"))?;
            }
        }
        Ok(Shown { revision, keys: found })
    }
}
