use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::SystemTime;

use super::options::ImportRequest;
use super::*;
use crate::recovery::{self, DataDirContent};
use etchd_consensus::raft::{HardState, MemberId, PersistTicket};
use etchd_consensus::wal;
use etchd_platform::datadir::{
    OpenError, Relocation, RelocationOutcome, read_only, retire_etcd_files, survey,
};
use etchd_platform::disk::{
    DataDirectory, JobThrottle, MEMBER, OWN, ReceiveRunner, ScratchDir, SnapshotInstall, SyncPolicy,
    UNFINISHED_IMPORT,
};
use etchd_protocol::wire::grpc::gzip;
use etchd_sequencer::boot::{Survey, classify};
use etchd_sequencer::etcd::bolt::BoltDatabase;
use etchd_sequencer::etcd::import::ImportAs;
use etchd_sequencer::etcd::received::{InstallMark, SharedOutputs, StateReplacer};
use etchd_sequencer::etcd::samples::{database_at, long_database};
use etchd_sequencer::etcd::snap::RaftSnapshot;
use etchd_sequencer::etcd::wal::SnapshotMetadata;
use etchd_sequencer::node::MemoryUse;
use etchd_state::checkpoint::Manifest;
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::files::{FileName, ReceiveJob};

/// Creates a data directory as etcd 3.7.3 left it, in a scratch directory.
pub(crate) fn member(scratch: &ScratchDir) -> String {
    let member = scratch.0.join("old").join("member");
    let files: [(&str, &[u8]); 3] = [
        ("snap/db", include_bytes!("../../../pure/sequencer/etcd/cases/3.7.3/db.gz")),
        (
            "snap/0000000000000002-000000000000001a.snap",
            include_bytes!("../../../pure/sequencer/etcd/cases/3.7.3/snap.gz"),
        ),
        (
            "wal/0000000000000000-0000000000000000.wal",
            include_bytes!("../../../pure/sequencer/etcd/cases/3.7.3/wal.gz"),
        ),
    ];
    for (name, packed) in files {
        let path = member.join(name);
        fs::create_dir_all(path.parent().expect("it has a folder")).expect("makes a folder");
        fs::write(path, gzip::inflate(packed, 1 << 20).expect("packed")).expect("writes a file");
    }
    scratch.0.join("old").to_str().expect("UTF-8").to_owned()
}

fn request(scratch: &ScratchDir, flags: &[&str]) -> ImportRequest {
    request_for(&member(scratch), scratch, flags)
}

fn request_for(source: &str, scratch: &ScratchDir, flags: &[&str]) -> ImportRequest {
    let target = format!("--data-dir={}", scratch.0.join("new").display());
    let arguments: Vec<_> = [source, &target].iter().chain(flags).map(Into::into).collect();
    let line = CommandLine::parse(crate::config::commands::find("import").unwrap(), &arguments);
    options::parse(&line.unwrap().expect("no help was asked for")).unwrap()
}

fn failure(request: &ImportRequest) -> String {
    run_import(request).expect_err("it is refused").what
}

fn open(path: &Path) -> Result<DataDirectory, OpenError> {
    open_with(path, None)
}

fn surveyed(path: &Path, wal_dir: Option<&Path>) -> Survey {
    survey(&DataDirLayout::resolve(path, wal_dir))
}

fn open_with(path: &Path, wal_dir: Option<&Path>) -> Result<DataDirectory, OpenError> {
    etchd_platform::datadir::open(&DataDirLayout::resolve(path, wal_dir), SyncPolicy::On)
        .map(|(data, _)| data)
}

