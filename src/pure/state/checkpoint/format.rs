//! The format of a checkpoint's files. Each has a header, followed by a flatbuffer.

use std::collections::BTreeSet;
use std::sync::Arc;

use flatbuffers::{FlatBufferBuilder, VerifierOptions, WIPOffset};

use super::generated::etchd::disk;
use crate::api::responses::AlarmMember;
use crate::auth::{AuthState, NamedMessage, Role, User};
use crate::lease::LeaseTable;
use etchd_consensus::cluster::{Member, RemovedMembers};
use etchd_consensus::wal::{Lsn, RecoveryStart, WalIdentity};
use etchd_stdx::flipped;
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::files::FileName;
use etchd_store::mvcc::StoreMetadata;
use etchd_store::revfile::DeadRecords;

/// The format version that every release reads.
const FORMAT_VERSION: u32 = 1;
/// The format version of a state with authentication on. Releases without authentication would serve anyone, so
/// they must reject this version.
const AUTH_VERSION: u32 = 2;
/// The format version of a manifest that may store its dead-record marks as lists. It is 3 because earlier
/// releases accept version 2 in any file, and would revive dead keys.
const LISTS_VERSION: u32 = 3;

/// A manifest uses `LISTS_VERSION` if its marks exceed this size, because each checkpoint writes all of them.
const MARKS_BYTES_MAX: usize = 8 << 20;

/// The first byte of a segment's marks in that version.
const AS_BITS: u8 = 0;
const AS_LIST: u8 = 1;

const MANIFEST_MAGIC: [u8; 8] = *b"etchdCKP";
const STATE_MAGIC: [u8; 8] = *b"etchdSTA";
/// The header has the magic bytes, the version, and a checksum.
const HEADER_BYTES: usize = 16;

/// The content of a manifest.
#[derive(Clone, Debug, PartialEq)]
pub struct Manifest {
    /// The cluster and the member to which the data belongs.
    pub identity: WalIdentity,
    /// The term and the index of the last entry whose effect is in the state.
    pub applied: (Term, LogIndex),
    /// The state of the key space besides its records.
    pub marks: StoreMetadata,
    /// The segments of records, in the order of their revisions.
    pub segments: Vec<SegmentEntry>,
    /// The position from which the WAL is needed.
    pub log: RecoveryStart,
}

/// A segment of records, as a manifest names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentEntry {
    /// The number of the segment's file.
    pub file: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The records in the segment that are no longer valid.
    pub dead: Option<Arc<DeadRecords>>,
}

/// The replicated state without the keys.
#[derive(Clone, Debug, Default)]
pub struct ReplicatedState {
    /// The leases. They are stored without their keys, which are derived from the records.
    pub leases: LeaseTable,
    /// The members, in the order of their ids.
    pub members: Arc<Vec<Member>>,
    /// The cluster version as `major.minor.patch`, once it is decided.
    pub cluster_version: Option<Arc<str>>,
    /// The target version of a downgrade in progress.
    pub downgrade_target: Option<Arc<str>>,
    /// The active alarms.
    pub alarms: Vec<AlarmMember>,
    /// The users, the roles, and whether authentication is on.
    pub auth: AuthState,
    /// The retained data about removed members.
    pub removed_members: Arc<RemovedMembers>,
}

/// The reason why a file of a checkpoint can't be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormatError {
    /// The file is corrupt, or is not a checkpoint file.
    Corrupt,
    /// The file has this format version, which this release does not know.
    OtherVersion(u32),
}

impl Manifest {
    /// All files that belong to this checkpoint. `number` is the number in the manifest's own file name.
    pub fn files(&self, number: u64) -> BTreeSet<FileName> {
        let own = [FileName::Manifest(number), FileName::State(number)];
        own.into_iter().chain(self.segments.iter().map(|segment| FileName::Records(segment.file))).collect()
    }

    /// Encodes the manifest as a file.
    pub fn encode(&self) -> Vec<u8> {
        let marks = self.segments.iter().filter_map(|segment| segment.dead.as_ref());
        self.encode_with(marks.map(|dead| dead.as_bytes().len()).sum::<usize>() > MARKS_BYTES_MAX)
    }

