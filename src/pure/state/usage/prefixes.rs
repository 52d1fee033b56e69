//! The prefixes under which a key is counted. A prefix ends with a `/`.

use etchd_stdx::limits::usage::NAME_BYTES_MAX;

/// The first `levels` prefixes of `key` that end with `/`, such as `/a/` and `/a/b/` for `/a/b/c`. Slashes in the first
/// `skipped` bytes, and a leading slash, are ignored. If there is no such prefix, yields only the ignored part, which
/// may be empty.
pub fn of_key(key: &[u8], skipped: usize, levels: usize) -> impl Iterator<Item = &[u8]> {
    let key = &key[..key.len().min(skipped + NAME_BYTES_MAX)];
    let skipped = skipped.max(usize::from(key.first() == Some(&b'/'))).min(key.len());
    let mut ends = (skipped..key.len()).filter(|at| key[*at] == b'/').map(|at| at + 1);
    let first = ends.next().unwrap_or(skipped);
    std::iter::once(first).chain(ends).take(levels).map(|end| &key[..end])
}

/// The longest of the first `levels` prefixes of `key` that end with `/`; see `of_key`.
pub fn longest(key: &[u8], levels: usize) -> &[u8] {
    of_key(key, 0, levels).last().unwrap_or_default()
}

/// True if keys counted under the prefix `inner` are also counted under the shorter prefix `outer`. False for an empty
/// `outer` or a lone slash, which count only the keys that have no other prefix.
fn includes(outer: &[u8], inner: &[u8]) -> bool {
    outer.len() > 1 && inner.len() > outer.len() && inner.starts_with(outer)
}

/// Sorts rows by weight, heaviest first. Omits a row if it has no weight, or if one longer prefix accounts for more
/// than half of its weight, so that the first row names the culprit and not its ancestors.
pub fn most_informative<R>(rows: &[R], prefix: impl Fn(&R) -> &[u8], weight: impl Fn(&R) -> f64) -> Vec<&R> {
    let is_explained = |row: &R| {
        rows.iter().any(|inner| 2.0 * weight(inner) > weight(row) && includes(prefix(row), prefix(inner)))
    };
    let mut left: Vec<&R> = rows.iter().filter(|row| weight(row) > 0.0 && !is_explained(row)).collect();
    left.sort_by(|a, b| weight(b).total_cmp(&weight(a)).then_with(|| prefix(a).cmp(prefix(b))));
    left
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_under_its_first_levels() {
        let long = format!("a/{}/x", "b".repeat(NAME_BYTES_MAX));
        for (key, skipped, expected) in [
            ("/registry/pods/ns/pod", 0, &["/registry/", "/registry/pods/", "/registry/pods/ns/"][..]),
            ("a/b/c/d/e/f", 0, &["a/", "a/b/", "a/b/c/", "a/b/c/d/"]),
            ("a//", 0, &["a/", "a//"]),
            ("/name", 0, &["/"]),
            ("name", 0, &[""]),
            ("", 0, &[""]),
            ("/a/b/c", 3, &["/a/b/"]),
            ("/a/b", 3, &["/a/"]),
            (&long, 0, &["a/"]),
        ] {
            let found: Vec<&[u8]> = of_key(key.as_bytes(), skipped, 4).collect();
            assert_eq!(found, expected.iter().map(|prefix| prefix.as_bytes()).collect::<Vec<_>>(), "{key}");
        }
    }

    #[test]
    fn the_first_row_is_the_longest_prefix_that_explains_the_load() {
        let rows =
            [("/", 5.0), ("/r/", 100.0), ("/r/a/", 80.0), ("/r/a/x/", 40.0), ("/r/b/", 20.0), ("/z/", 0.0)];
        let shown = most_informative(&rows, |row| row.0.as_bytes(), |row| row.1);
        assert_eq!(shown.iter().map(|row| row.0).collect::<Vec<_>>(), ["/r/a/", "/r/a/x/", "/r/b/", "/"]);
    }
}
