//! Members as JSON, in the format that etcd uses in its database and in membership change entries.

use serde_json::Value as Json;

use super::Member;

/// The description of a member in the log entry that changes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberContext {
    /// The member after the change.
    pub member: Member,
    /// True if a learner is promoted. Then only the id of `member` is meaningful.
    pub is_promotion: bool,
}

/// Encodes a member. The fields are in Go's order, and empty ones are left out.
pub fn encode(member: &Member) -> Vec<u8> {
    let mut text = format!("{{\"id\":{},\"peerURLs\":{}", member.id, Json::from(member.peer_urls.as_slice()));
    if member.is_learner {
        text += ",\"isLearner\":true";
    }
    if !member.name.is_empty() {
        text += &format!(",\"name\":{}", Json::from(member.name.as_str()));
    }
    if !member.client_urls.is_empty() {
        text += &format!(",\"clientURLs\":{}", Json::from(member.client_urls.as_slice()));
    }
    text.push('}');
    text.into_bytes()
}

/// Encodes the promotion of a learner to a voter.
pub fn encode_promotion(member: u64) -> Vec<u8> {
    format!("{{\"id\":{member},\"peerURLs\":null,\"isPromote\":true}}").into_bytes()
}

/// Decodes the description of a change of member `id`; `None` if it is malformed or describes another member.
pub fn decode(id: u64, context: &[u8]) -> Option<MemberContext> {
    let context: Json = serde_json::from_slice(context).ok()?;
    let is_promotion = context.get("isPromote").and_then(Json::as_bool).unwrap_or_default();
    Some(MemberContext { member: decode_member(id, &[&context])?, is_promotion })
}

/// Encodes a member list as in a response to `/members`.
pub fn encode_list(members: &[Member]) -> String {
    let members: Vec<String> =
        members.iter().map(|member| String::from_utf8_lossy(&encode(member)).into_owned()).collect();
    format!("[{}]", members.join(","))
}

/// Decodes a member's response to `/members`; `None` if it is malformed.
pub fn decode_list(body: &[u8]) -> Option<Vec<Member>> {
    let Json::Array(members) = serde_json::from_slice(body).ok()? else { return None };
    members.iter().map(|member| decode_member(member.get("id")?.as_u64()?, &[member])).collect()
}

/// Decodes a member whose fields are spread over one or more JSON objects; `None` if a field has the wrong type or
/// the id differs.
pub fn decode_member(id: u64, parts: &[&Json]) -> Option<Member> {
    let mut member = Member { id, ..Member::default() };
    for part in parts {
        for (name, value) in part.as_object()? {
            match name.as_str() {
                "id" if value.as_u64()? != id => return None,
                "name" => value.as_str()?.clone_into(&mut member.name),
                "peerURLs" => member.peer_urls = decode_urls(value)?,
                "clientURLs" => member.client_urls = decode_urls(value)?,
                "isLearner" => member.is_learner = value.as_bool()?,
                _ => {}
            }
        }
    }
    Some(member)
}

/// Decodes a list of URLs. Go encodes an empty list as `null`.
fn decode_urls(list: &Json) -> Option<Vec<String>> {
    if list.is_null() {
        return Some(Vec::new());
    }
    list.as_array()?.iter().map(|url| url.as_str().map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_encoded_is_decoded() {
        let id = 7874398002763722684;
        let peer_urls = vec!["http://127.0.0.1:42382".to_owned()];
        let member = Member { id, name: "m2".to_owned(), peer_urls, ..Member::default() };
        // etcd 3.5.1 wrote these bytes.
        let text = br#"{"id":7874398002763722684,"peerURLs":["http://127.0.0.1:42382"],"name":"m2"}"#;
        assert_eq!(encode(&member), text);
        assert_eq!(decode(id, text), Some(MemberContext { member, is_promotion: false }));
        assert_eq!((decode(5, text), decode(id, b"\xff")), (None, None));
        assert!(decode(id, &encode_promotion(id)).expect("readable").is_promotion);
    }

    /// etcd 3.5.1 wrote these bytes.
    #[test]
    fn a_learner_is_read() {
        let text = br#"{"id":15084760106391936156,"peerURLs":["http://127.0.0.1:43382"],"isLearner":true}"#;
        let member = decode(15084760106391936156, text).expect("readable").member;
        assert!(member.is_learner && member.name.is_empty());
    }
}
