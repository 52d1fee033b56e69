use super::*;
use etchd_protocol::session::{HttpVersion, ResponsePiece};
use etchd_protocol::wire::protobuf;
use etchd_state::api::codec::{decode, encode};
use etchd_state::api::requests::{
    Compare, CompareOperand, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchRequest,
};
use etchd_stdx::limits::http2::JSON_LEVELS_MAX;
use etchd_stdx::prng::Prng;

fn request(path: &str, body: &str) -> HttpRequest {
    HttpRequest {
        method: "POST".to_owned(),
        path: path.to_owned(),
        query: String::new(),
        fields: vec![],
        body: Bytes::copy_from_slice(body.as_bytes()),
        version: HttpVersion::Http11,
    }
}

fn read(path: &str, body: &str) -> Result<Vec<Bytes>, GatewayError> {
    parse_request(&request(path, body), 1 << 20).map(|begun| begun.messages)
}

fn one(path: &str, body: &str) -> Bytes {
    let messages = read(path, body).expect("it is understood");
    assert_eq!(messages.len(), 1);
    messages[0].clone()
}

#[test]
fn names_numbers_and_bytes_are_read_as_protojson_reads_them() {
    let expected = RangeRequest {
        key: "fo?".into(),
        range_end: "fp".into(),
        limit: 7,
        revision: -1,
        sort_order: 2,
        sort_target: 9,
        keys_only: true,
        ..RangeRequest::default()
    };
    for body in [
        r#"{"key":"Zm8/","range_end":"ZnA=","limit":"7","revision":-1,"sort_order":"DESCEND","sort_target":9,"keys_only":true}"#,
        r#" {"key":"Zm8_","rangeEnd":"ZnA","limit":7.0,"revision":"-1","sortOrder":2,"sortTarget":9,"keysOnly":true,
            "nothing":[{"of":1e400}], "countOnly":null, "serializable":false} and more"#,
    ] {
        assert_eq!(decode::<RangeRequest>(&one("/v3/kv/range", body)), Ok(expected.clone()), "{body}");
    }
    let grant: LeaseGrantRequest =
        decode(&one("/v3beta/lease/grant", r#"{"ID":"100","TTL":1e3,"ttl":5}"#)).unwrap();
    assert_eq!((grant.id, grant.ttl), (100, 1000));
    assert_eq!(one("/v3/kv/range", ""), "");
    assert_eq!(
        one("/v3/kv/range", r#"{"sort_order":"descend"}"#),
        one("/v3/kv/range", r#"{"sort_order":2}"#)
    );
}

#[test]
fn members_of_unions_are_there_even_if_they_are_zero() {
    let body = r#"{"compare":[{"target":"VERSION","key":"YQ==","version":"0"}],
        "success":[{"requestRange":{}},{"request_put":{"key":"YQ==","value":"Yg=="}}]}"#;
    let txn: TxnRequest = decode(&one("/v3/kv/txn", body)).unwrap();
    let operand = CompareOperand::Version(0);
    assert_eq!(txn.compare, [Compare { key: "a".into(), operand, ..Compare::default() }]);
    let put = PutRequest { key: "a".into(), value: "b".into(), ..PutRequest::default() };
    assert_eq!(txn.success, [RequestOp::Range(RangeRequest::default()), RequestOp::Put(put)]);
}

/// `tests/compat/gateway.toml` has many more cases, which are tried on etcd, too.
#[test]
fn what_can_not_be_read_is_rejected_in_the_words_of_go() {
    for (body, says) in [
        ("null", "proto: syntax error (line 1:1): unexpected token null"),
        (" []", "proto: syntax error (line 1:1): unexpected token ["),
        (r#"{"key":"#, "unexpected EOF"),
        (
            r#"{"sort_order":"SIDEWAYS"}"#,
            r#"proto: (line 1:15): invalid value for enum field sortOrder: "SIDEWAYS""#,
        ),
        (r#"{"key":5 'x'}"#, r"invalid character '\'' after object key:value pair"),
        ("{\"key\":\u{a0}}", r"invalid character 'Â' looking for beginning of value"),
        ("{\n \"é\":1, \"key\":5}", "proto: (line 2:15): invalid value for bytes field key: 5"),
        (r#"{"key":"a*b="}"#, r#"proto: (line 1:8): invalid value for bytes field key: "a*b=""#),
        (r#"{"key":"YQ==","key":"YQ=="}"#, r#"proto: (line 1:15): duplicate field "key""#),
        (r#"{"limit":1.5}"#, "proto: (line 1:10): invalid value for int64 field limit: 1.5"),
        (
            r#"{"min_mod_revision":[1]}"#,
            "proto: (line 1:21): invalid value for int64 field minModRevision: [",
        ),
        (r#"{"sort_order":"DOWN"}"#, r#"proto: (line 1:15): invalid value for enum field sortOrder: "DOWN""#),
        (r#"{"sort_order":true}"#, "proto: (line 1:15): invalid value for enum field sortOrder: true"),
        (
            r#"{"x":"\ud800\n12345"}"#,
            r#"proto: syntax error (line 1:6): invalid escape code "\\n1234" in string"#,
        ),
    ] {
        let (http, status) = read("/v3/kv/range", body).expect_err(body);
        assert_eq!((http, status.code, &status.text[..]), (400, Code::InvalidArgument, says));
    }
    let twice = r#"{"success":[{"requestPut":{},"requestRange":{}}]}"#;
    let (_, status) = read("/v3/kv/txn", twice).expect_err("two of a union");
    assert_eq!(
        status.text,
        r#"proto: (line 1:30): error parsing "requestRange", oneof etcdserverpb.RequestOp.request is already set"#
    );
    let (_, status) = read("/v3/kv/txn", r#"{"success":[null]}"#).expect_err("null in a list");
    assert_eq!(status.text, "proto: syntax error (line 1:13): unexpected token null");
}

/// Recursing once per level would overflow the thread's stack.
#[test]
fn values_may_be_nested_as_deeply_as_in_go() {
    let ignored = |levels: usize| format!("{{\"x\":{}{}}}", "[".repeat(levels), "]".repeat(levels));
    assert_eq!(one("/v3/kv/range", &ignored(JSON_LEVELS_MAX - 1)), "");
    let (_, status) = read("/v3/kv/range", &ignored(JSON_LEVELS_MAX)).expect_err("one more");
    assert_eq!(status.text, "invalid character '[' exceeded max depth");
    let levels = JSON_LEVELS_MAX / 3;
    let txn =
        [r#"{"success":[{"requestTxn":"#.repeat(levels), "{}".to_owned(), "}]}".repeat(levels)].concat();
    let mut message = &one("/v3/kv/txn", &txn)[..];
    for _ in 0..2 * levels {
        let mut reader = protobuf::FieldReader::new(message);
        let field = reader.next().expect("it was just written").expect("there is a message inside");
        let protobuf::FieldValue::Bytes(inner) = field.value else { panic!("{field:?}") };
        assert!(reader.is_empty());
        message = inner;
    }
    assert_eq!(message, b"");
}

#[test]
fn numbers_have_the_forms_of_protojson() {
    for (text, value) in [
        ("5", Some(5)),
        ("-5", Some(-5)),
        ("-0.0e99999999999999999999", Some(0)),
        ("5.250e2", Some(525)),
        ("0.05e3", Some(50)),
        ("500e-2", Some(5)),
        ("12345678901234567890", Some(12_345_678_901_234_567_890)),
        ("1000000000000000000000000e-24", Some(1)),
        ("5, and more", Some(5)),
        ("5e }", Some(5)),
        ("123456789012345678901", None),
        ("5e99999999999", None),
        ("5.25e1", None),
        ("5e-1", None),
        ("501e-2", None),
        ("05", None),
        ("5.", None),
        ("5e", None),
        ("5e+ ", None),
        ("5x", None),
        (".5", None),
        ("+5", None),
        ("-", None),
        ("", None),
    ] {
        assert_eq!(tokens::integer(text.as_bytes()), value, "{text:?}");
    }
}

#[test]
fn requests_of_a_stream_follow_each_other() {
    let body = r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]}} {"progress_request":{}}
        {"cancelRequest":{"watchId":"5"}}"#;
    let messages = read("/v3/watch", body).unwrap();
    let decoded: Vec<WatchRequest> = messages.iter().map(|message| decode(message).unwrap()).collect();
    let WatchRequest::Create(create) = &decoded[0] else { panic!("{decoded:?}") };
    assert_eq!(&create.key[..], b"a");
    assert!(create.filters.no_put && create.filters.no_delete);
    assert!(matches!(decoded[1], WatchRequest::Progress));
    assert!(matches!(&decoded[2], WatchRequest::Cancel(cancel) if cancel.watch_id == 5));
    assert_eq!(read("/v3/watch", " "), Ok(vec![]));
    assert_eq!(read("/v3/watch", &"{}".repeat(JSON_REQUESTS_MAX)).unwrap().len(), JSON_REQUESTS_MAX);
    assert!(read("/v3/watch", &"{}".repeat(JSON_REQUESTS_MAX + 1)).is_err());
    assert_eq!(read("/v3/watch", "{} x {}"), Ok(vec![Bytes::new()]), "it ends there");
}

#[test]
fn paths_and_methods_are_etcds() {
    let rejected = |request| {
        let (http, status) = parse_request(&request, 100).expect_err("it is refused");
        (http, status.code as u32)
    };
    assert_eq!(rejected(request("/v3/kv/ranges", "")), (404, 5));
    assert_eq!(rejected(request("/v3/kv/range/", "")), (404, 5));
    assert_eq!(rejected(HttpRequest { method: "GET".into(), ..request("/v3/kv/range", "") }), (501, 12));
    let long = format!("{{\"key\":\"{}\"}}", "a".repeat(200));
    assert_eq!(rejected(request("/v3/kv/range", &long)), (429, 8));
    for path in
        ["/v3/kv/%72ange", "/v3/kv%2frange", "/%763/kv/range", "/v3beta/kv/range", "/v3%62eta/kv/range"]
    {
        assert_eq!(one(path, ""), "", "{path}");
    }
    assert!(!is_path("/v3%2Fkv/range") && !is_path("/v3/%zz") && !is_path("/v3/%7"));
    let form = [("content-type", "application/x-www-form-urlencoded"), ("x-http-method-override", "get")];
    let fields = form.map(|(name, value)| (name.to_owned(), Bytes::from_static(value.as_bytes()))).to_vec();
    assert_eq!(rejected(HttpRequest { fields, ..request("/v3/kv/range", "") }), (501, 12));
    assert!(is_path("/v3/x") && !is_path("/v3") && !is_path("/v2/keys") && !is_path("/v3alpha/kv/range"));
    // Every RPC of etcd has a path, except for newer ones and those of the health service.
    let without: Vec<&str> =
        Rpc::ALL.iter().filter(|rpc| rpc.row().gateway_paths.is_empty()).map(|rpc| rpc.row().path).collect();
    assert_eq!(
        without,
        [
            "/etcdserverpb.KV/RangeStream",
            "/grpc.health.v1.Health/Check",
            "/grpc.health.v1.Health/Watch",
            "/grpc.health.v1.Health/List",
            "/etchdpb.Settings/Change",
            "/etchdpb.Usage/Top",
            "/etchdpb.Usage/Size",
            "/etchdpb.Shadow/Report",
        ]
    );
}

#[test]
fn header_fields_are_metadata() {
    let fields = [
        ("authorization", "Bearer x"),
        ("grpc-metadata-hasleader", "true"),
        ("grpc-metadata-client-api-version", "3.7"),
        ("accept", "*/*"),
    ];
    let fields = fields.map(|(name, value)| (name.to_owned(), Bytes::from_static(value.as_bytes()))).to_vec();
    let meta = parse_request(&HttpRequest { fields, ..request("/v3/kv/range", "") }, 100).unwrap().meta;
    assert_eq!(meta.token().map(|token| &token[..]), Some(&b"Bearer x"[..]));
    assert_eq!(
        (meta.require_leader, meta.via_gateway, meta.client_version()),
        (true, true, Some(&b"3.7"[..]))
    );
}

#[test]
fn header_fields_are_rejected_as_in_grpc_gateway() {
    for (name, value, expected) in [
        ("grpc-timeout", "10S", Ok(Some(Duration::from_secs(10)))),
        ("grpc-timeout", "+010m", Ok(Some(Duration::from_millis(10)))),
        ("grpc-timeout", "0S", Ok(None)),
        ("grpc-timeout", "", Ok(None)),
        ("grpc-timeout", "-1S", Err((504, "context deadline exceeded"))),
        ("grpc-timeout", "999n", Err((504, "context deadline exceeded"))),
        ("grpc-timeout", "9223372036854775807H", Err((504, "context deadline exceeded"))),
        ("grpc-timeout", "S", Err((400, "invalid grpc-timeout: S"))),
        ("grpc-timeout", "1.5S", Err((400, "invalid grpc-timeout: 1.5S"))),
        ("grpc-metadata-x-bin", "YWI=", Ok(None)),
        ("grpc-metadata-x-bin", "YWI", Ok(None)),
        (
            "grpc-metadata-x-bin",
            "YW*=",
            Err((400, "invalid binary header Grpc-Metadata-X-Bin: illegal base64 data at input byte 2")),
        ),
        ("grpc-metadata-", "x", Err((500, "there is an empty key in the header"))),
        (
            "authorization",
            "é",
            Err((500, "header key \"authorization\" contains value with non-printable ASCII characters")),
        ),
    ] {
        let fields = vec![(name.to_owned(), Bytes::from_static(value.as_bytes()))];
        let begun = parse_request(&HttpRequest { fields, ..request("/v3/kv/range", "") }, 100);
        let found =
            begun.as_ref().map(|begun| begun.timeout).map_err(|(http, status)| (*http, &status.text[..]));
        assert_eq!(found, expected, "{name}: {value}");
    }
}

/// Converts a message to JSON that arrives and is written in one step.
fn whole(mut message: Box<dyn JsonMessage>, bytes: &[u8]) -> String {
    message.append(vec![ResponsePiece::from(bytes.to_vec())]);
    let mut out = Vec::new();
    assert!(message.write(usize::MAX, &mut out), "it is over");
    assert_eq!(message.unwritten(), 0);
    String::from_utf8(out).unwrap()
}

#[test]
fn responses_are_written_as_protojson_writes_them() {
    let written = |rpc: Rpc, bytes: &[u8]| whole(response_converter(rpc as u16, bytes.len()), bytes);
    assert_eq!(written(Rpc::Put, b""), "{}");
    // This is a header with revision 5, two pairs, and the count 2.
    let range = b"\x0a\x02\x18\x05\x12\x05\x0a\x03a\xffb\x12\x04\x0a\x00\x18\x02\x18\x01\x20\x02";
    assert_eq!(
        written(Rpc::Range, range),
        r#"{"header":{"revision":"5"},"kvs":[{"key":"Yf9i"},{"key":"","mod_revision":"2"}],"more":true,"count":"2"}"#
    );
    // These are alarms of a known and of an unknown kind.
    let alarms = b"\x12\x04\x08\x07\x10\x01\x12\x02\x10\x09";
    assert_eq!(written(Rpc::Alarm, alarms), r#"{"alarms":[{"memberID":"7","alarm":"NOSPACE"},{"alarm":9}]}"#);
    assert_eq!(written(Rpc::HashKV, b"\x10\xff\xff\xff\xff\x0f"), r#"{"hash":4294967295}"#);
    assert_eq!(
        status_json(Code::NotFound, "a \"b\"\n"),
        br#"{"error":"a \"b\"\n","code":5,"message":"a \"b\"\n"}"#
    );
    let line =
        r#"{"error":{"grpc_code":5,"http_code":404,"http_status":"Not Found","code":5,"message":"a"}}"#;
    assert_eq!(stream_error_line(Code::NotFound, "a"), format!("{line}\n").into_bytes());
}

/// Everything that is written can be parsed again.
#[test]
fn requests_survive_the_way_there_and_back() {
    let put = PutRequest {
        key: "a\0".into(),
        value: "\u{ff}".into(),
        lease: -7,
        prev_kv: true,
        ..PutRequest::default()
    };
    let message = encode(&etchd_state::api::requests::PutView::from(&put));
    let writer = write::MessageToJson::new(&SCHEMA, Some("etcdserverpb.PutRequest"), message.len());
    let json = whole(Box::new(writer), &message);
    assert_eq!(decode::<PutRequest>(&one("/v3/kv/put", &json)), Ok(put), "{json}");
}

/// The JSON does not depend on how a message is cut into pieces, or on how much is written at a time.
#[test]
fn responses_may_be_written_in_any_parts() {
    let mut prng = Prng::new(5);
    // This is a header with revision 5, pairs with keys and values of all lengths, and the count 2.
    let mut message = b"\x0a\x02\x18\x05".to_vec();
    for length in 0..40_u8 {
        let value: Vec<u8> = (0..length).map(|_| prng.next_u64() as u8).collect();
        message.extend([&[0x12, 7 + length, 0x0a, 1, length, 0x18, 2, 0x2a, length][..], &value].concat());
    }
    message.extend(b"\x18\x01\x20\x02");
    let expected = whole(super::response_converter(Rpc::Range as u16, message.len()), &message);
    assert!(expected.ends_with(r#"}],"more":true,"count":"2"}"#), "{expected}");
    for _ in 0..500 {
        let mut writer = super::response_converter(Rpc::Range as u16, message.len());
        let (mut rest, mut out) = (&message[..], Vec::new());
        let most = 1 + prng.below(40) as usize;
        while !writer.write(1 + prng.below(20) as usize, &mut out) {
            let (part, after) = rest.split_at(rest.len().min(prng.below(most as u64 + 1) as usize));
            writer.append(vec![ResponsePiece::from(part.to_vec())]);
            rest = after;
        }
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