#[test]
fn a_server_finds_what_was_imported() {
    let scratch = ScratchDir::new("import");
    let request = request(&scratch, &[]);
    let report = run_import(&request).unwrap_or_else(|failure| panic!("{}", failure.what));
    let end = "cluster 1c45a069f3a1d796 now: all up to revision 32, leases 0, and 4 WAL entries to apply at the first \
               startup";
    assert!(report.ends_with(end), "{report}");
    let mode = fs::metadata(&request.data_dir).expect("it is there").permissions().mode();
    assert_eq!(mode & 0o777, 0o700, "for the server's user alone");
    let data = open(&request.data_dir).expect("opens");
    let found = recovery::recover(wal::WalConfig::standard(), &data, 1, &mut |_, _, _| ()).expect("whole");
    let DataDirContent::Log(log) = found else { panic!("it is no new member") };
    assert!(log.identity.cluster_id == 0x1c45_a069_f3a1_d796 && !log.is_new());
    drop(data);
    // Simulate a kill after the data was renamed into place.
    fs::create_dir(request.data_dir.join(UNFINISHED_IMPORT)).expect("makes a folder");
    drop(open(&request.data_dir).expect("opens"));
    assert_eq!(names(&request.data_dir), ["member"]);
    assert!(surveyed(&request.data_dir, None).placeholder.is_present(), "no etcd starts there");
    assert!(request.data_dir.join("member/etchd/raft").is_dir(), "member can be moved to another directory");
    let text = failure(&request);
    assert!(text.contains("is not empty"), "{text}");
    // The placeholder at `member/snap/db` is not a database.
    let Err(own) = source::open(&request.data_dir, None) else { panic!("it is etchd's own") };
    assert!(own.what.ends_with("no etcd data found") && own.advice.contains("start etchd"), "{}", own.what);
}

/// Returns the names in a directory.
fn names(path: &Path) -> Vec<String> {
    let entries = fs::read_dir(path).expect("lists");
    let mut names: Vec<String> =
        entries.map(|entry| entry.expect("lists").file_name().into_string().expect("UTF-8")).collect();
    names.sort();
    names
}

/// Returns the record files in a finished or unfinished data directory, with their modification times.
fn records(data: &Path) -> Vec<(PathBuf, SystemTime)> {
    let files = fs::read_dir(DataDirLayout::resolve(data, None).paths().own.join("data")).expect("lists");
    let files = files.map(|file| file.expect("lists").path());
    let mut records: Vec<_> = files
        .filter(|path| path.extension().is_some_and(|extension| extension == "records"))
        .map(|path| {
            (path.file_name().expect("a file").into(), fs::metadata(&path).expect("is there").modified())
        })
        .map(|(path, modified)| (path, modified.expect("known")))
        .collect();
    records.sort();
    records
}

#[test]
fn a_killed_import_goes_on() {
    let scratch = ScratchDir::new("import");
    let source = scratch.0.join("db");
    fs::write(&source, long_database(1)).expect("writes");
    let request = request_for(&source.display().to_string(), &scratch, &["--skip-hash-check"]);
    let import = || run_import(&request).unwrap_or_else(|failure| panic!("{}", failure.what));
    let (report, new) = (import(), &request.data_dir);
    let whole = records(new);
    assert!(whole.len() > 4, "{whole:?}");

    // Restores the state after `named` segments were durable. Later files are incomplete or left over.
    let unfinished = new.join(MEMBER).join(UNFINISHED_IMPORT);
    let database =
        BoltDatabase::open(&fs::read(&source).expect("reads")).expect("a database").transaction_id();
    let state = source::fingerprint(&source, database).unwrap_or_else(|failure| panic!("{}", failure.what));
    let kill = |named: usize, state: &str| {
        fs::rename(new.join("member/etchd"), new.join("made")).expect("renames");
        fs::remove_dir_all(new.join(MEMBER)).expect("removes the note");
        fs::create_dir_all(&unfinished).expect("makes a folder");
        fs::rename(new.join("made"), unfinished.join("etchd")).expect("renames");
        fs::write(unfinished.join("source"), state).expect("writes");
        let data = unfinished.join("etchd/data");
        let manifest = data.join("0000000000000001.checkpoint");
        let mut content = Manifest::decode(&fs::read(&manifest).expect("reads")).expect("a manifest");
        content.segments.truncate(named);
        fs::write(&manifest, content.encode()).expect("writes");
        fs::write(data.join(&whole[named].0), "half").expect("writes");
        records(&unfinished)
    };
    for named in [1, whole.len() - 1] {
        let before = kill(named, &state);
        assert_eq!(import(), report);
        let after = records(new);
        assert_eq!(after[..named], before[..named], "written once");
        assert!(after.len() == whole.len() && after[named] != before[named]);
    }
    let before = kill(2, "another state");
    assert_eq!(import(), report);
    assert!(
        records(new).iter().zip(&before).all(|(after, before)| after.1 > before.1),
        "all was written again"
    );
    let data = open(new).expect("opens");
    assert!(matches!(
        recovery::recover(wal::WalConfig::standard(), &data, 1, &mut |_, _, _| ()),
        Ok(DataDirContent::Log(_))
    ));
}

