//! The options of `undo`.

use crate::reading::{point, point_of, revision_of};
use crate::selection::KeySelection;
use etchd_backup_core::catalogue::RestorePoint;
use etchd_stdx::types::Revision;
use etchd_tool::command_line::CommandLine;

pub(super) struct UndoOptions {
    /// Always has at least one prefix or namespace.
    pub selection: KeySelection,
    /// The point at which the keys were still correct.
    pub start: RestorePoint,
    /// The last change that is to be undone.
    pub end: Option<RestorePoint>,
    pub previewed_at: Option<Revision>,
    pub overwrites: bool,
    pub includes_leased: bool,
    pub is_agreed: bool,
    pub allows_other_cluster: bool,
    /// True if the user chose a history with `--chain`.
    pub has_chosen_chain: bool,
}

impl UndoOptions {
    /// Parses and validates the arguments.
    pub(crate) fn of(line: &CommandLine) -> Result<UndoOptions, String> {
        let (selection, start) = (KeySelection::of(line)?, point(line)?);
        if selection.prefixes.is_empty() && selection.namespaces.is_empty() {
            return Err("--prefix or --namespace is required; --prefix \"\" selects all keys".to_owned());
        }
        if start == RestorePoint::Newest {
            return Err(
                "--revision or --time must specify when the keys were still correct; find that point with \
                 etchd-backup log"
                    .to_owned(),
            );
        }
        let end = point_of(line, "until-revision", "until")?;
        let previewed_at = revision_of(line, "previewed-at")?;
        Ok(UndoOptions {
            selection,
            start,
            end,
            previewed_at,
            overwrites: line.is_set("overwrite")?,
            includes_leased: line.is_set("include-leased")?,
            is_agreed: line.is_set("yes")?,
            allows_other_cluster: line.is_set("other-cluster")?,
            // The command that a preview prints may include a `--chain` that the user did not choose.
            has_chosen_chain: line.value("chain").is_some() && previewed_at.is_none(),
        })
    }
}
