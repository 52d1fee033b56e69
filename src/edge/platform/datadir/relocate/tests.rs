//! Tests of the move below `member`, with a kill at each of its steps.

use std::os::unix::fs::symlink;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use etchd_stdx::skip::skip;

use super::*;
use crate::datadir::generation::LOCKOUT;
use crate::datadir::layout::own_directory;
use crate::datadir::{OpenError, open};
use crate::disk::names::RECEIVED_MARK;
use crate::disk::{ScratchDir, SyncPolicy};
use etchd_sequencer::boot::{Conflict, Placeholder};

const EARLIER_NOTE: &str = "The data here belongs to etchd and lies in the folder etchd, beside member.";
const SEGMENT: &str = "log/0000000000000001.log";
const RENAMED_SEGMENT: &str = "raft/0000000000000001.entries";
const RECORDS: &str = "data/0000000000000001.records";

fn write(path: &Path, content: &str) {
    fs::create_dir_all(path.parent().expect("it is in a folder")).expect("makes a folder");
    fs::write(path, content).expect("writes a file");
}

/// Creates a directory as an earlier release leaves it after a takeover from etcd.
fn unmoved(data_dir: &Path) {
    for (name, content) in [(SEGMENT, "log"), (RECORDS, "records"), ("imported/member/snap/db", "bolt")] {
        write(&data_dir.join(OWN).join(name), content);
    }
    write(&data_dir.join("member/snap/db"), EARLIER_NOTE);
}

/// The data that a server would serve from this directory.
fn served_from(own: &Path) -> Option<[String; 2]> {
    let read = |name| fs::read_to_string(own.join(name)).ok();
    Some([read(SEGMENT).or_else(|| read(RENAMED_SEGMENT))?, read(RECORDS)?])
}

fn whole() -> Option<[String; 2]> {
    Some(["log", "records"].map(str::to_owned))
}

fn layout(data_dir: &Path) -> DataDirLayout {
    DataDirLayout::resolve(data_dir, None)
}

fn state(data_dir: &Path) -> Result<DataDirState, Conflict> {
    classify(&survey(&layout(data_dir)))
}

/// Runs the startup steps on the directory.
fn start(data_dir: &Path) -> Result<Option<RelocationOutcome>, OpenError> {
    let relocation = match state(data_dir).map_err(OpenError::Conflict)? {
        DataDirState::FormerLayout => Relocation::begin(&layout(data_dir))?,
        _ => None,
    };
    let relocated = relocation.map(Relocation::move_data).transpose()?;
    open(&layout(data_dir), SyncPolicy::On)?;
    write_placeholder(data_dir, PlaceholderKind::Directory).expect("writes");
    Ok(relocated)
}

fn listed(directory: &Path) -> Vec<String> {
    names(directory).expect("is a folder").iter().map(|name| name.display().to_string()).collect()
}

fn assert_moved(data_dir: &Path) {
    assert_eq!(served_from(&data_dir.join("member/etchd")), whole());
    assert_eq!(survey(&layout(data_dir)).placeholder, Placeholder::Present);
    assert_eq!(listed(data_dir), [IMPORTED, MEMBER]);
    assert_eq!(listed(&data_dir.join(MEMBER)), [OWN, "etchd-mirror", "snap", "wal"]);
    assert_eq!(listed(&own_directory(data_dir)), ["data", "generation", LOCKOUT, "raft"]);
    assert_eq!(fs::read_to_string(data_dir.join("imported/member/snap/db")).expect("is kept"), "bolt");
}

/// Kills the move after each of its steps in turn, and returns the steps. With `volume`, `member` is a symlink
/// into it.
fn kill_at_each_step(volume: Option<&Path>) -> Vec<&'static str> {
    let mut steps = Vec::new();
    loop {
        let scratch = ScratchDir::new("move");
        let data_dir = &scratch.0;
        if let Some(volume) = volume {
            let member = volume.join(steps.len().to_string());
            fs::create_dir(&member).and_then(|()| symlink(&member, data_dir.join(MEMBER))).expect("links");
        }
        unmoved(data_dir);
        let relocation =
            Relocation::begin(&layout(data_dir)).expect("is free").expect("has the former layout");
        let mut left = steps.len();
        let mut on_step = |step| {
            left = left.checked_sub(1).unwrap_or_else(|| resume_unwind(Box::new(step)));
        };
        let Err(killed) = catch_unwind(AssertUnwindSafe(|| relocation.move_data_in_steps(&mut on_step)))
        else {
            return steps;
        };
        let step = *killed.downcast::<&str>().expect("it was killed");
        steps.push(step);
        assert_eq!(served_from(&own_directory(data_dir)), whole(), "{step}");
        assert_eq!(survey(&layout(data_dir)).placeholder, Placeholder::Present, "{step}");
        start(data_dir).expect("goes on");
        assert_moved(data_dir);
    }
}

#[test]
fn a_rename_survives_a_kill_at_each_step() {
    assert_eq!(kill_at_each_step(None).len(), 3);
}

