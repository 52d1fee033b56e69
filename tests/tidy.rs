//! Layout rules that people forget, with what to do instead. They hold for the files that git tracks, so a
//! new file counts after `git add`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use etchd_stdx::skip::skip;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The tracked files that are not deleted, relative to the root. It is empty without git, and outside of a
/// clone.
static TRACKED: LazyLock<BTreeSet<PathBuf>> = LazyLock::new(|| {
    let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(root()).output();
    let names = listed.map(|output| output.stdout).unwrap_or_default();
    let names = String::from_utf8(names).expect("the names of files are UTF-8");
    names.split('\0').map(PathBuf::from).filter(|path| root().join(path).is_file()).collect()
});

/// Makes a test of each of these rules. It is skipped if no file is tracked.
macro_rules! rules {
    ($($rule:ident)*) => {
        mod tidy {
            $(#[test] fn $rule() { super::check(super::$rule); })*
        }
    };
}

rules! {
    the_top_level_is_as_on_the_map
    pure_sees_no_clock_thread_or_file
    no_circle_between_the_modules_of_a_crate
    no_circle_between_the_files_of_a_module
    only_the_survey_tests_for_marker_files
    the_driven_objects_stay_small
    unsafe_stays_where_it_is_listed
    every_module_has_a_contract
    the_map_names_every_crate_and_each_crate_its_modules
    the_map_and_the_headers_of_crates_name_only_what_exists
    no_stub_and_no_forgotten_debugging
    names_and_comments_use_the_fields_terms
    decisions_are_numbered_and_have_a_status
    links_resolve
    the_index_lists_every_page
}

fn check(rule: fn()) {
    if TRACKED.is_empty() { skip("git lists no files here") } else { rule() }
}

/// The tracked files below `folder` with this extension, sorted.
fn files(directory: &str, extension: &str) -> Vec<PathBuf> {
    let is_wanted =
        |path: &&PathBuf| path.starts_with(directory) && path.extension().is_some_and(|e| e == extension);
    TRACKED.iter().filter(is_wanted).cloned().collect()
}

/// True for a tracked file, and for a folder that has one.
fn is_tracked(path: &Path) -> bool {
    TRACKED.range(path.to_path_buf()..).next().is_some_and(|file| file.starts_with(path))
}

fn read(path: &Path) -> String {
    fs::read_to_string(root().join(path)).expect("a source file is UTF-8")
}

/// Code lines only: comments and strings may say what they like.
fn code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines()
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
        .map(|(n, line)| (n + 1, line))
}

fn complain(complaints: Vec<String>) {
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n"));
}

fn the_top_level_is_as_on_the_map() {
    const VISIBLE: [&str; 10] = [
        "Cargo.lock",
        "Cargo.toml",
        "LICENSE",
        "README.md",
        "bench",
        "docs",
        "schema",
        "scripts",
        "src",
        "tests",
    ];
    let names: BTreeSet<&str> = TRACKED.iter().filter_map(|path| path.iter().next()?.to_str()).collect();
    let strays = names.into_iter().filter(|name| !name.starts_with('.') && !VISIBLE.contains(name));
    complain(strays.map(|name| format!("{name}: put it into one of the folders of the top level")).collect());
}

fn pure_sees_no_clock_thread_or_file() {
    const FORBIDDEN: [&str; 11] = [
        "std::time::Instant",
        "SystemTime",
        "std::thread",
        "std::fs",
        "std::net",
        "std::env",
        "RandomState",
        "std::collections::HashMap",
        "std::collections::HashSet",
        "std::process",
        "libc::",
    ];
    let mut complaints = Vec::new();
    for path in files("src/pure", "rs") {
        let is_test = path.ends_with("tests.rs") || path.components().any(|c| c.as_os_str() == "tests");
        for (number, line) in code(&read(&path)) {
            for token in FORBIDDEN.iter().filter(|t| line.contains(**t)) {
                if !is_test {
                    complaints.push(format!(
                        "{}:{number}: `{token}`: pure code takes it as an argument (style: the core is pure)",
                        path.display()
                    ));
                }
            }
            if line.contains("#[cfg(test)]") {
                break;
            }
        }
    }
    complain(complaints);
}