    /// Encodes the manifest. With `has_lists` it uses `LISTS_VERSION`, which may store a segment's dead records as a
    /// list instead of a bitmap.
    fn encode_with(&self, has_lists: bool) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::with_capacity(1 << 12);
        let segments: Vec<WIPOffset<disk::Segment<'_>>> = self
            .segments
            .iter()
            .map(|segment| {
                let dead = segment.dead.as_ref().map(|dead| match has_lists {
                    true => builder.create_vector(&encode_dead_records(dead)),
                    false => builder.create_vector(dead.as_bytes()),
                });
                let args = disk::SegmentArgs { file: segment.file, bytes: segment.bytes, dead };
                disk::Segment::create(&mut builder, &args)
            })
            .collect();
        let segments = builder.create_vector(&segments);
        let RecoveryStart { first_lsn, batch_number, durable_to, before } = self.log;
        let before = encode_position(before);
        let root = disk::Manifest::create(
            &mut builder,
            &disk::ManifestArgs {
                cluster_id: self.identity.cluster_id,
                member_id: self.identity.member_id,
                applied: Some(&encode_position(self.applied)),
                revision: self.marks.revision,
                compact_revision: self.marks.compact_revision,
                cleaned_revision: self.marks.cleaned_revision,
                next_file: self.marks.next_file,
                segments: Some(segments),
                log: Some(&disk::LogStart::new(first_lsn.0, batch_number, durable_to.0, &before)),
                keys: self.marks.keys,
            },
        );
        builder.finish_minimal(root);
        prepend_header(
            MANIFEST_MAGIC,
            if has_lists { LISTS_VERSION } else { FORMAT_VERSION },
            builder.finished_data(),
        )
    }

    /// Decodes a manifest file.
    ///
    /// # Errors
    /// See [`FormatError`].
    pub fn decode(file: &[u8]) -> Result<Manifest, FormatError> {
        let (root, version) = verified_root::<disk::Manifest<'_>>(MANIFEST_MAGIC, LISTS_VERSION, file)?;
        let corrupt = FormatError::Corrupt;
        let log = root.log().ok_or(corrupt)?;
        let segments = root.segments().ok_or(corrupt)?;
        Ok(Manifest {
            identity: WalIdentity { cluster_id: root.cluster_id(), member_id: root.member_id() },
            applied: decode_position(root.applied().ok_or(corrupt)?),
            marks: StoreMetadata {
                revision: root.revision(),
                compact_revision: root.compact_revision(),
                cleaned_revision: root.cleaned_revision(),
                next_file: root.next_file(),
                keys: root.keys(),
            },
            segments: segments
                .iter()
                .map(|segment| {
                    let (file, bytes) = (segment.file(), segment.bytes());
                    let dead = segment
                        .dead()
                        .map(|marks| decode_dead_records(marks.bytes(), version, bytes).ok_or(corrupt));
                    Ok(SegmentEntry { file, bytes, dead: dead.transpose()?.map(Arc::new) })
                })
                .collect::<Result<_, _>>()?,
            log: RecoveryStart {
                first_lsn: Lsn(log.first_lsn()),
                batch_number: log.batch_number(),
                durable_to: Lsn(log.durable_to()),
                before: decode_position(log.before()),
            },
        })
    }
}

