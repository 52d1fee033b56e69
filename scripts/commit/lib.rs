//! A macro that expands to the commit a binary is built from.

use std::fs;
use std::path::{Path, PathBuf};

use proc_macro::TokenStream;

/// The number of digits that name a commit, as in etcd's own version.
const DIGITS: usize = 9;

/// The beginning of the commit's hash, or `unknown` if the workspace is not the root of a git repository.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from).unwrap_or_default();
    // The search ends at the workspace, because the sources may lie inside somebody else's repository.
    let root = package.ancestors().find(|folder| folder.join("scripts/commit/lib.rs").is_file());
    let (commit, files) = root.and_then(find).unwrap_or_else(|| ("unknown".to_owned(), Vec::new()));
    // The compiler notes that the result depends on these files, so that cargo notices a new commit.
    let noted: String =
        files.iter().map(|file| format!("const _: &[u8] = include_bytes!({file:?});")).collect();
    format!("{{ {noted} {commit:?} }}").parse().expect("this is a block with a text")
}

/// The commit that is checked out, and the files that change with it.
fn find(root: &Path) -> Option<(String, Vec<PathBuf>)> {
    let mut folder = root.join(".git");
    // In a further work tree this is a file that names the folder.
    if let Ok(text) = fs::read_to_string(&folder) {
        folder = root.join(text.strip_prefix("gitdir: ")?.trim_end());
    }
    let common = fs::read_to_string(folder.join("commondir"));
    let common = common.map_or_else(|_| folder.clone(), |path| folder.join(path.trim_end()));
    let head = folder.join("HEAD");
    let text = fs::read_to_string(&head).ok()?;
    // The log of HEAD also changes when a branch gets a file of its own, instead of a line in the list of
    // all.
    let mut files = vec![head, folder.join("logs/HEAD")];
    let commit = match text.trim_end().strip_prefix("ref: ") {
        None => text,
        Some(branch) => {
            files.extend([common.join(branch), common.join("packed-refs")]);
            fs::read_to_string(common.join(branch)).ok().or_else(|| {
                let all = fs::read_to_string(common.join("packed-refs")).ok()?;
                all.lines().find_map(|line| line.strip_suffix(branch)?.strip_suffix(' ').map(str::to_owned))
            })?
        }
    };
    files.retain(|file| file.is_file());
    let is_hash = commit.len() >= DIGITS && commit.trim_end().bytes().all(|digit| digit.is_ascii_hexdigit());
    is_hash.then(|| (commit[..DIGITS].to_owned(), files))
}