/// The folders of all crates below `src`.
fn crates() -> Vec<String> {
    let directory = |manifest: PathBuf| manifest.parent().expect("is in a folder").display().to_string();
    files("src", "toml").into_iter().map(directory).collect()
}

/// The crate that a file below `src` belongs to, and the rest of its path.
fn crate_of(file: &str) -> Option<(&str, &str)> {
    let is_crate = |(end, _): &(usize, &str)| is_tracked(&Path::new(&file[..*end]).join("Cargo.toml"));
    file.match_indices('/').find(is_crate).map(|(end, _)| (&file[..end], &file[end + 1..]))
}

/// The module of a file, after the folder of its crate: `mvcc`, `io` (a file beside the folders), or one in a
/// group of modules, such as `wire/h2`.
fn module_of(file: &str) -> Option<String> {
    let (directory, rest) = crate_of(file.trim_end_matches(".rs"))?;
    let names: Vec<&str> = rest.split('/').collect();
    let depth = if ["wire", "os", "reactor"].contains(&names[0]) { 2 } else { 1 };
    Some(format!("{directory}/{}", names[..depth.min(names.len())].join("/")))
}

/// What one module sees must not see it, not even by a third one: each can be read, and tested, without those
/// that build on it. Between crates the compiler checks this.
fn no_circle_between_the_modules_of_a_crate() {
    let mut sees: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let all: BTreeSet<String> = files("src", "rs").iter().map(|path| path.display().to_string()).collect();
    for file in &all {
        let is_test = file.ends_with("tests.rs") || file.contains("/tests/") || file.contains("/loom/");
        if is_test || file.starts_with("src/testing") {
            continue;
        }
        let Some(module) = module_of(file) else {
            continue;
        };
        let seen = paths(&read(Path::new(file)));
        let seen = seen.iter().filter_map(|path| module_of(&target(file, path, &all)?));
        sees.entry(module.clone()).or_default().extend(seen.filter(|other| *other != module));
    }
    assert!(sees["src/pure/clients/front"].contains("src/pure/clients/watch"));
    assert!(sees["src/pure/protocol/session"].contains("src/pure/protocol/wire/grpc"));
    assert!(sees["src/edge/platform/os/buffer"].contains("src/edge/platform/os/system"));
    // Modules that see nobody who is left go, until only circles are left.
    loop {
        let left: BTreeSet<String> = sees.keys().cloned().collect();
        let before = sees.len();
        sees.retain(|_, others| others.iter().any(|other| left.contains(other)));
        if sees.len() == before {
            break;
        }
    }
    let left: BTreeSet<String> = sees.keys().cloned().collect();
    let complaints = sees.iter().map(|(module, others)| {
        let others: Vec<&String> = others.intersection(&left).collect();
        format!(
            "{module} sees {others:?}, and one of these sees it again: move what both need into a module below"
        )
    });
    complain(complaints.collect());
}

/// Modules whose files must not see each other in circles.
const MODULES_WITHOUT_CIRCLES: [&str; 5] = [
    "src/edge/platform/datadir",
    "src/edge/platform/disk",
    "src/pure/clients/front",
    "src/pure/consensus/peers",
    "src/pure/sequencer/node",
];

/// The paths of a file's code that begin with `crate::` or `super::`, one for each name in braces.
fn paths(text: &str) -> Vec<String> {
    // The tests inside a file come last.
    let lines = code(text)
        .map(|(_, line)| line)
        .take_while(|line| !(line.starts_with("mod ") && line.ends_with('{')));
    let text: String = lines.collect::<Vec<_>>().join(" ");
    let mut paths = Vec::new();
    for (start, _) in text.match_indices("crate::").chain(text.match_indices("super::")) {
        // The rest of a path that was found already.
        if !text[..start].ends_with("::") {
            expand(&mut text[start..].chars().peekable(), String::new(), &mut paths);
        }
    }
    paths
}

/// Reads a path up to its end, and those inside its braces.
fn expand(rest: &mut std::iter::Peekable<std::str::Chars<'_>>, mut path: String, paths: &mut Vec<String>) {
    while let Some(&next) = rest.peek() {
        match next {
            c if c.is_alphanumeric() || "_:".contains(c) => path.push(c),
            '{' if path.ends_with("::") => {
                while let Some('{' | ',' | ' ') = rest.peek() {
                    while rest.next_if(|c| "{, ".contains(*c)).is_some() {}
                    if rest.peek() != Some(&'}') {
                        expand(rest, path.clone(), paths);
                    }
                }
                rest.next();
                return;
            }
            _ => break,
        }
        rest.next();
    }
    paths.push(path);
}

