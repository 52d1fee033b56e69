//! Converts between protobuf and the gateway's JSON, driven by the API schema.
//!
//! The server does the opposite conversions with separate code, so a bug in one can't be masked by the other.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use etchd_protocol::wire::protobuf::{
    FieldValue, put_bytes_field, put_int_field, put_message_head, put_uint_field,
};
use etchd_state::api::schema::{API_FILES, Schema, SchemaField, SchemaRpc};
use serde_json::{Map, Value as Json};

use crate::load::kinds::for_each_field;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::read(&API_FILES));

/// The method with this gRPC path.
pub fn rpc(path: &str) -> &'static SchemaRpc {
    SCHEMA.rpcs.iter().find(|rpc| rpc.path == path).expect("the tool calls only methods of the API")
}

/// Converts a request of message type `name` to JSON.
pub fn to_json(name: &str, message: &[u8]) -> Json {
    let mut object = Map::new();
    for_each_field(message, |number, value| {
        let field = &SCHEMA.messages[name][&number];
        let json = match (field.kind.as_str(), value) {
            ("bytes", FieldValue::Bytes(bytes)) => STANDARD.encode(bytes).into(),
            ("string", FieldValue::Bytes(bytes)) => String::from_utf8_lossy(bytes).into(),
            (inner, FieldValue::Bytes(bytes)) => to_json(inner, bytes),
            ("bool", FieldValue::Varint(number)) => (number != 0).into(),
            ("int64", FieldValue::Varint(number)) => number.cast_signed().to_string().into(),
            (_, FieldValue::Varint(number)) => number.into(),
            _ => unreachable!("the API has no other types"),
        };
        match object.get_mut(&field.name) {
            Some(Json::Array(items)) => items.push(json),
            _ => {
                drop(object.insert(field.name.clone(), if field.repeated { vec![json].into() } else { json }))
            }
        }
    });
    object.into()
}

/// Appends `json`, a message of type `name`, to `out` as protobuf; `None` if a field has the wrong type. Unknown fields
/// are skipped.
pub fn from_json(name: &str, json: &Json, out: &mut Vec<u8>) -> Option<()> {
    let object = json.as_object()?;
    for (number, field) in SCHEMA.messages.get(name)? {
        match object.get(&field.name) {
            None | Some(Json::Null) => {}
            Some(Json::Array(items)) if field.repeated => {
                items.iter().try_for_each(|item| write_field(*number, field, item, out))?;
            }
            Some(value) => write_field(*number, field, value, out)?,
        }
    }
    Some(())
}

/// Appends a JSON value as protobuf field `number`; `None` if it does not have the field's type. Skips enums.
fn write_field(number: u32, field: &SchemaField, json: &Json, out: &mut Vec<u8>) -> Option<()> {
    // 64-bit integers are strings, because JavaScript would round them.
    let signed = || json.as_i64().or_else(|| json.as_str()?.parse().ok());
    match field.kind.as_str() {
        "bytes" => put_bytes_field(out, number, &STANDARD.decode(json.as_str()?).ok()?),
        "string" => put_bytes_field(out, number, json.as_str()?.as_bytes()),
        "bool" => put_uint_field(out, number, json.as_bool()?.into()),
        "int64" => put_int_field(out, number, signed()?),
        "uint64" | "uint32" => {
            put_uint_field(out, number, json.as_u64().or_else(|| json.as_str()?.parse().ok())?)
        }
        inner if SCHEMA.messages.contains_key(inner) => {
            let mut message = Vec::new();
            from_json(inner, json, &mut message)?;
            put_message_head(out, number, message.len());
            out.extend_from_slice(&message);
        }
        // The only enum in responses is the event type, which the tool infers from the key's version.
        _ => {}
    }
    Some(())
}
