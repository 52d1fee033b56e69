//! Layout rules that people forget, with what to do instead.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// All files below `folder` with this extension, sorted, as paths relative to the root.
fn files(folder: &str, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![root().join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("the folder can be listed") {
            let path = entry.expect("the entry can be read").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == extension) {
                found.push(path.strip_prefix(root()).expect("below the root").to_path_buf());
            }
        }
    }
    found.sort();
    found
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

#[test]
fn the_top_level_is_as_on_the_map() {
    const VISIBLE: [&str; 12] = [
        "Cargo.lock",
        "Cargo.toml",
        "LICENSE",
        "README.md",
        "bench",
        "build",
        "docs",
        "schema",
        "scripts",
        "src",
        "target",
        "tests",
    ];
    let mut complaints = Vec::new();
    for entry in fs::read_dir(root()).expect("the root can be listed") {
        let name = entry.expect("the entry can be read").file_name().into_string().expect("UTF-8");
        if !name.starts_with('.') && !name.ends_with(".etcd") && !VISIBLE.contains(&name.as_str()) {
            complaints.push(format!("{name}: put it into one of the folders of the top level"));
        }
    }
    complain(complaints);
}

#[test]
fn pure_sees_no_edge_clock_thread_or_file() {
    const FORBIDDEN: [&str; 12] = [
        "crate::edge",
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

/// The room of a file: `pure/mvcc`, `pure/wire/h2`, `edge/ring`, `edge/io` (a file beside the rooms), `stdx`.
fn room_of(names: &[&str]) -> String {
    let depth = match names {
        ["pure", "wire", ..] => 3,
        ["pure" | "edge", ..] => 2,
        _ => 1,
    };
    names[..depth.min(names.len())].join("/")
}

/// The rooms that a line's paths from the crate's root lead to.
fn imports(line: &str) -> Vec<String> {
    let mut rooms = Vec::new();
    for path in line.split("crate::").skip(1) {
        let end = path.find(|c: char| !(c.is_alphanumeric() || "_:{}, ".contains(c))).unwrap_or(path.len());
        let (stem, list) = path[..end].split_once('{').unwrap_or((&path[..end], ""));
        let stem: Vec<&str> = stem.split("::").filter(|name| !name.is_empty()).collect();
        if let ["pure" | "edge"] | ["pure", "wire"] = stem[..] {
            // `use crate::edge::{a, b::c}` names rooms inside the braces.
            for item in list.split(',').filter_map(|item| item.trim().split("::").next()) {
                rooms.push(room_of(&[&stem[..], &[item]].concat()));
            }
        } else if !stem.is_empty() {
            rooms.push(room_of(&stem));
        }
    }
    rooms
}

/// What one room sees must not see it, not even by a third one: each can be read, and tested, without those that
/// build on it.
#[test]
fn no_circle_between_rooms() {
    let mut sees: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for path in files("src", "rs") {
        let name = path.to_str().expect("UTF-8");
        let is_test = name.ends_with("tests.rs") || name.contains("/tests/") || name.contains("/loom/");
        if is_test || name.starts_with("src/testing") || name == "src/main.rs" {
            continue;
        }
        let names: Vec<&str> = name["src/".len()..name.len() - ".rs".len()].split('/').collect();
        let room = room_of(&names);
        for (_, line) in code(&read(&path)) {
            // The tests inside a file come last.
            if line.starts_with("mod ") && line.ends_with('{') {
                break;
            }
            let others = imports(line).into_iter().filter(|other| *other != room);
            sees.entry(room.clone()).or_default().extend(others);
        }
    }
    assert!(sees["edge/shard"].contains("pure/front") && sees["pure/front"].contains("pure/wire/grpc"));
    // Rooms that see nobody who is left go, until only circles are left.
    loop {
        let left: BTreeSet<String> = sees.keys().cloned().collect();
        let before = sees.len();
        sees.retain(|_, others| others.iter().any(|other| left.contains(other)));
        if sees.len() == before {
            break;
        }
    }
    let left: BTreeSet<String> = sees.keys().cloned().collect();
    let complaints = sees.iter().map(|(room, others)| {
        let others: Vec<&String> = others.intersection(&left).collect();
        format!(
            "{room} sees {others:?}, and one of these sees it again: move what both need into a room below"
        )
    });
    complain(complaints.collect());
}

/// Rooms whose files must not see each other in circles.
const ROOMS_WITHOUT_CIRCLES: [&str; 2] = ["src/pure/front", "src/pure/node"];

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

/// The file that a path from this file leads to, if it is one of `files`: that of the innermost module on the path.
fn target(file: &str, path: &str, files: &BTreeSet<String>) -> Option<String> {
    let mut module = match file.strip_suffix("/mod.rs") {
        Some(folder) => folder.to_owned(),
        None => file.trim_end_matches(".rs").to_owned(),
    };
    let mut found = None;
    for name in path.split("::").filter(|name| !name.is_empty()) {
        module = match name {
            "crate" => "src".to_owned(),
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
#[test]
fn no_circle_between_the_files_of_a_room() {
    let mut complaints = Vec::new();
    for room in ROOMS_WITHOUT_CIRCLES {
        let all = files(room, "rs").into_iter().map(|path| path.to_str().expect("UTF-8").to_owned());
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

/// The objects that the loop drives, and their rooms. What they do belongs to their parts.
const DRIVEN: [(&str, &str); 2] = [("Front", "src/pure/front"), ("Node", "src/pure/node")];

/// Lines of the first block that begins with `head`, without its first line.
fn block<'a>(text: &'a str, head: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().skip_while(move |line| !line.starts_with(head)).skip(1).take_while(|line| *line != "}")
}

#[test]
fn the_driven_objects_stay_small() {
    const METHODS_MAX: usize = 40;
    const FIELDS_MAX: usize = 25;
    let mut complaints = Vec::new();
    for (name, room) in DRIVEN {
        let (mut methods, mut fields) = (0, 0);
        for path in files(room, "rs") {
            if path.ends_with("tests.rs") || path.components().any(|part| part.as_os_str() == "tests") {
                continue;
            }
            let text = read(&path);
            let is_field = |line: &&str| {
                line.strip_prefix("    ")
                    .is_some_and(|line| line.starts_with(|c: char| c.is_ascii_lowercase()))
            };
            fields += block(&text, &format!("pub struct {name} {{")).filter(is_field).count();
            let is_impl = |line: &str| {
                line.starts_with("impl")
                    && line.split([' ', '<']).any(|word| word == name)
                    && line.ends_with('{')
            };
            let (mut is_inside, mut is_for_tests) = (false, false);
            for line in text.lines() {
                is_inside = if is_inside { line != "}" } else { is_impl(line) };
                let is_item = line.starts_with("    ") && !line.starts_with("     ");
                if is_inside && is_item && line.split([' ', '(']).any(|word| word == "fn") {
                    methods += usize::from(!is_for_tests);
                }
                is_for_tests = line.contains("#[cfg(") && line.contains("test");
            }
        }
        assert!(methods > 0 && fields > 0, "{name} is found in {room}");
        if methods > METHODS_MAX || fields > FIELDS_MAX {
            complaints.push(format!(
                "{name} has {methods} methods and {fields} fields, of at most {METHODS_MAX} and {FIELDS_MAX}: give \
                 them to the part that they are about"
            ));
        }
    }
    complain(complaints);
}

#[test]
fn unsafe_stays_where_it_is_listed() {
    const ALLOWED: [&str; 17] = [
        // Made by the compiler of flatbuffers.
        "src/pure/checkpoint/generated.rs",
        "src/pure/mvcc/versions.rs",
        "src/stdx/append.rs",
        "src/stdx/crc.rs",
        "src/stdx/pool.rs",
        "src/stdx/prefetch.rs",
        "src/stdx/sync.rs",
        "src/edge/buffer.rs",
        "src/edge/heap.rs",
        "src/edge/pages.rs",
        "src/edge/mesh/mailbox.rs",
        "src/edge/mesh/published.rs",
        "src/edge/profile/sampler.rs",
        "src/edge/signals.rs",
        "src/edge/ring/",
        "src/edge/system.rs",
        "src/edge/tls/x509.rs",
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

#[test]
fn every_module_has_a_contract() {
    let mut complaints = Vec::new();
    for path in files("src", "rs").into_iter().filter(|p| p.ends_with("mod.rs")) {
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

#[test]
fn every_room_is_on_the_map_and_the_map_names_no_other() {
    let map = read(Path::new("src/README.md"));
    let mut complaints = Vec::new();
    for path in files("src", "rs").into_iter().filter(|p| p.ends_with("mod.rs")) {
        let room = path.parent().expect("a file has a folder").strip_prefix("src").expect("below src");
        if !room.as_os_str().is_empty() && !map.contains(&format!("`{}/`", room.display())) {
            let named_by_parent = room.components().count() > 2
                && map.lines().any(|l| {
                    l.contains(&format!("`{}/`", room.parent().expect("deep").display()))
                        && l.contains(&format!("`{}`", room.file_name().expect("named").display()))
                });
            if !named_by_parent {
                complaints.push(format!("src/{}: name it in src/README.md", room.display()));
            }
        }
    }
    for line in map.lines().filter(|l| l.starts_with("| `")) {
        let room = line.split('`').nth(1).expect("a quoted name");
        if !root().join("src").join(room).exists() {
            complaints.push(format!("src/README.md names {room}, which does not exist"));
        }
    }
    complain(complaints);
}

#[test]
fn no_stub_and_no_forgotten_debugging() {
    let banned = [
        concat!("to", "do!("),
        concat!("unimpl", "emented!("),
        concat!("FIX", "ME"),
        concat!("X", "XX"),
        concat!("d", "bg!("),
        concat!("#[ign", "ore"),
        concat!("let _", " = "),
    ];
    let mut complaints = Vec::new();
    for folder in ["src", "tests"] {
        for path in files(folder, "rs") {
            for (number, line) in read(&path).lines().enumerate() {
                for token in banned.iter().filter(|t| line.contains(**t)) {
                    complaints.push(format!(
                        "{}:{}: `{token}`: finish it, or name the result",
                        path.display(),
                        number + 1
                    ));
                }
            }
        }
    }
    complain(complaints);
}

#[test]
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

/// The doc comments of a file, with the number of their first line.
fn doc_comments(text: &str) -> Vec<(usize, String)> {
    let mut comments: Vec<(usize, String)> = Vec::new();
    let mut is_open = false;
    for (number, line) in text.lines().enumerate() {
        let Some(words) = line.trim_start().strip_prefix("///") else {
            is_open = false;
            continue;
        };
        match comments.last_mut().filter(|_| is_open) {
            Some((_, comment)) => comment.push_str(words),
            None => comments.push((number + 1, words.to_owned())),
        }
        is_open = true;
    }
    comments
}

#[test]
fn doc_comments_are_sentences() {
    let mut complaints = Vec::new();
    for folder in ["src", "tests", "bench"] {
        // The compiler of flatbuffers copies the comments of the schema.
        for path in files(folder, "rs").into_iter().filter(|path| !path.ends_with("generated.rs")) {
            for (number, comment) in doc_comments(&read(&path)) {
                let words: Vec<&str> = comment.split_whitespace().collect();
                let complaint = match words[..] {
                    [] | [_] => "one word says too little",
                    ["The", "same", ..] => "say what is the same, and as what",
                    _ => continue,
                };
                complaints.push(format!("{}:{number}: {complaint}", path.display()));
            }
        }
    }
    complain(complaints);
}

#[test]
fn nothing_names_a_machine_or_a_registry() {
    let banned =
        [concat!("/wo", "rk/"), concat!("/ro", "ot/"), concat!("artif", "actory"), concat!("bash_", "jobs")];
    let mut complaints = Vec::new();
    for folder in ["src", "tests", "scripts", "schema", "bench", "docs"] {
        for extension in ["rs", "md", "txt", "py", "go", "mod", "proto", "sh", "toml"] {
            for path in files(folder, extension) {
                let text = read(&path);
                for token in banned.iter().filter(|t| text.contains(**t)) {
                    complaints.push(format!("{}: `{token}` is a place of one machine", path.display()));
                }
            }
        }
    }
    complain(complaints);
}
