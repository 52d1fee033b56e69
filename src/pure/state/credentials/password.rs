//! Hashes and compares passwords like Go's bcrypt, which etcd uses.

use bcrypt::Version;

use crate::api::requests::Secret;
use crate::api::status::{Code, Status};
use crate::auth::PasswordHash;

/// The lowest cost of bcrypt. Each further step doubles the time.
pub const COST_MIN: u32 = 4;
/// The highest cost of bcrypt.
pub const COST_MAX: u32 = 31;
/// The cost without `--bcrypt-cost`, and the one that replaces an invalid value.
pub const COST_DEFAULT: u32 = 10;

/// The number of a password's bytes that bcrypt uses.
pub const PASSWORD_BYTES_MAX: usize = 72;

/// The error for a new password that is longer than bcrypt can use.
pub const PASSWORD_TOO_LONG: Status = Status::new(Code::Unknown, "bcrypt: password length exceeds 72 bytes");

/// Hashes a new password. `cost` is [`COST_MIN`] to [`COST_MAX`], and `salt` has to be random.
///
/// # Errors
/// Returns [`PASSWORD_TOO_LONG`] if the password has more than 72 bytes.
///
/// # Panics
/// Panics if the cost is out of range.
pub fn hash(password: &Secret, cost: u32, salt: [u8; 16]) -> Result<Secret, Status> {
    if password.0.len() > PASSWORD_BYTES_MAX {
        return Err(PASSWORD_TOO_LONG);
    }
    let parts = bcrypt::hash_with_salt(&password.0, cost, salt).expect("the cost was checked at the start");
    Ok(Secret(parts.format_for_version(Version::TwoA)))
}

/// True if the password matches the hash. Like in Go, bytes after the 72nd are ignored. An invalid hash
/// matches no password.
pub fn matches_hash(password: &Secret, hash: &PasswordHash) -> bool {
    let text = std::str::from_utf8(&hash.0).unwrap_or_default();
    bcrypt::verify(&password.0, text).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: [u8; 16] = *b"sixteen of salt!";

    fn secret(text: &str) -> Secret {
        Secret(text.to_owned())
    }

    fn hash_of(password: &str) -> PasswordHash {
        PasswordHash(hash(&secret(password), COST_MIN, SALT).expect("is short enough").0.into())
    }

    /// The hashes are from `GenerateFromPassword` of `golang.org/x/crypto/bcrypt` v0.58.0, with costs 4 to 6.
    #[test]
    fn hashes_of_go_fit() {
        let long = "x".repeat(72);
        for line in include_str!("cases/bcrypt.txt").lines().filter(|line| !line.starts_with('#')) {
            let (password, hash) = line.rsplit_once(' ').expect("a password and its hash");
            let password: String = serde_json::from_str(password).expect("a text of JSON");
            let go = PasswordHash(hash.to_owned().into());
            assert!(matches_hash(&secret(&password), &go), "{password:?}");
            assert!(!matches_hash(&secret(&format!("y{password}")), &go), "{password:?}");
            let longer = password == long;
            assert_eq!(matches_hash(&secret(&format!("{password}y")), &go), longer, "{password:?}");
            // With the same salt, etchd must produce the same hash.
            let parts: bcrypt::HashParts = hash.parse().expect("is a hash");
            let ours = super::hash(&secret(&password), parts.get_cost(), parts.get_salt_raw());
            assert_eq!(ours.expect("is short enough").0, hash, "{password:?}");
        }
    }

    #[test]
    fn a_long_password_is_rejected_when_it_is_new_and_cut_when_it_is_compared() {
        let (whole, longer) = ("é".repeat(36), "é".repeat(37));
        assert_eq!(hash(&secret(&longer), COST_MIN, SALT), Err(PASSWORD_TOO_LONG));
        assert!(matches_hash(&secret(&longer), &hash_of(&whole)));
    }

    #[test]
    fn what_is_no_hash_fits_nothing() {
        let good = hash_of("");
        assert!(matches_hash(&secret(""), &good));
        let text = std::str::from_utf8(&good.0).expect("is ASCII").to_owned();
        let broken = [
            String::new(),
            text[..59].to_owned(),
            text.replace("$04$", "$32$"),
            text.replace("$04$", "$03$"),
            text.replace("$2a$", "$3a$"),
            text.replace("$2a$", "é$"),
        ];
        for text in broken {
            assert!(!matches_hash(&secret(""), &PasswordHash(text.clone().into())), "{text}");
        }
        assert!(!matches_hash(&secret(""), &PasswordHash(vec![0xFF; 60].into())));
    }
}
