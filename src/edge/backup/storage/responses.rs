//! Rewrites the storage's responses before `object_store` parses them.
//!
//! XML escapes every `<` in text, so elements can be found without a parser. Anything unrecognized is left for the
//! library to validate.

use http::StatusCode;
use object_store::client::{HttpError, HttpErrorKind, HttpResponse};
use object_store::path::Path;

/// Strips keys that `object_store` can't parse from a listing, and secrets from an error response. Other bodies pass
/// through unread. A successful response to a range request always gets status 206.
///
/// # Errors
/// The bucket is in another region, a listing can't be continued, or the body does not arrive.
pub(super) async fn clean(mut response: HttpResponse, is_listing: bool) -> Result<HttpResponse, HttpError> {
    let reject = |why: &str| HttpError::new_boxed(HttpErrorKind::Decode, why.into());
    let (status, region) = (response.status(), response.headers().get("x-amz-bucket-region"));
    if let (StatusCode::MOVED_PERMANENTLY, Some(Ok(region))) = (status, region.map(|region| region.to_str()))
    {
        return Err(reject(&format!("the bucket is in another region; set AWS_REGION={region}")));
    }
    if status.is_success() && !is_listing {
        // rclone responds to a range request with 200 instead of 206, and the library would not resume a download
        // with that.
        if response.headers().contains_key(http::header::CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let bytes = body.bytes().await?;
    let text = String::from_utf8_lossy(&bytes);
    let cleaned =
        if status.is_success() { clean_listing(&text).map_err(reject)? } else { clean_error_body(&text) };
    Ok(HttpResponse::from_parts(head, cleaned.into()))
}

/// Drops keys that the library mishandles: it fails a whole page on a key such as `logs//x`, and reads `x/` as `x`.
/// No backup object has such a key. Fails if the page is truncated and has no continuation token.
fn clean_listing(page: &str) -> Result<String, &'static str> {
    if element(page, "IsTruncated") == Some("true")
        && element(page, "NextContinuationToken").is_none_or(str::is_empty)
    {
        return Err("the backup storage returned a truncated listing without a continuation token; it must \
             support ListObjectsV2");
    }
    let is_path = |key| {
        quick_xml::escape::unescape(key)
            .is_ok_and(|key| Path::parse(&key).is_ok_and(|path| path.as_ref() == key))
    };
    let kept = page.split_inclusive("</Contents>").map(|piece| match piece.rsplit_once("<Contents>") {
        Some((before, entry)) if !element(entry, "Key").is_none_or(is_path) => before,
        _ => piece,
    });
    Ok(kept.collect())
}

/// Keeps only an error's code and message. Other elements echo the request, including its session token. A body
/// without a code is returned unchanged.
fn clean_error_body(text: &str) -> String {
    let Some(code) = element(text, "Code") else { return text.to_owned() };
    let advice =
        if code == "AuthorizationHeaderMalformed" { " (set the region with AWS_REGION)" } else { "" };
    format!("{code}: {}{advice}", element(text, "Message").unwrap_or_default())
}

/// The text of the first XML element with this name, still escaped.
fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    Some(text.split_once(&format!("<{name}>"))?.1.split_once("</")?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_loses_only_foreign_keys() {
        let page = |keys: &[&str]| {
            let entries: Vec<_> =
                keys.iter().map(|key| format!("<Contents><Key>{key}</Key></Contents>")).collect();
            format!("<List><Name>b</Name>{}</List>", entries.concat())
        };
        let all = page(&["a//b", "a&amp;b/c", "/a", "a/", "a/../b", "a&#x1;", "a&#0;", "ä &#x2F;b", "a\n"]);
        assert_eq!(clean_listing(&all), Ok(page(&["a&amp;b/c", "ä &#x2F;b"])));
        clean_listing("<List><IsTruncated>true</IsTruncated><NextMarker>a</NextMarker></List>").unwrap_err();
    }

    #[test]
    fn any_text_around_an_entry_leaves_it_in_the_listing() {
        const OWN: &str = "<Contents><Key>own</Key></Contents>";
        let pieces =
            ["<Contents>", "</Contents>", "<Key>", "</Key>", "<Code>", "</", "&", "&#", ";", "/", "é"];
        let mut prng = etchd_stdx::prng::Prng::new(1);
        for round in 0..10_000 {
            let [before, after]: [String; 2] =
                [(); 2].map(|()| (0..round % 9).map(|_| pieces[prng.below(11) as usize]).collect());
            assert!(
                clean_listing(&format!("{before}{OWN}{after}")).unwrap().contains(OWN),
                "{before} {after}"
            );
            assert!(clean_error_body(&before).len() <= before.len(), "{before}");
        }
    }
}