/// The file that a path from this file leads to, if it is one of `files`: that of the innermost module on the
/// path.
fn target(file: &str, path: &str, files: &BTreeSet<String>) -> Option<String> {
    let mut module = match file.strip_suffix("/mod.rs") {
        Some(directory) => directory.to_owned(),
        None => file.trim_end_matches(".rs").to_owned(),
    };
    let mut found = None;
    for name in path.split("::").filter(|name| !name.is_empty()) {
        module = match name {
            "crate" => crate_of(file)?.0.to_owned(),
            "super" => module.rsplit_once('/')?.0.to_owned(),
            "self" => module,
            _ => format!("{module}/{name}"),
        };
        let own = [format!("{module}.rs"), format!("{module}/mod.rs")];
        found = own.into_iter().find(|file| files.contains(file)).or(found);
    }
    found.filter(|found| found != file)
}

/// Files that see each other can only be read, tested and changed together.
fn no_circle_between_the_files_of_a_module() {
    let mut complaints = Vec::new();
    for module in MODULES_WITHOUT_CIRCLES {
        let all = files(module, "rs").into_iter().map(|path| path.to_str().expect("UTF-8").to_owned());
        let all: BTreeSet<String> =
            all.filter(|name| !name.ends_with("/tests.rs") && !name.contains("/tests/")).collect();
        let mut sees: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for file in &all {
            let text = read(Path::new(file));
            // A folder's file also sees the modules that it declares.
            let modules = code(&text).filter_map(|(_, line)| line.strip_suffix(';')?.rsplit_once("mod "));
            let modules = modules.map(|(_, name)| format!("self::{name}"));
            let seen = paths(&text).into_iter().chain(modules).filter_map(|path| target(file, &path, &all));
            sees.insert(file, seen.collect());
        }
        // Files that see no file that is left, or that none of these sees, go until only circles are left.
        loop {
            let left: BTreeSet<String> = sees.keys().map(|file| (*file).to_owned()).collect();
            let seen: BTreeSet<String> = sees.values().flatten().cloned().collect();
            sees.retain(|file, others| seen.contains(*file) && !others.is_disjoint(&left));
            if sees.len() == left.len() {
                break;
            }
        }
        for (file, others) in &sees {
            let others: Vec<&String> =
                others.iter().filter(|other| sees.contains_key(other.as_str())).collect();
            complaints.push(format!(
                "{file} sees {others:?}, and one of these sees it again: move what both need into a file below"
            ));
        }
    }
    complain(complaints);
}

/// A command that looks for files itself soon disagrees with the others about a data directory.
fn only_the_survey_tests_for_marker_files() {
    const SCOPE: [&str; 9] = [
        "src/edge/cli/inspect.rs",
        "src/edge/cli/rescue",
        "src/edge/member/examine.rs",
        "src/edge/member/housekeeping",
        "src/edge/member/import",
        "src/edge/member/recovery",
        "src/edge/member/server",
        "src/edge/platform/datadir",
        "src/edge/platform/disk",
    ];
    const PROBES: [&str; 4] = [".exists()", "try_exists(", "is_there(", "symlink_metadata("];
    const SURVEY: [&str; 2] = ["platform/datadir/survey.rs", "platform/datadir/layout.rs"];
    /// The number of lines in a file that look for something else. Raise one only for such a reason.
    const OTHERS: &[(&str, usize)] = &[
        // The operator's own files, and the directories above them.
        ("cli/rescue/export.rs", 2),
        ("member/import/source.rs", 2),
        ("member/server/check.rs", 2),
        // What the step itself has left half done, or is about to replace.
        ("member/import/installer.rs", 1),
        ("member/import/received.rs", 1),
        ("member/import/target.rs", 2),
        ("platform/datadir/imported.rs", 4),
        ("platform/datadir/placeholder.rs", 1),
        ("platform/datadir/relocate.rs", 5),
        ("platform/datadir/rollback.rs", 1),
        ("platform/datadir/wal_names.rs", 3),
        ("platform/disk/discarded.rs", 3),
        ("platform/disk/evidence.rs", 6),
        ("platform/disk/paths.rs", 10),
        ("platform/disk/received.rs", 3),
    ];

    let mut complaints = Vec::new();
    for path in SCOPE.into_iter().flat_map(|place| files(place, "rs")) {
        if path.ends_with("tests.rs") || SURVEY.iter().any(|survey| path.ends_with(survey)) {
            continue;
        }
        let text = read(&path);
        let lines = code(&text).take_while(|(_, line)| *line != "mod tests {");
        let found = lines.filter(|(_, line)| PROBES.iter().any(|probe| line.contains(probe))).count();

        let listed = OTHERS.iter().find(|(name, _)| path.ends_with(name)).map_or(0, |(_, count)| *count);
        if found != listed {
            complaints.push(format!(
                "{}: {found} lines test whether a file exists, and tests/tidy.rs lists {listed}: take the state of a data \
                 directory from its `Survey`",
                path.display()
            ));
        }
    }
    complain(complaints);
}

