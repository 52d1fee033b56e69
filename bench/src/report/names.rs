//! Validates the names that identify loads and servers in results.

use std::collections::BTreeSet;

use super::escape::printable;

/// Checks a list of names. `kind`, such as `servers`, is used in the error.
///
/// # Errors
/// A name is empty, contains a control character, or is a duplicate.
pub fn check<'a>(kind: &str, names: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
    let mut known = BTreeSet::new();
    for name in names {
        if name.trim().is_empty() {
            return Err(format!("one of the {kind} has an empty name"));
        }
        if name.contains(char::is_control) {
            return Err(format!("the name `{}` contains a control character", printable(name)));
        }
        if !known.insert(name.trim()) {
            return Err(format!("two {kind} are called `{name}`: give each a unique name"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_distinguish_things() {
        assert_eq!(check("servers", ["old", "new one"]), Ok(()));
        for (name, why) in [("old", "two servers are called `old`"), (" ", "empty"), ("a\nb", "`a\\nb`")] {
            assert!(check("servers", ["old", name]).is_err_and(|said| said.contains(why)), "{name}");
        }
    }
}