#[test]
fn a_failed_import_leaves_nothing() {
    let scratch = ScratchDir::new("import");
    let request = request(&scratch, &[]);
    let database = request.source.join("member/snap/db");
    let lock = File::open(&database).expect("opens");
    assert!(etchd_platform::os::system::try_lock(lock.as_fd()).expect("locks"));
    assert!(failure(&request).ends_with("in use by a running etcd"));
    drop(lock);

    let whole = fs::read(&database).expect("reads");
    fs::write(&database, &whole[..whole.len() / 2]).expect("writes");
    assert!(failure(&request).contains("the database is corrupt: truncated"));
    fs::write(&database, whole).expect("writes");

    // This is the state after the import was killed.
    fs::create_dir_all(request.data_dir.join(MEMBER).join(UNFINISHED_IMPORT).join("etchd"))
        .expect("makes a folder");
    let error = open(&request.data_dir).expect_err("half an import is none").to_string();
    assert!(error.contains("did not finish"), "{error}");
    assert!(run_import(&request).is_ok(), "another one takes its place");
    assert_eq!(names(&request.data_dir), ["member"]);
}

#[test]
fn a_database_ahead_of_its_wal_is_enough_for_a_forced_cluster() {
    let scratch = ScratchDir::new("ahead");
    let (plain, forced) = (request(&scratch, &[]), request(&scratch, &["--force-new-cluster"]));
    let path = plain.source.join("member/wal/0000000000000000-0000000000000000.wal");
    let mut wal = fs::read(&path).expect("reads");
    let is_ahead = || {
        let opened = source::open(&plain.source, None).unwrap_or_else(|failure| panic!("{}", failure.what));
        take_over::read(&opened).is_some_and(|source| source.early_wal_end.is_some())
    };
    while !is_ahead() {
        wal.truncate(wal.iter().rposition(|byte| *byte != 0).expect("the database has entries") / 8 * 8);
        fs::write(&path, &wal).expect("writes");
    }

    let ImportFailure { what, advice, .. } = run_import(&plain).expect_err("the WAL may have lost entries");
    assert!(what.contains("the WAL ends at entry") && advice.contains("start it once"), "{what}: {advice}");
    let report = run_import(&forced).unwrap_or_else(|failure| panic!("{}", failure.what));
    assert!(report.contains("all up to revision 32"), "{report}");
    let found = recovery::recover(
        wal::WalConfig::standard(),
        &open(&forced.data_dir).expect("opens"),
        1,
        &mut |_, _, _| (),
    );
    assert!(matches!(found, Ok(DataDirContent::Log(_))));
}

/// etcd's data may remain next to etchd's, unchanged since the import, if 0.6.0 was killed before moving it. Any
/// other state is rejected, and so is the same state if it reappears later.
#[test]
fn data_of_etcd_beside_that_of_etchd_is_distinguished() {
    let scratch = ScratchDir::new("beside");
    let data_dir = PathBuf::from(member(&scratch));
    let member = data_dir.join(MEMBER);
    let layout = DataDirLayout::resolve(&data_dir, None);
    let rejection = || classify(&survey(&layout)).err().map(|conflict| conflict.to_string());
    assert_eq!(rejection(), None);
    let opened = source::open(&data_dir, None).unwrap_or_else(|failure| panic!("{}", failure.what));
    let request = ImportRequest {
        source: data_dir.clone(),
        log: None,
        wal_dir: None,
        data_dir: data_dir.clone(),
        import_as: ImportAs::Itself,
        skips_hash_check: false,
        revision_bump: 0,
        drops_v2_keys: false,
    };
    let target = target::ImportTarget::new(&survey(&layout), data_dir.clone());
    import_to(&target, &request, &opened).unwrap_or_else(|failure| panic!("{}", failure.what));
    drop(opened);
    assert_eq!(names(&data_dir), ["etchd", "member", UNFINISHED_IMPORT]);
    assert_eq!(rejection(), None, "killed here, it is moved by the next start");

    let database = File::options().append(true).open(member.join("snap/db")).expect("opens");
    let written = database.metadata().and_then(|metadata| metadata.modified()).expect("known");
    database.set_modified(SystemTime::UNIX_EPOCH).expect("sets the time");
    assert!(
        rejection().is_some_and(|text| text.contains("added or modified later")),
        "an etcd has written to it since"
    );
    database.set_modified(written).expect("sets the time");
    assert_eq!(rejection(), None);

    let kept = retire_etcd_files(&layout, &survey(&layout), false).expect("moves").join(MEMBER);
    assert_eq!((rejection(), names(&kept)), (None, vec!["snap".into(), "wal".into()]));
    let relocation = Relocation::begin(&layout).expect("is free").expect("it is beside member");
    assert_eq!(relocation.move_data().expect("moves"), RelocationOutcome::Moved);
    drop(open(&data_dir).expect("opens"));
    assert!(rejection().is_none() && surveyed(&data_dir, None).placeholder.is_present());
    let own = member.join(OWN);
    fs::rename(&own, scratch.0.join("gone")).expect("moves it away");
    assert!(rejection().is_some_and(|text| text.contains("is missing")));
    fs::rename(scratch.0.join("gone"), &own).expect("moves it back");
    // The operator goes back to etcd, and then to etchd again.
    for name in ["snap", "wal"] {
        fs::remove_dir_all(member.join(name)).expect("removes the note");
        fs::rename(kept.join(name), member.join(name)).expect("moves it back");
    }
    assert!(rejection().is_some_and(|text| text.contains("added or modified later")));
    fs::rename(&own, scratch.0.join("away")).expect("moves it away");
    assert_eq!(rejection(), None, "it is taken over again");
}

