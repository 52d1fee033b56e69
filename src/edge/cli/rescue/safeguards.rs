//! Keeps a recovered state that may lack writes from reusing revisions or restoring withdrawn access.

use std::path::Path;

use etchd_state::api::requests::Secret;
use etchd_state::apply::Applier;
use etchd_state::auth::{AuthState, PasswordHash, ROOT, User};
use etchd_state::credentials::password;
use etchd_stdx::types::Revision;
use etchd_tool::command_line::CommandLine;

/// More revisions than a cluster writes in a day at 10,000 per second.
const REVISION_BUMP_DEFAULT: Revision = 1_000_000_000;

/// The operator's choices for `etchd recover` and `etchd inspect --export`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RecoverySafeguards {
    bump: Option<Revision>,
    root_password: Option<PasswordHash>,
    allows_stale_auth: bool,
}

/// The changes to make to a recovered state.
pub(super) struct SafeguardPlan {
    /// The revision after the bump.
    revision: Option<Revision>,
    auth: Option<AuthState>,
    /// One sentence for each change.
    pub(super) notes: Vec<String>,
}

impl RecoverySafeguards {
    /// Reads the flags and the password file.
    ///
    /// # Errors
    /// A flag or the password is invalid.
    pub fn parse(line: &CommandLine) -> Result<RecoverySafeguards, String> {
        let bump = line.text("bump-revision")?.map(|text| {
            let number = text.parse().ok().filter(|number: &Revision| *number >= 0);
            number.ok_or_else(|| format!("--bump-revision {text:?} is not a non-negative integer"))
        });
        let (file, allows_stale_auth) = (line.value("root-password-file"), line.is_set("allow-stale-auth")?);
        if file.is_some() && allows_stale_auth {
            return Err("--root-password-file and --allow-stale-auth cannot be used together".to_owned());
        }
        let root_password = file.map(|file| {
            hash_password_in(file.as_ref()).map_err(|error| format!("--root-password-file {file:?}: {error}"))
        });
        Ok(RecoverySafeguards {
            bump: bump.transpose()?,
            root_password: root_password.transpose()?,
            allows_stale_auth,
        })
    }

    /// Decides how to change a state that has this `revision` and `auth`. With `may_lack_writes`, the revision is
    /// bumped by default. With `is_auth_uncertain`, the operator must have chosen to replace or keep the users and
    /// roles.
    ///
    /// # Errors
    /// The operator has to decide about users and roles, or the bump is too large.
    pub(super) fn plan(
        &self,
        revision: Revision,
        auth: &AuthState,
        may_lack_writes: bool,
        is_auth_uncertain: bool,
    ) -> Result<SafeguardPlan, String> {
        let mut notes = Vec::new();
        let bump = self.bump.unwrap_or(if may_lack_writes { REVISION_BUMP_DEFAULT } else { 0 });
        // Later writes need revisions, too.
        let bumped = revision.checked_add(bump).filter(|bumped| bump == 0 || *bumped <= Revision::MAX / 2);
        let bumped = (bump > 0).then_some(bumped.ok_or("the revision bump is too large")?);
        notes.extend(bumped.map(|bumped| {
            format!(
                "the revision moves from {revision} to {bumped} and the history is compacted, so that clients \
                 list again. --bump-revision 0 keeps both"
            )
        }));
        if self.root_password.is_some() {
            notes.push(
                "all users and roles are deleted, and authentication is on with a new root user".into(),
            );
        } else if is_auth_uncertain && self.allows_stale_auth {
            let state = if auth.is_enabled() { "on" } else { "off" };
            notes.push(format!("users and roles may be outdated, and authentication is {state}"));
        } else if is_auth_uncertain {
            return Err("changes to users and roles may be missing, so authentication could be off, or a \
                 deleted user, revoked permission or old password could work again. Nothing was written. Add \
                 --root-password-file FILE to replace all users and roles with a new root user, or \
                 --allow-stale-auth to keep them as they were found"
                .to_owned());
        }
        let auth = self.root_password.clone().map(|password| {
            let root = User { name: ROOT.into(), password, roles: vec![ROOT.into()], no_password: false };
            // JWTs carry the auth revision, which must not be reused either.
            let revision = auth.revision().saturating_add(REVISION_BUMP_DEFAULT.unsigned_abs());
            AuthState::restore(true, revision, vec![root], Vec::new())
        });
        Ok(SafeguardPlan { revision: bumped, auth, notes })
    }
}