#[test]
fn a_copy_survives_a_kill_at_each_step() {
    let (memory, temporary) = (Path::new("/dev/shm"), std::env::temp_dir());
    let free =
        File::open(memory).and_then(|directory| system::available_bytes(directory.as_fd())).unwrap_or(0);
    if free < 2 * RESUME_SPACE_BYTES || device(memory).ok() == device(&temporary).ok() {
        return skip(&format!("{memory:?} is no second file system with room"));
    }
    let volume = ScratchDir::below(memory, "volume");
    let steps = kill_at_each_step(Some(&volume.0));
    assert!(steps.len() == 7 && steps.contains(&"the copy has its name"), "{steps:?}");
}

#[test]
fn the_symlinks_of_earlier_releases_do_not_prevent_a_start() {
    let scratch = ScratchDir::new("move");
    let data_dir = &scratch.0;
    unmoved(data_dir);
    start(data_dir).expect("moves");
    for (name, target) in [(OWN, OWN), (NEW_LINK, OWN), (RECEIVED, RECEIVED)] {
        symlink(Path::new(MEMBER).join(target), data_dir.join(name)).expect("links");
    }
    assert_eq!(start(data_dir).expect("opens"), None);
    assert_eq!(served_from(&own_directory(data_dir)), whole());
    assert_eq!(listed(data_dir), [OWN, IMPORTED, MEMBER]);
}

#[test]
fn the_move_excludes_a_server_of_an_earlier_release() {
    let scratch = ScratchDir::new("move");
    unmoved(&scratch.0);
    let earlier = || take_lock(&scratch.0.join("etchd/LOCK"), Duration::ZERO);
    let relocation = Relocation::begin(&layout(&scratch.0)).expect("is free").expect("has the former layout");
    assert!(matches!(earlier(), Err(DiskError::Locked { .. })));
    assert_eq!(relocation.move_data().expect("moves"), RelocationOutcome::Moved);
}

#[test]
fn data_on_a_disk_of_its_own_stays_there() {
    for linked in [OWN, "etchd/log"] {
        let scratch = ScratchDir::new("move");
        let (data_dir, disk) = (scratch.0.join("data"), scratch.0.join("disk"));
        unmoved(&data_dir);
        fs::rename(data_dir.join(linked), &disk)
            .and_then(|()| symlink(&disk, data_dir.join(linked)))
            .expect("links");
        let Ok(Some(RelocationOutcome::Stays(why))) = start(&data_dir) else { panic!("{linked} was moved") };
        assert!(why.ends_with("is a symlink or a mount point"), "{why}");
        assert_eq!(served_from(&own_directory(&data_dir)), whole());
        assert!(!is_there(&data_dir.join("member/etchd")));
    }
}

#[test]
fn data_in_both_places_is_distinguished() {
    let scratch = ScratchDir::new("move");
    let data_dir = &scratch.0;
    let (former, moved) = (data_dir.join(OWN), data_dir.join("member/etchd"));
    let duplicate = || copy(&moved, &former, &mut |_| ()).expect("copies");
    unmoved(data_dir);
    start(data_dir).expect("moves");

    // `scp -r` follows the symlink of an earlier release.
    duplicate();
    start(data_dir).expect("takes either");
    assert_moved(data_dir);

    // An operator has put a backup into one of the two locations.
    duplicate();
    write(&former.join(RENAMED_SEGMENT), "gol");
    assert!(matches!(state(data_dir), Err(Conflict::TwoStates(_))));
    assert!(Relocation::begin(&layout(data_dir)).expect("is free").is_none());
    assert_eq!(served_from(&moved), whole(), "nothing was changed");

    // An earlier release has replaced the link with a snapshot from its leader.
    fs::remove_dir_all(data_dir.join("member/snap/db")).expect("removes");
    write(&data_dir.join("member/snap/db"), EARLIER_NOTE);
    start(data_dir).expect("goes on with that");
    assert_eq!(fs::read_to_string(moved.join(RENAMED_SEGMENT)).expect("is there"), "gol");
    assert_eq!(served_from(&data_dir.join("member/etchd.1")), whole());
}

#[test]
fn a_state_that_an_earlier_release_has_received_goes_with_the_member() {
    let scratch = ScratchDir::new("move");
    let data_dir = &scratch.0;
    unmoved(data_dir);
    start(data_dir).expect("moves");
    symlink("member/etchd", data_dir.join(OWN)).expect("links");
    write(&data_dir.join(RECEIVED).join(RECEIVED_MARK), "1 2 3 4");
    assert_eq!((state(data_dir), &layout(data_dir).paths().home), (Ok(DataDirState::Installing), data_dir));
    fs::remove_dir_all(data_dir.join(MEMBER)).expect("deletes the member");
    assert_eq!(start(data_dir).expect("begins anew"), None);
    assert!(state(data_dir) == Ok(DataDirState::Empty) && !is_there(&data_dir.join(RECEIVED)));
}
