//! The command line of `etchd import`.

use std::path::PathBuf;

use crate::config::BootstrapConfig;
use crate::config::arguments::{from_arguments, read_config_file};
use crate::config::options::FlagOptions;
use etchd_consensus::raft::MemberId;
use etchd_sequencer::etcd::import::ImportAs;
use etchd_stdx::types::Revision;
use etchd_tool::command_line::CommandLine;

/// The settings of an import.
pub(super) struct ImportRequest {
    pub source: PathBuf,
    /// The source's WAL directory, if it is separate (`--source-wal-dir`).
    pub log: Option<PathBuf>,
    pub data_dir: PathBuf,
    /// The directory of the new WAL, if it is outside the data directory (`--wal-dir`).
    pub wal_dir: Option<PathBuf>,
    pub import_as: ImportAs,
    pub skips_hash_check: bool,
    pub revision_bump: Revision,
    /// True if `--v2-deprecation` allows dropping v2 keys.
    pub drops_v2_keys: bool,
}

/// Flags that the server also has. The server's own parser checks them.
const FOR_STORAGE: [&str; 3] = ["data-dir", "wal-dir", "v2-deprecation"];
/// Those that define a new cluster.
const FOR_CLUSTER: [&str; 4] =
    ["name", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];

/// The server's arguments for those `names` that are set on the command line, or else in the configuration `file`.
fn server_flags(
    line: &CommandLine,
    file: Option<&FlagOptions>,
    names: &[&'static str],
) -> Result<Vec<String>, String> {
    let mut flags = Vec::new();
    for name in names {
        let in_file = file.filter(|file| file.is_set(name)).map(|file| file.display_value(name));
        let value = line.text(name)?.or(in_file.as_ref().and_then(|value| value.as_str()));
        flags.extend(value.map(|value| format!("--{name}={value}")));
    }
    Ok(flags)
}

/// Reads the arguments of an import.
pub(super) fn parse(line: &CommandLine) -> Result<ImportRequest, String> {
    let bump = line.text("bump-revision")?.unwrap_or("0");
    let revision_bump = bump.parse().ok().filter(|number: &Revision| *number >= 0);
    let revision_bump = revision_bump.ok_or_else(|| format!("--bump-revision {bump:?} is not a number"))?;
    let source = match line.texts()?[..] {
        [source] => PathBuf::from(source),
        ref sources => return Err(format!("expected one source, got {}", sources.len())),
    };

    let file = line.text("config-file")?.map(read_config_file).transpose()?;
    let for_storage = server_flags(line, file.as_deref(), &FOR_STORAGE)?;
    if !for_storage.iter().any(|flag| flag.starts_with("--data-dir=")) {
        return Err("--data-dir is required".to_owned());
    }
    // A member's directory keeps its identity, unless the command line itself gives it another.
    let for_cluster = server_flags(line, file.as_deref().filter(|_| source.is_file()), &FOR_CLUSTER)?;

    let (is_new, is_forced) = (!for_cluster.is_empty(), line.is_set("force-new-cluster")?);
    if line.is_set("mark-compacted")? != (revision_bump > 0) {
        return Err("--bump-revision and --mark-compacted must be used together".to_owned());
    }
    if is_new && is_forced {
        return Err(
            "--force-new-cluster keeps the member's identity, so it cannot be combined with flags that define a new cluster".to_owned()
        );
    }

    let config = from_arguments(&[for_storage, for_cluster].concat())?;
    let import_as = if is_new || source.is_file() {
        let BootstrapConfig { member_id, members, .. } =
            config.cluster.bootstrap.map_err(|error| error.to_string())?;
        // The old members' directories differ in how many entries they have applied, but the new members would
        // assume that they are equal.
        if members.len() > 1 && source.is_dir() {
            return Err(format!(
                "--initial-cluster: all members must start from the same data, but {} is one member's data directory; \
                 save a snapshot and import it on each member",
                source.display()
            ));
        }
        ImportAs::New { own: MemberId(member_id), members }
    } else if is_forced {
        ImportAs::ItselfAlone
    } else {
        ImportAs::Itself
    };
    Ok(ImportRequest {
        source,
        log: line.value("source-wal-dir").map(PathBuf::from),
        data_dir: config.storage.layout.data_dir,
        wal_dir: config.storage.layout.wal_dir,
        import_as,
        skips_hash_check: line.is_set("skip-hash-check")?,
        revision_bump,
        drops_v2_keys: config.storage.drops_v2_keys,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(line: &str) -> Result<ImportRequest, String> {
        parse(&crate::config::commands::line_of(&format!("import {line}"))?)
    }

    #[test]
    fn flags_say_what_the_member_becomes() {
        let itself = request("old --data-dir new").unwrap();
        assert_eq!((itself.source, itself.data_dir), (PathBuf::from("old"), PathBuf::from("new")));
        assert_eq!((itself.import_as, itself.revision_bump), (ImportAs::Itself, 0));
        let alone = request("--force-new-cluster -data-dir=new old --source-wal-dir log").unwrap();
        assert_eq!((alone.import_as, alone.log), (ImportAs::ItselfAlone, Some(PathBuf::from("log"))));
        let new = request(
            "old --data-dir new --name m1 --initial-cluster m1=http://127.0.0.1:42381 --initial-cluster-token tok-demo \
             --initial-advertise-peer-urls http://127.0.0.1:42381 --bump-revision 1000 --mark-compacted",
        );
        let new = new.unwrap();
        let ImportAs::New { own, members } = new.import_as else { panic!("a new cluster was asked for") };
        assert_eq!(
            (own.0, members[0].id, new.revision_bump),
            (8128108202461973020, 8128108202461973020, 1_000)
        );
        assert_eq!((members.len(), members[0].name.as_str()), (1, "m1"));
    }

    #[test]
    fn a_new_cluster_may_have_several_members() {
        let flags = "--data-dir new --name b --initial-cluster a=http://127.0.0.1:1,b=http://127.0.0.1:2 \
                     --initial-advertise-peer-urls http://127.0.0.1:2";
        let ImportAs::New { own, members } = request(&format!("snapshot {flags}")).unwrap().import_as else {
            panic!("a new cluster was asked for")
        };
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        assert_eq!((names, own.0), (vec!["a", "b"], members[1].id));
        let rejected = request(&format!("/ {flags}")).err().unwrap();
        assert!(rejected.contains("/ is one member's data directory; save a snapshot"), "{rejected}");
    }

    #[test]
    fn what_does_not_fit_is_rejected_by_name() {
        for (line, text) in [
            ("--data-dir new", "expected one source, got 0"),
            ("a b --data-dir new", "expected one source, got 2"),
            ("old", "--data-dir is required"),
            ("old --data-dir", "--data-dir needs a value"),
            ("old --data-dir new --shards 2", "unknown flag --shards"),
            (
                "old --data-dir new --bump-revision 5",
                "--bump-revision and --mark-compacted must be used together",
            ),
            ("old --data-dir new --bump-revision x", "--bump-revision \"x\" is not a number"),
            (
                "old --data-dir new --name x --force-new-cluster",
                "--force-new-cluster keeps the member's identity, so it cannot be combined with flags that define a new cluster",
            ),
            ("old --help", "help"),
        ] {
            assert_eq!(request(line).err().unwrap(), text, "{line}");
        }
    }
}