impl SafeguardPlan {
    /// True if the plan changes neither the revision nor the users and roles.
    pub(super) fn is_empty(&self) -> bool {
        self.revision.is_none() && self.auth.is_none()
    }

    /// Bumps the revision and replaces the users and roles in `state`, as far as the plan calls for that.
    pub(super) fn apply(&self, state: &mut Applier) {
        if let Some(revision) = self.revision {
            state.store_mut().bump_revision(revision);
        }
        if let Some(auth) = &self.auth {
            state.replace_auth(auth.clone());
        }
    }
}

/// Reads a password from a one-line file, and hashes it with a random salt.
fn hash_password_in(file: &Path) -> Result<PasswordHash, String> {
    let text = std::fs::read_to_string(file).map_err(|error| error.to_string())?;
    let text = match text.lines().collect::<Vec<_>>()[..] {
        // Nobody would type these, and root would be locked out.
        [line] if line.starts_with('\u{feff}') => {
            return Err("the file begins with a byte order mark: save it as UTF-8 without one".to_owned());
        }
        [line] if line.contains('\0') => return Err("the file is UTF-16 text: save it as UTF-8".to_owned()),
        [line] if line.trim() != line => {
            return Err("the password begins or ends with whitespace: remove that".to_owned());
        }
        [line] if !line.is_empty() => Secret(line.to_owned()),
        _ => return Err("expected one line with the password".to_owned()),
    };
    let mut salt = [0; 16];
    aws_lc_rs::rand::fill(&mut salt).map_err(|error| error.to_string())?;
    let hash = password::hash(&text, password::COST_DEFAULT, salt).map_err(|status| status.to_string())?;
    Ok(PasswordHash(hash.0.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_member::config::commands::line_of;
    use etchd_platform::disk::ScratchDir;

    fn parse(flags: &str) -> Result<RecoverySafeguards, String> {
        RecoverySafeguards::parse(&line_of(&format!("recover dir {flags}"))?)
    }

    #[test]
    fn the_revision_is_bumped_if_writes_may_be_missing_or_on_request() {
        for (flags, may_lack_writes, expected) in [
            ("", false, Ok(None)),
            ("", true, Ok(Some(1_000_000_007))),
            ("--bump-revision 0", true, Ok(None)),
            ("--bump-revision 5", false, Ok(Some(12))),
            ("--bump-revision 9223372036854775800", false, Err("the revision bump is too large".to_owned())),
        ] {
            let plan = parse(flags).unwrap().plan(7, &AuthState::default(), may_lack_writes, false);
            assert_eq!(plan.map(|plan| plan.revision), expected, "{flags}");
        }
    }

    #[test]
    fn invalid_flags_and_passwords_are_rejected() {
        let scratch = ScratchDir::new("safeguards");
        let file = scratch.0.join("password");
        let flag = format!("--root-password-file {}", file.display());
        for (text, flags, error) in [
            ("x", "--bump-revision=-1", "not a non-negative integer"),
            ("x", &format!("{flag} --allow-stale-auth"), "cannot be used together"),
            ("x", &format!("{flag}.missing"), "No such file"),
            ("\n", &flag, "expected one line"),
            ("\u{feff}a\r\n", &flag, "byte order mark"),
            ("a \n", &flag, "whitespace"),
            ("a\0b\0", &flag, "UTF-16"),
            ("a\nb\n", &flag, "expected one line"),
            (&"x".repeat(73), &flag, "exceeds 72 bytes"),
        ] {
            std::fs::write(&file, text).unwrap();
            assert!(parse(flags).expect_err(flags).contains(error), "{flags}");
        }
    }
}
