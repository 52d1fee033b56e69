//! Tests that the field numbers in the code agree with the schema, and prints messages as text for
//! other tests.

use std::fmt::Write;

use super::super::canonical::{self, FieldLabel, FieldType};
use super::super::rpcs::{Rpc, StreamingKind};
use super::{API_FILES, Schema};
use etchd_protocol::wire::protobuf::{self as pb, FieldReader, FieldValue};

const OTHERS: [&str; 6] = [
    include_str!("../../../../../schema/etchd/usage.proto"),
    include_str!("../../../../../schema/etchd/shadow.proto"),
    include_str!("../../../../../schema/etchd/settings.proto"),
    include_str!("../../../../../schema/etcd/membership.proto"),
    include_str!("../../../../../schema/etcd/raft_internal.proto"),
    // The health service belongs to gRPC, so etcd's files do not have it.
    "package grpc.health.v1;\nmessage HealthCheckRequest {\nstring service = 1;\n}\n\
     message HealthCheckResponse {\nServingStatus status = 1;\nenum ServingStatus {\n}\n}\n\
     message HealthListResponse {\nrepeated Entry statuses = 1;\n}\n\
     message Entry {\nstring key = 1;\nHealthCheckResponse value = 2;\n}\n",
];

impl Schema {
    pub(in super::super) fn load() -> Schema {
        Schema::read(&[&API_FILES[..], &OTHERS[..]].concat())
    }

    /// Prints a message as text, in the order of its bytes: `name{...}` for nested messages and `name:value`
    /// for other fields.
    pub(in super::super) fn show(&self, message: &str, bytes: &[u8]) -> String {
        let mut out = String::new();
        let fields = self.messages.get(message).unwrap_or_else(|| panic!("no message {message}"));
        let mut reader = FieldReader::new(bytes);
        while let Some(field) = reader.next().expect("a message") {
            let shape =
                fields.get(&field.number).unwrap_or_else(|| panic!("{message}: no field {}", field.number));
            if !out.is_empty() {
                out.push(' ');
            }
            let kind = shape.kind.rsplit('.').next().expect("a name");
            let is_enum = self.enums.keys().any(|name| name.rsplit('.').next() == Some(kind));
            let written = match (shape.kind.as_str(), field.value) {
                ("bytes" | "string", FieldValue::Bytes(text)) => {
                    write!(out, "{}:{:?}", shape.name, String::from_utf8_lossy(text))
                }
                ("int64", FieldValue::Varint(number)) => {
                    write!(out, "{}:{}", shape.name, number.cast_signed())
                }
                ("uint64" | "uint32", FieldValue::Varint(number)) => write!(out, "{}:{number}", shape.name),
                ("bool", FieldValue::Varint(1)) => write!(out, "{}", shape.name),
                (_, FieldValue::Varint(number)) if is_enum => {
                    write!(out, "{}:{}", shape.name, number.cast_signed())
                }
                (_, FieldValue::Bytes(packed)) if is_enum && shape.repeated => {
                    let mut all = Vec::new();
                    pb::packed_varints(packed, |number| all.push(number)).expect("packed");
                    write!(out, "{}:{all:?}", shape.name)
                }
                (kind, FieldValue::Bytes(inner)) if self.messages.contains_key(kind) => {
                    write!(out, "{}{{{}}}", shape.name, self.show(kind, inner))
                }
                (kind, value) => panic!("{message}.{}: {kind} as {value:?}", shape.name),
            };
            written.expect("a string takes it");
        }
        out
    }
}

#[test]
fn shapes_agree_with_the_schema() {
    let schema = Schema::load();
    for shape in canonical::ALL {
        let fields = &schema.messages[shape.name];
        assert_eq!(shape.fields.len(), fields.len(), "{}", shape.name);
        for (field, (number, expected)) in shape.fields.iter().zip(fields) {
            let name = format!("{}.{}", shape.name, field.name);
            assert_eq!((field.number, field.name), (*number, expected.name.as_str()));
            let (repeated, union) = (field.label == FieldLabel::Repeated, field.label == FieldLabel::Union);
            assert_eq!((repeated, union), (expected.repeated, expected.union.is_some()), "{name}");
            let fits = match field.kind {
                FieldType::Int64 => expected.kind == "int64",
                FieldType::Uint64 => expected.kind == "uint64",
                FieldType::Bool => expected.kind == "bool",
                FieldType::Bytes => expected.kind == "bytes",
                FieldType::Text => expected.kind == "string",
                FieldType::Message(inner) => expected.kind == inner.name,
                FieldType::Enum => {
                    !expected.kind.starts_with(char::is_lowercase) || expected.kind.contains('.')
                }
            };
            assert!(fits, "{name} is {}", expected.kind);
        }
    }
}

#[test]
fn log_fields_agree_with_the_schema() {
    let fields = &Schema::load().messages["etcdserverpb.InternalRaftRequest"];
    for (number, name) in super::super::log_payload::FIELDS {
        assert_eq!(fields[number].name, *name);
    }
}

#[test]
fn the_rpc_table_agrees_with_the_schema() {
    let schema = Schema::load();
    let mut found = 0;
    for rpc in Rpc::ALL {
        let row = rpc.row();
        // The health service belongs to gRPC.
        if row.service.starts_with("grpc.") {
            continue;
        }
        found += 1;
        let streams =
            schema.rpcs.iter().find(|rpc| rpc.path == row.path).map(|rpc| (rpc.request.1, rpc.response.1));
        let kind = match streams {
            Some((false, false)) => StreamingKind::Unary,
            Some((false, true)) => StreamingKind::ServerStream,
            Some((true, false)) => StreamingKind::ClientStream,
            Some((true, true)) => StreamingKind::Bidi,
            None => panic!("not in the schema: {}", row.path),
        };
        assert_eq!(row.kind, kind, "{}", row.path);
    }
    assert_eq!(found, schema.rpcs.len());
}