#[test]
fn data_of_etcd_is_compared_with_the_memory() {
    let scratch = ScratchDir::new("memory");
    let opened =
        source::open(Path::new(&member(&scratch)), None).unwrap_or_else(|failure| panic!("{}", failure.what));
    let source = take_over::read(&opened).expect("it is intact");
    let rejection =
        |limit| take_over::check_memory(&source, opened.bytes(), MemoryUse::within(limit, 0, None)).err();
    assert!(rejection(opened.bytes()).is_none(), "free pages of the database take no memory");
    let ImportFailure { what, advice, .. } = rejection(1_000).expect("the records do not fit");
    assert!(
        what.contains("MiB of memory, but the memory limit is") && advice.starts_with("Nothing was changed")
    );
}

const POSITION: (Term, LogIndex) = (Term(9), LogIndex(1 << 20));

fn install_mark() -> InstallMark {
    let metadata =
        SnapshotMetadata { term: POSITION.0, index: POSITION.1, conf_state: Some(Default::default()) };
    let (identity, message) =
        (wal::WalIdentity { cluster_id: 7, member_id: 8 }, RaftSnapshot { metadata, membership: None });
    InstallMark { identity, term: Term(9), vote: MemberId(3), message: Some(message), keeps_wal: false }
}

/// A member that has received a snapshot, which Raft has not seen yet.
struct Receiving {
    layout: DataDirLayout,
    data: DataDirectory,
    incoming: ReceiveRunner,
    outputs: SharedOutputs,
}

impl Receiving {
    fn new(scratch: &ScratchDir, has_wal_dir: bool, is_in_memory: bool) -> Receiving {
        let (data_dir, wal_dir) = (scratch.0.join("data"), has_wal_dir.then(|| scratch.0.join("wal")));
        let layout = DataDirLayout::resolve(&data_dir, wal_dir.as_deref());
        let (mut data, outputs) =
            (open_with(&data_dir, wal_dir.as_deref()).expect("opens"), SharedOutputs::default());
        data.log().create_segment(5, 4_096).expect("creates");
        data.set_installer(Arc::new(SnapshotInstaller::new(&data, outputs.clone())));
        let incoming = data.receive_runner().expect("it has an installer");
        let mut receiving = Receiving { layout, data, incoming, outputs };
        // A database that is longer than announced is written to a file.
        let database = [long_database(1), vec![0; usize::from(!is_in_memory)]].concat();
        receiving.run(ReceiveJob::Begin { follows_failure: false, may_free_evidence: false });
        receiving.run(ReceiveJob::Add(vec![database.into()]));
        receiving.run(ReceiveJob::Finish(install_mark().to_string()));
        assert_eq!(receiving.data.received().database().exists(), !is_in_memory);
        receiving
    }

    fn run(&mut self, job: ReceiveJob) {
        self.incoming.run_job(job, &JobThrottle::default()).expect("there is room");
    }