impl ReplicatedState {
    /// Encodes the state as a file.
    pub fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::with_capacity(1 << 12);
        let leases = self.leases.iter().map(|l| disk::Lease::new(l.id, l.ttl, l.remaining_ttl));
        let leases = builder.create_vector(&leases.collect::<Vec<_>>());
        let members: Vec<WIPOffset<disk::Member<'_>>> = self
            .members
            .iter()
            .map(|member| {
                let mut texts = |texts: &[String]| {
                    let texts: Vec<_> = texts.iter().map(|text| builder.create_string(text)).collect();
                    Some(builder.create_vector(&texts))
                };
                let (peer_urls, client_urls) = (texts(&member.peer_urls), texts(&member.client_urls));
                let name = Some(builder.create_string(&member.name));
                let (id, is_learner) = (member.id, member.is_learner);
                let args = disk::MemberArgs { id, name, peer_urls, client_urls, is_learner };
                disk::Member::create(&mut builder, &args)
            })
            .collect();
        let members = builder.create_vector(&members);
        let cluster_version = self.cluster_version.as_ref().map(|version| builder.create_string(version));
        let downgrade_target = self.downgrade_target.as_ref().map(|version| builder.create_string(version));
        let alarms = self.alarms.iter().map(|alarm| disk::Alarm::new(alarm.member_id, alarm.alarm));
        let alarms = Some(builder.create_vector(&alarms.collect::<Vec<_>>()));
        let mut named = |all: Vec<NamedMessage>| {
            let all: Vec<WIPOffset<disk::Named<'_>>> = all
                .iter()
                .map(|(name, message)| {
                    let name = Some(builder.create_vector(name));
                    let message = Some(builder.create_vector(message));
                    disk::Named::create(&mut builder, &disk::NamedArgs { name, message })
                })
                .collect();
            (!all.is_empty()).then(|| builder.create_vector(&all))
        };
        let users = named(self.auth.users().map(User::encode).collect());
        let roles = named(self.auth.roles().map(Role::encode).collect());
        let removed = &self.removed_members.ids;
        let removed_members = (!removed.is_empty()).then(|| builder.create_vector(removed));
        let args = disk::StateArgs {
            leases: Some(leases),
            members: Some(members),
            cluster_version,
            downgrade_target,
            alarms,
            auth_revision: self.auth.revision(),
            users,
            roles,
            removed_members,
            auth_enabled: self.auth.is_enabled(),
        };
        let root = disk::State::create(&mut builder, &args);
        builder.finish_minimal(root);
        let version = if self.auth.is_enabled() { AUTH_VERSION } else { FORMAT_VERSION };
        prepend_header(STATE_MAGIC, version, builder.finished_data())
    }

    /// Decodes a state file.
    ///
    /// # Errors
    /// See [`FormatError`].
    pub fn decode(file: &[u8]) -> Result<ReplicatedState, FormatError> {
        let (root, _) = verified_root::<disk::State<'_>>(STATE_MAGIC, AUTH_VERSION, file)?;
        let mut leases = LeaseTable::default();
        for lease in root.leases().into_iter().flatten() {
            if lease.id() == 0 || leases.get(lease.id()).is_some() {
                return Err(FormatError::Corrupt);
            }
            leases.grant(lease.id(), lease.ttl());
            leases.checkpoint(lease.id(), lease.remaining_ttl());
        }
        type Texts<'a> = flatbuffers::Vector<'a, flatbuffers::ForwardsUOffset<&'a str>>;
        let texts = |texts: Option<Texts<'_>>| texts.into_iter().flatten().map(str::to_owned).collect();
        let members = root.members().into_iter().flatten().map(|member| Member {
            id: member.id(),
            name: member.name().unwrap_or_default().to_owned(),
            peer_urls: texts(member.peer_urls()),
            client_urls: texts(member.client_urls()),
            is_learner: member.is_learner(),
        });
        let users = decode_named(root.users(), User::decode)?;
        let roles = decode_named(root.roles(), Role::decode)?;
        let auth = AuthState::restore(root.auth_enabled(), root.auth_revision(), users, roles);
        let removed_members = RemovedMembers { ids: root.removed_members().into_iter().flatten().collect() };
        Ok(ReplicatedState {
            leases,
            members: Arc::new(members.collect()),
            cluster_version: root.cluster_version().map(Arc::from),
            downgrade_target: root.downgrade_target().map(Arc::from),
            alarms: root
                .alarms()
                .into_iter()
                .flatten()
                .map(|alarm| AlarmMember { member_id: alarm.member_id(), alarm: alarm.kind() })
                .collect(),
            auth,
            removed_members: Arc::new(removed_members),
        })
    }
}

/// Encodes a segment's dead records as a list or a bitmap, whichever is shorter. The first byte says which.
fn encode_dead_records(dead: &DeadRecords) -> Vec<u8> {
    let (bits, list) = (dead.as_bytes(), dead.to_list());
    if list.len() < bits.len() { [&[AS_LIST], &list[..]].concat() } else { [&[AS_BITS], bits].concat() }
}