/// The objects that the loop drives, and their modules. What they do belongs to their parts.
const DRIVEN: [(&str, &str); 3] = [
    ("ClientFrontend", "src/pure/clients/front"),
    ("SequencerNode", "src/pure/sequencer/node"),
    ("PeerTransport", "src/pure/consensus/peers"),
];

/// Lines of the first block that begins with `head`, without its first line.
fn block<'a>(text: &'a str, head: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().skip_while(move |line| !line.starts_with(head)).skip(1).take_while(|line| *line != "}")
}

fn the_driven_objects_stay_small() {
    const FIELDS_MAX: usize = 25;
    let mut complaints = Vec::new();
    for (name, module) in DRIVEN {
        let mut fields = 0;
        for path in files(module, "rs") {
            if path.ends_with("tests.rs") || path.components().any(|part| part.as_os_str() == "tests") {
                continue;
            }
            let text = read(&path);
            let is_field = |line: &&str| {
                line.strip_prefix("    ")
                    .is_some_and(|line| line.starts_with(|c: char| c.is_ascii_lowercase()))
            };
            fields += block(&text, &format!("pub struct {name} {{")).filter(is_field).count();
        }
        assert!(fields > 0, "{name} is found in {module}");
        if fields > FIELDS_MAX {
            complaints.push(format!(
                "{name} has {fields} fields, of at most {FIELDS_MAX}: give them to the part that they are about"
            ));
        }
    }
    complain(complaints);
}

fn unsafe_stays_where_it_is_listed() {
    const ALLOWED: [&str; 20] = [
        // Made by the compiler of flatbuffers.
        "src/pure/state/checkpoint/generated.rs",
        "src/pure/store/mvcc/versions.rs",
        "src/stdx/append.rs",
        "src/stdx/crc.rs",
        "src/stdx/pool.rs",
        "src/stdx/prefetch.rs",
        "src/stdx/sync.rs",
        "src/edge/platform/os/buffer.rs",
        "src/edge/platform/os/heap.rs",
        "src/edge/platform/os/huge_pages.rs",
        "src/edge/platform/os/mapped.rs",
        "src/stdx/mesh/mailbox.rs",
        "src/stdx/mesh/published.rs",
        "src/edge/platform/profile/sampler.rs",
        "src/edge/platform/os/signals.rs",
        "src/edge/platform/os/stack.rs",
        "src/edge/platform/reactor/ring/",
        "src/edge/platform/os/system.rs",
        "src/edge/platform/os/systemd.rs",
        "src/edge/platform/tls/x509/signature.rs",
    ];
    let mut complaints = Vec::new();
    for path in files("src", "rs") {
        let name = path.to_str().expect("UTF-8");
        if ALLOWED.iter().any(|allowed| name.starts_with(allowed)) {
            continue;
        }
        for (number, line) in code(&read(&path)) {
            if ["unsafe {", "unsafe fn", "unsafe impl", "unsafe extern", "unsafe trait"]
                .iter()
                .any(|u| line.contains(u))
            {
                complaints
                    .push(format!("{name}:{number}: unsafe belongs into the files listed in tests/tidy.rs"));
            }
        }
    }
    complain(complaints);
}