    fn files(&self) -> received::LockedFiles<'_> {
        received::LockedFiles { data: &self.data, throttle: JobThrottle::default() }
    }

    /// Accepts the snapshot, and then votes in term 10.
    fn accept_and_vote(&mut self) {
        self.run(ReceiveJob::Accept(install_mark().to_string()));
        let (mut writer, mut batch) = (self.outputs.lock().wal.take().expect("the job sets it"), Vec::new());
        writer.append(
            PersistTicket(1),
            Some(HardState { term: Term(10), vote: MemberId(4), commit: POSITION.1 }),
            vec![],
        );
        let write = writer.poll_write(&mut batch).expect("the vote is pending");
        assert_eq!(write.segment, 6, "no number is used twice");
        self.data.log().write_synced(write.segment, write.offset, &batch).expect("writes");
    }

    /// Kills the member and starts it. Returns its term and vote.
    fn restart(self) -> (u64, u64) {
        let Receiving { layout, data, .. } = self;
        drop(data);
        assert!(rehearse_install(read_only(&survey(&layout)).received()).is_ok());
        received::finish_snapshot_install(&layout, &survey(&layout), SyncPolicy::On, false)
            .expect("installs");
        let home = layout.data_dir.join(MEMBER);
        while names(&home).iter().any(|name| name == "to-be-removed") {
            thread::yield_now();
        }
        let (data, found) = etchd_platform::datadir::open(&layout, SyncPolicy::On).expect("opens");
        assert_eq!(names(&home), ["etchd"]);
        let (restored, log) =
            recovery::read(wal::WalConfig::standard(), &data, 1, &mut |_, _, _| ()).expect("whole");
        let wal::RecoveryOutcome::Log(log) = log else { panic!("it has a WAL") };
        assert_eq!((restored.applied, log.identity), (POSITION, install_mark().identity));
        assert!(restored.store.live_keys() > 0 && found.has_checked_members);
        (log.hard_state.term.0, log.hard_state.vote.0)
    }
}

#[test]
fn a_running_member_installs_a_snapshot_and_keeps_its_later_vote() {
    for (has_wal_dir, is_in_memory) in [(false, false), (true, false), (false, true), (true, true)] {
        let scratch = ScratchDir::new("installed");
        let mut member = Receiving::new(&scratch, has_wal_dir, is_in_memory);
        let written = is_in_memory.then(|| records(member.data.received().directory()));
        member.accept_and_vote();
        member.run(ReceiveJob::Install { has_old_state: true });
        assert_eq!(member.outputs.lock().state.take().expect("it fits").applied, POSITION);
        assert!(written.is_none_or(|written| written == records(&member.layout.data_dir)), "written once");
        assert_eq!(member.restart(), (10, 4));
    }
}

#[test]
fn a_start_finishes_an_install_that_was_killed_at_any_step() {
    for (steps, is_in_memory) in (0..6).flat_map(|steps| [(steps, false), (steps, true)]) {
        let scratch = ScratchDir::new("killed");
        let (mut member, mark) = (Receiving::new(&scratch, false, is_in_memory), install_mark());
        let check =
            |done: Result<(), ImportFailure>| done.unwrap_or_else(|failure| panic!("{}", failure.what));
        if steps < 2 {
            check(member.files().write_mark(&mark));
            (0..steps).for_each(|_| steps::remove_log(&member.data).expect("removes"));
            assert_eq!(member.restart(), (9, 3), "the marker has the vote");
            continue;
        }
        member.accept_and_vote();
        let files = member.files();
        let later: [&dyn Fn() -> Result<(), ImportFailure>; 3] =
            [&|| files.convert(&mark), &|| files.replace_checkpoint(&mark), &|| files.unmark()];
        later[..steps - 2].iter().for_each(|step| check(step()));
        assert_eq!(member.restart(), (10, 4), "after {steps} steps");
    }
}

#[test]
fn a_start_finishes_an_install_in_which_0_6_0_had_moved_the_old_directory() {
    let scratch = ScratchDir::new("former");
    let member = Receiving::new(&scratch, false, false);
    member.data.received().set_mark(&install_mark().to_string()).expect("marks");
    let home = member.layout.data_dir.join(MEMBER);
    fs::create_dir(home.join(UNFINISHED_IMPORT)).expect("makes a folder");
    fs::rename(home.join(OWN), home.join(UNFINISHED_IMPORT).join("former")).expect("moves it");
    assert_eq!(member.restart(), (9, 3));
}

