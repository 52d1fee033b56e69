//! Reads YAML as a tree, by the rules of go-yaml 2, which etcd uses for its configuration file.
//!
//! Like go-yaml, `libyaml-safer` is a port of libyaml, so both find the same tokens and reject the same input.
//! This module resolves scalars, merges mappings and decides which duplicate key wins.

use std::collections::{BTreeMap, HashMap};

use libyaml_safer::{Error, Event, EventData, Parser, ScalarStyle, Scanner, Token, TokenData};

use super::values::{parse_int, parse_uint};

/// The maximum nesting depth; a configuration needs four levels. The limit exists because trees are dropped
/// recursively.
const DEPTH_MAX: usize = 100;
/// The maximum total size copied for anchors and aliases, in [`size_of`] units, so that a small file cannot
/// exhaust memory.
const COPIES_MAX: usize = 100_000;

/// The cost of a scalar or key towards `COPIES_MAX`: one unit, plus one per 64 bytes.
fn size_of(text: &str) -> usize {
    1 + text.len() / 64
}

/// A value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Yaml {
    /// No value.
    Null,
    /// `true` or `false`. Other words for them, such as `yes`, are strings here.
    Boolean(bool),
    /// A number.
    Number {
        /// The number as Go writes it in JSON, without a fraction if it is integral: `1e4` is `10000`.
        json: String,
        /// The spelling in the file, for string settings.
        written: String,
    },
    /// A string.
    String(String),
    /// A sequence.
    Array(Vec<Yaml>),
    /// A mapping.
    Map(YamlMap),
}

/// The entries of a mapping, by their names.
pub(crate) type YamlMap = BTreeMap<String, Yaml>;

/// The first document of a file.
pub(crate) struct YamlDocument {
    /// The root of the tree, or [`Yaml::Null`] if the file is empty.
    pub root: Yaml,
    /// True if another document follows. etcd ignores it, too.
    pub is_followed: bool,
}

/// Reads the first document of a file in UTF-8, or in UTF-16 with a byte order mark.
///
/// # Errors
/// Returns a message for the operator, with go-yaml's wording for the errors that go-yaml also has.
pub(crate) fn parse(bytes: &[u8]) -> Result<YamlDocument, String> {
    let mut text = decoded(bytes)?;
    let length = text.len() as u64;
    if !text.ends_with('\n') {
        // The library panics on a block scalar without a final newline.
        text.push('\n');
    }
    check_tags(&text)?;
    let mut input = text.as_bytes();
    let mut parser = Parser::new();
    parser.set_input_string(&mut input);
    let mut loader = YamlLoader::default();
    loop {
        let Event { data, end_mark, .. } = parser.parse().map_err(|error| describe_error(&error))?;
        match data {
            EventData::StreamEnd => return Ok(YamlDocument { root: Yaml::Null, is_followed: false }),
            EventData::DocumentEnd { .. } => break,
            mut event => {
                // Drop the newline that was added above from a block scalar that ends the file.
                if let EventData::Scalar { value, style: ScalarStyle::Literal | ScalarStyle::Folded, .. } =
                    &mut event
                    && end_mark.index > length
                    && value.ends_with('\n')
                {
                    value.pop();
                }
                loader.handle_event(event)?;
            }
        }
    }
    let is_followed = !matches!(parser.parse(), Ok(Event { data: EventData::StreamEnd, .. }));
    Ok(YamlDocument { root: loader.root.unwrap_or(Yaml::Null), is_followed })
}

/// Decodes a file, and strips its byte order mark.
fn decoded(bytes: &[u8]) -> Result<String, String> {
    let wide = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes[2..].as_chunks().0.iter().copied().map(unit).collect();
        match String::from_utf16(&units) {
            Ok(text) if bytes.len().is_multiple_of(2) => Ok(text),
            _ => Err("invalid UTF-16".to_owned()),
        }
    };
    match bytes {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
                let lines = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
                format!("line {lines}: invalid UTF-8")
            })
        }
    }
}

