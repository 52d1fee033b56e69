//! Keeps the generated sections of the manual current. Only tests use it.

use std::fs;
use std::path::Path;

/// Compares `text` with what `docs/PAGE` has between `<!-- SECTION: begin -->` and `<!-- SECTION: end -->`. If
/// the variable `ETCHD_UPDATE_DOCS` is set, rewrites that section instead.
///
/// # Panics
/// Panics if the section is outdated or missing, or if the page cannot be read or written.
pub fn assert_current(page: &str, section: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page);
    let old = fs::read_to_string(&path).expect("the page can be read");
    let (begin, end) = (format!("<!-- {section}: begin -->"), format!("<!-- {section}: end -->"));
    let (head, rest) = old.split_once(&begin).expect("the page has the begin marker");
    let (_, tail) = rest.split_once(&end).expect("the page has the end marker");
    let new = format!("{head}{begin}\n\n{}\n\n{end}{tail}", text.trim());
    if std::env::var_os("ETCHD_UPDATE_DOCS").is_some() {
        fs::write(&path, new).expect("the page can be written");
    } else {
        assert!(new == old, "docs/{page} is outdated: run this test again with ETCHD_UPDATE_DOCS=1");
    }
}

/// Escapes plain text for a cell of a Markdown table.
pub fn cell(text: &str) -> String {
    text.chars().flat_map(|c| r"\|*<$`[".contains(c).then_some('\\').into_iter().chain([c])).collect()
}