fn every_module_has_a_contract() {
    let mut complaints = Vec::new();
    for path in files("src", "rs").into_iter().filter(|p| p.ends_with("mod.rs") || p.ends_with("lib.rs")) {
        let text = read(&path);
        let header: String = text.lines().take_while(|l| l.starts_with("//!")).collect::<Vec<_>>().join("\n");
        for word in ["Owns:", "Always true:", "Not here:"] {
            if !header.contains(word) {
                complaints.push(format!(
                    "{}: the header lacks `{word}` (style: headers are contracts)",
                    path.display()
                ));
            }
        }
    }
    complain(complaints);
}

/// The names of files and folders that a text has in backquotes.
fn places(text: &str) -> impl Iterator<Item = &str> {
    let is_place = |word: &&str| {
        (word.ends_with(".rs") || word.ends_with('/'))
            && word.chars().all(|c| c.is_alphanumeric() || "/_.".contains(c))
    };
    text.lines().flat_map(|line| line.split('`').skip(1).step_by(2)).filter(is_place)
}

fn the_map_names_every_crate_and_each_crate_its_modules() {
    let map = read(Path::new("src/README.md"));
    let mut complaints = Vec::new();
    for directory in crates() {
        if !map.contains(&format!("({}/lib.rs)", &directory["src/".len()..])) {
            complaints.push(format!("{directory}: link its lib.rs in src/README.md"));
        }
        let text = read(&Path::new(&directory).join("lib.rs"));
        for module in code(&text).filter_map(|(_, line)| line.strip_suffix(';')?.rsplit_once("mod ")) {
            if !places(&text).any(|place| place.split(['/', '.']).next() == Some(module.1)) {
                complaints.push(format!("{directory}/lib.rs: say in the header what {} is for", module.1));
            }
        }
        // A folder in a module is named by its path, or in the row of the folder above it.
        for file in files(&directory, "rs").iter().filter_map(|path| path.to_str()?.strip_suffix("/mod.rs")) {
            let inner = &file[directory.len() + 1..];
            let Some((above, name)) = inner.rsplit_once('/') else { continue };
            let is_row =
                |line: &str| line.contains(&format!("`{above}/`")) && line.contains(&format!("`{name}`"));
            if !text.contains(&format!("`{inner}/")) && !text.lines().any(is_row) {
                complaints.push(format!("{directory}/lib.rs: say in the header what {inner} is for"));
            }
        }
    }
    complain(complaints);
}

/// A name is that of a place in the crate itself, in `src`, or in the repository. In the map it may be in any
/// crate.
fn the_map_and_the_headers_of_crates_name_only_what_exists() {
    let everywhere = || crates().into_iter().chain(["src".into(), String::new()]).collect();
    let headers = crates()
        .into_iter()
        .map(|directory| (format!("{directory}/lib.rs"), vec![directory, "src".into(), String::new()]));
    let mut complaints = Vec::new();
    for (file, directories) in headers.chain([("src/README.md".to_owned(), everywhere())]) {
        for place in places(&read(Path::new(&file))) {
            if !directories.iter().any(|directory| is_tracked(&Path::new(directory).join(place))) {
                complaints.push(format!("{file} names {place}, which git does not track"));
            }
        }
    }
    complain(complaints);
}

/// The words of a line in lower case, with identifiers split into their parts, and a space around each.
fn words(line: &str) -> String {
    let (mut words, mut previous) = (String::from(" "), ' ');
    for letter in line.chars() {
        if letter.is_uppercase() && previous.is_lowercase() {
            words.push(' ');
        }
        words.push(if letter.is_alphabetic() { letter.to_ascii_lowercase() } else { ' ' });
        previous = letter;
    }
    words + " "
}