/// Rejects a tag directly followed by a comma, on which the library panics. go-yaml reads the comma as part of the
/// tag, and fails after it.
fn check_tags(text: &str) -> Result<(), String> {
    let may_be_one = |word: &str| word.split_once('!').is_some_and(|(_, rest)| rest.contains(','));
    if !text.split([' ', '\n']).any(may_be_one) {
        return Ok(());
    }
    // A space before each comma avoids the panic, and changes nothing else.
    let spaced = text.replace(',', " ,");
    let mut scanner = Scanner::new();
    scanner.set_input(spaced.as_bytes());
    loop {
        // The scanner reads ahead, so an error can hide such a tag before it.
        let Token { data, end_mark, .. } =
            Scanner::scan(&mut scanner).map_err(|error| describe_error(&error))?;
        let rest = spaced.get(end_mark.index as usize..).unwrap_or_default();
        match data {
            TokenData::StreamEnd => return Ok(()),
            TokenData::Tag { .. } if rest.starts_with(" ,") => {
                return Err(format!(
                    "line {}: did not find expected whitespace or line break",
                    end_mark.line + 1
                ));
            }
            _ => {}
        }
    }
}

/// The cause of an error, with its line. go-yaml counts some lines from zero.
fn describe_error(error: &Error) -> String {
    match error.problem_mark() {
        Some(mark) => format!("line {}: {}", mark.line + 1, error.problem()),
        None => error.problem().to_owned(),
    }
}

/// A value with its size and origin.
struct YamlNode {
    value: Yaml,
    /// The total size of its keys and values; see [`size_of`].
    size: usize,
    is_alias: bool,
}

/// A sequence or a mapping whose end was not read yet.
struct OpenCollection {
    items: CollectionItems,
    anchor: Option<String>,
    size: usize,
}

enum CollectionItems {
    Sequence(Vec<Yaml>),
    /// The entries so far, and the key whose value comes next.
    Mapping(YamlMap, Option<MappingKey>),
}

enum MappingKey {
    Merge,
    Named(String),
}

#[derive(Default)]
struct YamlLoader {
    root: Option<Yaml>,
    open: Vec<OpenCollection>,
    /// The values of the anchors with their sizes, or `None` while a value is being read.
    anchors: HashMap<String, Option<(Yaml, usize)>>,
    copies: usize,
}

impl YamlLoader {
    /// Adds a parser event to the tree. An alias is expanded to a copy of its anchor's value.
    fn handle_event(&mut self, event: EventData) -> Result<(), String> {
        match event {
            EventData::SequenceStart { anchor, .. } => {
                self.open_collection(CollectionItems::Sequence(Vec::new()), anchor)
            }
            EventData::MappingStart { anchor, .. } => {
                self.open_collection(CollectionItems::Mapping(YamlMap::new(), None), anchor)
            }
            EventData::SequenceEnd | EventData::MappingEnd => {
                let OpenCollection { items, anchor, size } =
                    self.open.pop().expect("the parser pairs start and end");
                let value = match items {
                    CollectionItems::Sequence(items) => Yaml::Array(items),
                    CollectionItems::Mapping(map, _) => Yaml::Map(map),
                };
                self.add(YamlNode { value, size, is_alias: false }, anchor)
            }
            EventData::Scalar { anchor, tag, value: text, plain_implicit, .. } => {
                let tag = tag.as_deref().map(|tag| tag.strip_prefix(CORE_TAGS).unwrap_or(tag));
                if self.expects_key() {
                    // A merge key is `<<` without quotes or with the tag `!!merge`.
                    let is_merge = text == "<<" && (plain_implicit || tag == Some("merge"));
                    self.set_key(if is_merge { MappingKey::Merge } else { MappingKey::Named(text) });
                    return Ok(());
                }
                let size = size_of(&text);
                let value = typed_scalar(text, plain_implicit, tag)?;
                self.add(YamlNode { value, size, is_alias: false }, anchor)
            }
            EventData::Alias { anchor } => {
                let (value, size) = match self.anchors.get(&anchor) {
                    None => return Err(format!("unknown anchor '{anchor}' referenced")),
                    Some(None) => return Err(format!("anchor '{anchor}' value contains itself")),
                    Some(Some((_, size))) if self.copies.saturating_add(*size) > COPIES_MAX => {
                        return Err(EXCESSIVE.to_owned());
                    }
                    Some(Some(known)) => known.clone(),
                };
                self.count_copies(size)?;
                self.add(YamlNode { value, size, is_alias: true }, None)
            }
            EventData::StreamStart { .. }
            | EventData::StreamEnd
            | EventData::DocumentStart { .. }
            | EventData::DocumentEnd { .. } => Ok(()),
        }
    }

