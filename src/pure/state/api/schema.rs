//! etcd's messages and RPCs as data, read from the schema files.
//!
//! Owns: the parsed schema: fields by number, names of enum values, and the messages of each RPC.
//! Always true: the files are part of this repository, and every line of them is understood. Tests compare
//! the codecs with them.
//! Not here: the codecs themselves, which know each message (`codec`, `responses`).

use std::collections::BTreeMap;

#[cfg(test)]
mod tests;

/// The files of etcd's client API.
pub const API_FILES: [&str; 5] = [
    include_str!("../../../../schema/etcd/kv.proto"),
    include_str!("../../../../schema/etcd/auth.proto"),
    include_str!("../../../../schema/etcd/rpc.proto"),
    include_str!("../../../../schema/etcd/lock.proto"),
    include_str!("../../../../schema/etcd/election.proto"),
];

/// A field of a message.
#[derive(Clone, Debug, Default)]
pub struct SchemaField {
    /// The name as the schema writes it, for example `prev_kv` or `ID`.
    pub name: String,
    /// A simple type such as `int64` or `bytes`, or the full name of a message or an enum.
    pub kind: String,
    /// True if the field is `repeated`.
    pub repeated: bool,
    /// The name of the message's only `oneof`, if the field is a member of it.
    pub union: Option<String>,
}

/// An RPC with the messages that it exchanges.
#[derive(Clone, Debug)]
pub struct SchemaRpc {
    /// The path, for example `/etcdserverpb.KV/Put`.
    pub path: String,
    /// The request's full name, and true if the client sends a stream of them.
    pub request: (String, bool),
    /// The response's full name, and true if the server sends a stream of them.
    pub response: (String, bool),
}

/// The contents of schema files.
#[derive(Debug, Default)]
pub struct Schema {
    /// Fields by their number, by the full name of the message.
    pub messages: BTreeMap<String, BTreeMap<u32, SchemaField>>,
    /// Names and numbers of the values, by the full name of the enum.
    pub enums: BTreeMap<String, Vec<(String, i32)>>,
    /// All RPCs in the order of the files.
    pub rpcs: Vec<SchemaRpc>,
}

impl Schema {
    /// Reads schema files.
    ///
    /// # Panics
    /// When a line is not understood: the files are part of the program.
    pub fn read(files: &[&str]) -> Schema {
        let mut schema = Schema::default();
        files.iter().for_each(|file| schema.parse_file(file));
        schema
    }

    /// Adds the messages, enums and RPCs of one `.proto` file, which has one declaration per line.
    fn parse_file(&mut self, file: &str) {
        let mut package = "";
        // Blocks that are open at this line, each with its keyword and its name.
        let mut open: Vec<(&str, &str)> = Vec::new();
        for line in file.lines().map(|line| line.trim().trim_end_matches(';')) {
            let words: Vec<&str> = line.split_whitespace().collect();
            let message = open.iter().rev().find(|block| block.0 == "message").map(|block| block.1);
            match words[..] {
                [] | ["//", ..] | ["syntax" | "import" | "reserved", ..] => {}
                ["package", name] => package = name,
                [word, name, "{"] => {
                    match word {
                        "message" => drop(self.messages.insert(format!("{package}.{name}"), BTreeMap::new())),
                        "enum" => drop(self.enums.insert(enum_name(package, message, name), Vec::new())),
                        _ => {}
                    }
                    open.push((word, name));
                }
                ["}"] => drop(open.pop().expect("a block is open")),
                ["rpc", ..] => {
                    let method = line[4..].split('(').next().expect("a name");
                    let service = open.last().expect("in a service").1;
                    let (request, response) = line.split_once("returns").expect("an answer");
                    let [request, response] = [request, response].map(|text| {
                        let text = text.trim().trim_end_matches([')', ';']);
                        let (_, name) = text.rsplit_once('(').expect("a message");
                        let (name, is_stream) =
                            name.strip_prefix("stream ").map_or((name, false), |name| (name, true));
                        (format!("{package}.{name}"), is_stream)
                    });
                    self.rpcs.push(SchemaRpc {
                        path: format!("/{package}.{service}/{method}"),
                        request,
                        response,
                    });
                }
                [name, "=", number] if open.last().is_some_and(|block| block.0 == "enum") => {
                    let values = enum_name(package, message, open.last().expect("looked at above").1);
                    let number = number.parse().expect("a number");
                    self.enums.get_mut(&values).expect("known").push((name.to_owned(), number));
                }
                [.., kind, name, "=", number] => {
                    let message = format!("{package}.{}", message.expect("in a message"));
                    let primitive = ["bytes", "string", "int64", "uint64", "uint32", "bool"].contains(&kind);
                    // Primitive types and names that already have a package are kept as they are.
                    let local = primitive || kind.starts_with("mvccpb.") || kind.contains("pb.");
                    let field = SchemaField {
                        name: name.to_owned(),
                        kind: if local { kind.to_owned() } else { format!("{package}.{kind}") },
                        repeated: words[0] == "repeated",
                        union: open.last().filter(|block| block.0 == "oneof").map(|block| block.1.to_owned()),
                    };
                    let fields = self.messages.get_mut(&message).expect("known");
                    let number = number.parse().expect("a number");
                    assert!(fields.insert(number, field).is_none(), "{message}: {number} twice");
                }
                _ => panic!("schema line not understood: {line}"),
            }
        }
        assert!(open.is_empty(), "all blocks are closed");
    }
}

fn enum_name(package: &str, message: Option<&str>, name: &str) -> String {
    message.map_or_else(|| format!("{package}.{name}"), |message| format!("{package}.{message}.{name}"))
}