fn names_and_comments_use_the_fields_terms() {
    const VAGUE: [(&str, &str); 15] = [
        ("answer,answers,answered,answering", "response, respond or reply"),
        ("refuse,refuses,refused,refusing,refusal,refusals", "reject or rejection"),
        ("asker,askers", "requester or client"),
        ("room", "space, capacity or budget"),
        ("folder,folders", "directory"),
        ("damage,damaged", "corrupt or corruption"),
        ("question,questions", "query or request"),
        ("judge,judges,judged,judging", "check or classify"),
        ("news", "event or update"),
        ("trouble,troubles", "fault or condition"),
        ("under way", "in flight"),
        ("hand over,hands over,handed over", "transfer"),
        ("patience,entrance", "timeout, listener"),
        ("fate,wish,wishes", "outcome, options"),
        ("mend,mended,unfit", "repair, invalid"),
    ];
    /// Comments may use these as ordinary verbs.
    const VAGUE_IN_NAMES: (&str, &str) =
        ("ask,asks,asked,asking,tell,tells,told", "request, query, notify or report");
    /// Terms of TCP and HTTP/2.
    const TERMS: [&str; 5] =
        ["connection refused", "refuse connections", "dials refused", "refused stream", "streams refused"];
    /// Log fields, whose names users rely on.
    const FIELDS: [&str; 3] = ["folder = %", "refused = ?", "damage = reason"];
    let mut complaints = Vec::new();
    for path in [files("src", "rs"), files("bench", "rs")].concat() {
        // DNS has questions and answers.
        if path.iter().any(|part| part == "dns" || part == "dns.rs") {
            continue;
        }
        let source = read(&path);
        // Strings are output, which keeps its wording. This also skips the lines that continue a string.
        let lines = source.split('\n').zip([""].into_iter().chain(source.split('\n'))).zip(1..);
        for ((line, _), number) in lines.filter(|((_, before), _)| !before.ends_with('\\')) {
            let code = line.replace("\\\"", "").split('"').step_by(2).collect::<Vec<_>>().join(" ");
            let code = FIELDS.iter().fold(code, |code, field| code.replace(field, ""));
            let words = TERMS.iter().fold(words(&code), |words, term| words.replace(term, ""));
            let in_names = (!line.contains("//")).then_some(&VAGUE_IN_NAMES);
            for (vague, better) in VAGUE.iter().chain(in_names) {
                if let Some(word) = vague.split(',').find(|word| words.contains(&format!(" {word} "))) {
                    complaints.push(format!("{}:{number}: `{word}`: say {better}", path.display()));
                }
            }
        }
    }
    complain(complaints);
}

fn no_stub_and_no_forgotten_debugging() {
    let banned = [
        concat!("to", "do!("),
        concat!("unimpl", "emented!("),
        concat!("FIX", "ME"),
        concat!("X", "XX"),
        concat!("d", "bg!("),
        concat!("#[ign", "ore"),
    ];
    let mut complaints = Vec::new();
    for directory in ["src", "tests"] {
        for path in files(directory, "rs") {
            for (number, line) in read(&path).lines().enumerate() {
                for token in banned.iter().filter(|t| line.contains(**t)) {
                    complaints.push(format!(
                        "{}:{}: `{token}`: finish it, or remove it",
                        path.display(),
                        number + 1
                    ));
                }
            }
        }
    }
    complain(complaints);
}

fn decisions_are_numbered_and_have_a_status() {
    let mut numbers = Vec::new();
    for path in files("src/decisions", "md") {
        let name = path.file_name().expect("named").to_str().expect("UTF-8").to_owned();
        numbers.push(name[..4].parse::<u32>().expect("a decision's file name starts with four digits"));
        assert!(read(&path).contains("\nStatus: "), "{name}: say its status");
    }
    let count = u32::try_from(numbers.len()).expect("few");
    assert_eq!(numbers, (1..=count).collect::<Vec<_>>(), "decision numbers are unique and without gaps");
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    page.lines().filter(|line| line.starts_with('#')).map(|line| {
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    })
}

fn links_resolve() {
    let mut complaints = Vec::new();
    for page in files("", "md") {
        let text = read(&page);
        let links = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let has_anchor = || anchor.is_empty() || anchors(&read(&target)).any(|known| known == anchor);
            if !root().join(&target).exists() || !has_anchor() {
                complaints.push(format!("{}: broken link to {link}", page.display()));
            }
        }
    }
    complain(complaints);
}

fn the_index_lists_every_page() {
    let (index, pages) = (read(Path::new("docs/README.md")), files("docs", "md"));
    let names = pages.iter().filter_map(|page| page.file_name()?.to_str());
    let missing = names.filter(|name| *name != "README.md" && !index.contains(&format!("]({name})")));
    complain(missing.map(|name| format!("docs/README.md: link to {name}")).collect());
}