    /// Begins a nested sequence or mapping. Fails if it is too deep, or is used as a key.
    fn open_collection(&mut self, items: CollectionItems, anchor: Option<String>) -> Result<(), String> {
        if self.open.len() == DEPTH_MAX {
            return Err(format!("exceeded max depth of {DEPTH_MAX}"));
        }
        if self.expects_key() {
            return Err("invalid map key: a map or a sequence".to_owned());
        }
        if let Some(anchor) = &anchor {
            self.anchors.insert(anchor.clone(), None);
        }
        self.open.push(OpenCollection { items, anchor, size: 1 });
        Ok(())
    }

    /// Adds to the total size copied, and fails once that exceeds `COPIES_MAX`.
    fn count_copies(&mut self, size: usize) -> Result<(), String> {
        self.copies = self.copies.saturating_add(size);
        if self.copies > COPIES_MAX { Err(EXCESSIVE.to_owned()) } else { Ok(()) }
    }

    fn expects_key(&self) -> bool {
        matches!(self.open.last(), Some(OpenCollection { items: CollectionItems::Mapping(_, None), .. }))
    }

    /// Sets the key for the next value of the innermost open mapping.
    fn set_key(&mut self, new: MappingKey) {
        if let Some(OpenCollection { items: CollectionItems::Mapping(_, key), size, .. }) =
            self.open.last_mut()
        {
            if let MappingKey::Named(name) = &new {
                *size = size.saturating_add(size_of(name));
            }
            *key = Some(new);
        }
    }

    /// Adds a complete value to the innermost open sequence or mapping, or makes it the root. It is also recorded
    /// under `anchor`.
    fn add(&mut self, node: YamlNode, anchor: Option<String>) -> Result<(), String> {
        if let Some(anchor) = anchor {
            self.count_copies(node.size)?;
            self.anchors.insert(anchor, Some((node.value.clone(), node.size)));
        }
        let Some(open) = self.open.last_mut() else {
            self.root = Some(node.value);
            return Ok(());
        };
        open.size = open.size.saturating_add(node.size);
        match &mut open.items {
            CollectionItems::Sequence(items) => items.push(node.value),
            CollectionItems::Mapping(map, key) => match key.take() {
                // An alias can be a key, too.
                None => match node.value {
                    Yaml::String(name) | Yaml::Number { json: name, .. } => {
                        *key = Some(MappingKey::Named(name))
                    }
                    Yaml::Boolean(name) => *key = Some(MappingKey::Named(name.to_string())),
                    Yaml::Null => *key = Some(MappingKey::Named(String::new())),
                    Yaml::Map(_) | Yaml::Array(_) => {
                        return Err("invalid map key: a map or a sequence".to_owned());
                    }
                },
                Some(MappingKey::Named(name)) => drop(map.insert(name, node.value)),
                Some(MappingKey::Merge) => merge(map, node)?,
            },
        }
        Ok(())
    }
}

const EXCESSIVE: &str = "document contains excessive aliasing";

/// Applies `<<: value`. As in go-yaml 2, the position matters: the merged values replace earlier ones of the
/// mapping, and are replaced by later ones. In a sequence of mappings, the earlier ones take precedence.
fn merge(into: &mut YamlMap, node: YamlNode) -> Result<(), String> {
    let maps = match node.value {
        Yaml::Array(maps) if !node.is_alias => maps,
        other => vec![other],
    };
    for value in maps.into_iter().rev() {
        let Yaml::Map(map) = value else {
            return Err("map merge requires map or sequence of maps as the value".to_owned());
        };
        into.extend(map);
    }
    Ok(())
}

/// The prefix of the tags that are abbreviated with `!!`, such as `!!int`.
const CORE_TAGS: &str = "tag:yaml.org,2002:";

/// The typed value of a scalar. `is_plain` is true if it is unquoted. Quoted text is a string, unless `tag` says
/// otherwise.
fn typed_scalar(text: String, is_plain: bool, tag: Option<&str>) -> Result<Yaml, String> {
    let value = match tag {
        None if !is_plain => return Ok(Yaml::String(text)),
        Some("binary") => return Err("!!binary values can't be used here".to_owned()),
        Some("bool" | "int" | "float" | "null" | "timestamp") | None => resolve(&text)?,
        Some(_) => return Ok(Yaml::String(text)),
    };
    let is_right = match (tag, &value) {
        (Some("bool"), value) => {
            matches!(value, Yaml::Boolean(_)) || YES.contains(&text.as_str()) || NO.contains(&text.as_str())
        }
        (Some("int"), Yaml::Number { json, .. }) => !json.contains(['.', 'e']),
        (Some("float"), value) => matches!(value, Yaml::Number { .. }),
        (Some("null"), value) => *value == Yaml::Null,
        (Some("int"), _) => false,
        _ => true,
    };
    match tag {
        Some(tag) if !is_right => Err(format!("cannot decode `{text}` as a !!{tag}")),
        _ => Ok(value),
    }
}