/// Decodes a segment's dead records, or returns `None` if they are malformed. Before `LISTS_VERSION` they are a plain
/// bitmap, without a first byte that names the form.
fn decode_dead_records(marks: &[u8], version: u32, segment_bytes: u64) -> Option<DeadRecords> {
    match (version, marks) {
        (..LISTS_VERSION, bits) | (_, [AS_BITS, bits @ ..]) => Some(DeadRecords::from_bytes(bits)),
        (_, [AS_LIST, list @ ..]) => DeadRecords::from_list(list, u32::try_from(segment_bytes).ok()?),
        _ => None,
    }
}

/// Decodes a list of messages, each of which is stored with its name.
fn decode_named<T>(
    all: Option<flatbuffers::Vector<'_, flatbuffers::ForwardsUOffset<disk::Named<'_>>>>,
    decode: impl Fn(&[u8], &[u8]) -> Option<T>,
) -> Result<Vec<T>, FormatError> {
    all.into_iter()
        .flatten()
        .map(|one| {
            let (name, message) = (one.name(), one.message());
            let message = message.map_or(&[][..], |message| message.bytes());
            decode(name.map_or(&[][..], |name| name.bytes()), message).ok_or(FormatError::Corrupt)
        })
        .collect()
}

fn encode_position((term, index): (Term, LogIndex)) -> disk::EntryPosition {
    disk::EntryPosition::new(term.0, index.0)
}

fn decode_position(position: &disk::EntryPosition) -> (Term, LogIndex) {
    (Term(position.term()), LogIndex(position.index()))
}

/// Prepends the header to a body: the magic bytes, the version, and the checksum of version and body. These fields
/// have the same offsets in every version.
fn prepend_header(magic: [u8; 8], version: u32, body: &[u8]) -> Vec<u8> {
    let mut file = Vec::with_capacity(HEADER_BYTES + body.len());
    file.extend_from_slice(&magic);
    file.extend_from_slice(&version.to_le_bytes());
    file.extend_from_slice(&crc_of(version, body).to_le_bytes());
    file.extend_from_slice(body);
    file
}

/// Repairs a single flipped bit in a manifest or state file. `None` if the corruption is worse.
pub fn repair(file: &[u8]) -> Option<Vec<u8>> {
    let magic = file.first_chunk::<8>()?;
    let is_near =
        |known: &[u8; 8]| (u64::from_le_bytes(*known) ^ u64::from_le_bytes(*magic)).count_ones() <= 1;
    let magic = [MANIFEST_MAGIC, STATE_MAGIC].into_iter().find(is_near)?;
    let stored = u32::from_le_bytes(*file.get(12..)?.first_chunk()?);
    let mut covered = [file.get(8..12)?, file.get(HEADER_BYTES..)?].concat();
    if crc32c::crc32c(&covered) != stored && !flipped::repair(&mut covered, stored, crc32c::crc32c) {
        return None;
    }
    let (version, body) = covered.split_first_chunk()?;
    Some(prepend_header(magic, u32::from_le_bytes(*version), body))
}

fn crc_of(version: u32, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&version.to_le_bytes()), body)
}

/// Returns the flatbuffer in a file and its version after checking the header. Versions above `newest` are
/// rejected.
fn verified_root<'a, T>(magic: [u8; 8], newest: u32, file: &'a [u8]) -> Result<(T, u32), FormatError>
where
    T: flatbuffers::Follow<'a, Inner = T> + flatbuffers::Verifiable + 'a,
{
    let (header, body) = file.split_at_checked(HEADER_BYTES).ok_or(FormatError::Corrupt)?;
    let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("4 bytes"));
    if header[..8] != magic || number(12) != crc_of(number(8), body) {
        return Err(FormatError::Corrupt);
    }
    if !(FORMAT_VERSION..=newest).contains(&number(8)) {
        return Err(FormatError::OtherVersion(number(8)));
    }
    // The checksum is right, so this is exactly what was written. It may be large, but it is never hostile.
    let options = VerifierOptions {
        max_tables: usize::MAX,
        max_apparent_size: usize::MAX,
        ..VerifierOptions::default()
    };
    flatbuffers::root_with_opts::<T>(&options, body)
        .map(|root| (root, number(8)))
        .map_err(|_| FormatError::Corrupt)
}