#[test]
fn a_checkpoint_directory_on_another_volume_gets_a_copy() {
    let scratch = ScratchDir::new("apart");
    let mut member = Receiving::new(&scratch, false, true);
    let (link, volume) = (member.data.files().path().to_owned(), scratch.0.join("volume"));
    fs::rename(&link, &volume).expect("moves it");
    std::os::unix::fs::symlink(&volume, &link).expect("links");
    fs::write(volume.join(FileName::Manifest(9).to_string()), "outdated").expect("writes");
    member.accept_and_vote();
    assert_eq!(member.restart(), (10, 4));
    assert!(link.is_symlink());
}

#[test]
fn a_database_beyond_its_message_is_rejected_before_raft_sees_it() {
    let scratch = ScratchDir::new("beyond");
    let installer =
        SnapshotInstaller::new(&open(&scratch.0.join("data")).expect("opens"), SharedOutputs::default());
    let mark = install_mark().to_string();
    installer.check(&database_at(POSITION.1.0), &mark).expect("it is at its message's index");
    let rejection =
        installer.check(&database_at(POSITION.1.0 + 1), &mark).expect_err("it is ahead").to_string();
    assert!(rejection.contains("its message announces 1048576"), "{rejection}");
}

#[test]
fn an_archive_and_a_device_are_called_what_they_are() {
    let scratch = ScratchDir::new("import");
    let packed = scratch.0.join("snapshot");
    fs::write(&packed, include_bytes!("../../../pure/sequencer/etcd/cases/3.7.3/db.gz")).expect("writes");
    for (source, words) in [(packed.to_str().expect("UTF-8"), "packed with gzip"), ("/dev/null", "a pipe or")]
    {
        assert!(failure(&request_for(source, &scratch, &[])).contains(words), "{source}");
    }
}

#[test]
fn the_log_reaches_its_own_directory_with_the_import_or_with_the_first_start() {
    for is_given in [true, false] {
        let scratch = ScratchDir::new("import");
        let wal_dir = scratch.0.join("wal");
        let flag = format!("--wal-dir={}", wal_dir.display());
        let request = request(&scratch, &[flag.as_str()][..usize::from(is_given)]);
        run_import(&request).unwrap_or_else(|failure| panic!("{}", failure.what));
        assert_eq!((wal_dir.exists(), &request.import_as), (is_given, &ImportAs::Itself));
        let first = |data: DataDirectory| {
            let (number, _) = *data.log().segments().ok()?.first()?;
            data.log().read_segment(number).ok()
        };
        let data_dir = &request.data_dir;
        let start = |wal_dir: &Path| first(open_with(data_dir, Some(wal_dir)).expect("opens"));
        let checked = first(read_only(&surveyed(data_dir, Some(&wal_dir))));
        assert!(
            is_given || start(&data_dir.join("member/etchd/raft")) == checked,
            "it is not moved onto itself"
        );
        assert!(checked.is_some() && start(&wal_dir) == checked);
        assert!(first(read_only(&surveyed(data_dir, None))).is_none(), "no outdated log stays");
    }
}

#[test]
fn the_log_of_earlier_data_is_not_applied_to_an_import() {
    let scratch = ScratchDir::new("import");
    let wal_dir = scratch.0.join("wal");
    let request = request(&scratch, &[]);
    let import_and_start = || {
        run_import(&request).unwrap_or_else(|failure| panic!("{}", failure.what));
        open_with(&request.data_dir, Some(&wal_dir))
    };
    import_and_start().expect("the first log moves");
    fs::remove_dir_all(&request.data_dir).expect("removes");
    let rejection = import_and_start().expect_err("there are two logs").to_string();
    assert!(rejection.contains("a WAL from earlier data"), "{rejection}");
    let elsewhere = ImportRequest {
        data_dir: scratch.0.join("other"),
        wal_dir: Some(scratch.0.join("new")),
        ..self::request(&scratch, &[])
    };
    run_import(&elsewhere).unwrap_or_else(|failure| panic!("{}", failure.what));
    let rejection = open_with(&elsewhere.data_dir, Some(&wal_dir));
    assert!(
        matches!(rejection, Err(OpenError::Conflict(Conflict::ForeignWal(_)))),
        "the import had another --wal-dir"
    );
    fs::remove_dir_all(&wal_dir).expect("removes");
    assert!(
        !open_with(&request.data_dir, Some(&wal_dir))
            .expect("opens")
            .log()
            .segments()
            .expect("lists")
            .is_empty()
    );
}