/// Words that YAML 1.1, and therefore etcd, reads as true.
pub(crate) const YES: &[&str] = &["y", "Y", "yes", "Yes", "YES", "on", "On", "ON"];
/// Words that YAML 1.1 reads as false.
pub(crate) const NO: &[&str] = &["n", "N", "no", "No", "NO", "off", "Off", "OFF"];

/// Resolves the type of an unquoted scalar, as `resolve` in go-yaml 2 does.
fn resolve(text: &str) -> Result<Yaml, String> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Ok(Yaml::Null),
        "true" | "True" | "TRUE" => return Ok(Yaml::Boolean(true)),
        "false" | "False" | "FALSE" => return Ok(Yaml::Boolean(false)),
        _ => {}
    }
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if matches!(unsigned, ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN") {
        return Err(format!("{text} can't be written as JSON"));
    }
    if !unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
        return Ok(Yaml::String(text.to_owned()));
    }
    let plain = if text.starts_with('.') { text.to_owned() } else { text.replace('_', "") };
    let whole = parse_int(&plain).map(|number| number.to_string());
    let whole = whole.or_else(|_| parse_uint(&plain).map(|number| number.to_string()));
    let number = whole.ok().or_else(|| {
        let has_form = plain.chars().all(|c| c.is_ascii_digit() || ".eE+-".contains(c));
        let number = plain.parse::<f64>().ok().filter(|number| has_form && number.is_finite())?;
        let is_long = number != 0.0 && !(1e-6..1e21).contains(&number.abs());
        Some(if is_long { format!("{number:e}") } else { number.to_string() })
    });
    Ok(number.map_or_else(
        || Yaml::String(text.to_owned()),
        |json| Yaml::Number { json, written: text.to_owned() },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<YamlDocument, String> {
        super::parse(text.as_bytes())
    }

    fn value(name: &str, text: &str) -> Option<Yaml> {
        match parse(text).unwrap_or_else(|error| panic!("{text:?}: {error}")).root {
            Yaml::Map(mut map) => map.remove(name),
            other => panic!("{text:?} gave {other:?}"),
        }
    }

    fn string(text: &str) -> Option<Yaml> {
        Some(Yaml::String(text.to_owned()))
    }

    /// These are the names that a real etcd 3.7.4 reads from each of these files.
    #[test]
    fn merges_as_etcd_reads_them() {
        let anchors = "x: &c {name: first}\ny: &d {name: second}\n";
        let table = [
            ("name: own\n<<: *c", "first"),
            ("<<: *c\nname: own", "own"),
            ("<<: [*c, *d]", "first"),
            ("<<: *c\n<<: *d", "second"),
            ("<<: {name: inline}", "inline"),
            ("z: &z {<<: *c, name: third}\n<<: [{}, *z]", "third"),
            ("z: &z {<<: *d}\n<<: *z", "second"),
            ("!!merge \"<<\": *c", "first"),
            ("name: one\nname: two", "two"),
            ("name: one\n---\nname: two", "one"),
            ("name: one\n---\nname: [", "one"),
        ];
        for (text, expected) in table {
            assert_eq!(value("name", &format!("{anchors}{text}")), string(expected), "{text}");
        }
        for quoted in ["\"<<\": *c", "'<<': *c", "!!str <<: *c"] {
            assert_eq!(value("name", &format!("{anchors}{quoted}")), None, "{quoted}");
        }
        assert_eq!(value("name", "name: one\nname:"), Some(Yaml::Null));
        assert!(parse("a: 1\n---\nb: 2").unwrap().is_followed && !parse("---\na: 1\n").unwrap().is_followed);
    }

    #[test]
    fn what_is_rejected() {
        let no_map = "map merge requires map or sequence of maps as the value";
        let bomb = (1..9).fold("a0: &a0 [1, 2, 3, 4, 5, 6, 7, 8, 9]\n".to_owned(), |text, level| {
            let below = vec![format!("*a{}", level - 1); 9].join(", ");
            text + &format!("a{level}: &a{level} [{below}]\n")
        });
        let merges = (1..30).fold("a0: &a0 {k: 1}\n".to_owned(), |text, level| {
            text + &format!("a{level}: &a{level} {{<<: *a{0}, x{level}: *a{0}}}\n", level - 1)
        });
        let deep = "- ".repeat(DEPTH_MAX + 1);
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(64_000), vec!["*a"; 200].join(", "));
        let table = [
            ("<<: 5", no_map),
            ("<<:", no_map),
            ("<<: [{a: 1}, 5]", no_map),
            ("x: &c [{name: a}]\n<<: *c", no_map),
            (&bomb, "document contains excessive aliasing"),
            (&merges, "document contains excessive aliasing"),
            (&long, "document contains excessive aliasing"),
            ("x: &x {a: *x}", "anchor 'x' value contains itself"),
            ("{a: b}: c", "invalid map key: a map or a sequence"),
            (&deep, "exceeded max depth of 100"),
        ];
        for (text, expected) in table {
            assert_eq!(parse(text).err().as_deref(), Some(expected), "{:.40}", text);
        }
        assert!(parse(&"[".repeat(100_000)).is_err());
        assert!(parse("x: *y").is_err_and(|error| error.contains("unknown anchor")));
    }

    /// These are the values that a real etcd 3.7.4 gets.
    #[test]
    fn scalars() {
        let table = [
            ("8.589934592e+09", "8589934592"),
            ("8589934592.0", "8589934592"),
            ("8_589_934_592", "8589934592"),
            ("1e4", "10000"),
            ("0x10", "16"),
            ("017", "15"),
            ("08", "8"),
            ("0b101", "5"),
            ("-1", "-1"),
            (".5", "0.5"),
            ("18446744073709551615", "18446744073709551615"),
            ("!!int 5", "5"),
            ("!!float 5", "5"),
        ];
        for (text, expected) in table {
            let written = text.rsplit(' ').next().unwrap_or_default().to_owned();
            let expected = Some(Yaml::Number { json: expected.to_owned(), written });
            assert_eq!(value("a", &format!("a: {text}")), expected, "{text}");
        }
        for text in ["1.2.3.4", "5s", "1h30m", "2024-01-02", "1e999", "12:30", "1-2", "0x", "inf"] {
            assert_eq!(value("a", &format!("a: {text}")), string(text), "{text}");
        }
        assert_eq!(value("a", "a: '5'"), string("5"));
        assert_eq!(value("a", "a: !!str 5"), string("5"));
        for rejected in ["a: .inf", "a: !!int x", "a: !!bool 5", "a: !!int 1.5", "a: !!binary aGk="] {
            assert!(parse(rejected).is_err(), "{rejected}");
        }
    }

    /// Editors, especially on Windows, save files in these forms.
    #[test]
    fn encodings_and_ends_of_lines() {
        let text = "a: \u{e4}\r\nb:\t5 # x\r\n \r\nc: d\r\n";
        let wide = |to_bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(to_bytes).collect()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            text.replace('\r', "").into_bytes(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
        ] {
            let document = super::parse(&bytes).unwrap_or_else(|error| panic!("{bytes:?}: {error}"));
            let expected = [("a", "\u{e4}"), ("c", "d")]
                .map(|(name, text)| (name.to_owned(), Yaml::String(text.to_owned())));
            let mut expected = YamlMap::from(expected);
            expected.insert("b".to_owned(), Yaml::Number { json: "5".to_owned(), written: "5".to_owned() });
            assert_eq!(document.root, Yaml::Map(expected), "{bytes:?}");
        }
        assert!(super::parse(b"a: \xe4").is_err());
    }

    /// These are the values that a real etcd 3.7.4 gets.
    #[test]
    fn blocks_of_text() {
        for (text, expected) in [
            ("a: |\n  b", "b"),
            ("a: |\n  b\n", "b\n"),
            ("a: >-\n  b\n  c", "b c"),
            ("a: |+\n  b\n\n", "b\n\n"),
            ("a: |\n  b !x, c\nd: !!str e", "b !x, c\n"),
        ] {
            assert_eq!(value("a", text), string(expected), "{text:?}");
        }
    }

    #[test]
    fn errors_name_their_line() {
        for (text, expected) in [
            ("a: b\nc: 0\n\td: e\n", "line 3: found a tab character that violates indentation"),
            ("a: b\nc:\n\t- e\n", "line 3: found character that cannot start any token"),
            ("a: b\nc: d: e\n", "line 2: mapping values are not allowed in this context"),
            ("[!b,c: @", "line 1: found character that cannot start any token"),
            ("a: b\nc: {d: !!str, e: f}\n", "line 2: did not find expected whitespace or line break"),
        ] {
            assert_eq!(parse(text).err().as_deref(), Some(expected), "{text:?}");
        }
    }
}
