//! Password and token computations that take too long for a thread that serves clients.

use std::sync::Arc;

use crate::api::requests::Secret;
use crate::api::status::{Code, Status};
use crate::auth::PasswordHash;

use super::jwt::Jwt;
use super::password;

/// A computation with all of its input. Each job has one [`CredentialResult`].
#[derive(Clone, Debug)]
pub enum CredentialJob {
    /// Hashes a new password with bcrypt.
    HashPassword {
        /// The password that the client has sent.
        password: Secret,
        /// The value of `--bcrypt-cost`.
        cost: u32,
    },
    /// Compares a password with a user's hash.
    CheckPassword {
        /// The password that the client has sent.
        password: Secret,
        /// The hash of the user's password.
        hash: PasswordHash,
    },
    /// Generates only the random token, for a login that reuses another login's password comparison.
    DrawToken {
        /// The result of that comparison.
        fits: bool,
    },
    /// Signs a token for a user who has logged in.
    SignToken {
        /// The keys and settings of signed tokens.
        jwt: Arc<Jwt>,
        /// The name of the user.
        name: Arc<str>,
        /// The revision of users and roles at the time of the login.
        revision: u64,
        /// The current Unix time in seconds.
        unix_seconds: u64,
    },
}

/// The result of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialResult {
    /// The hash as bcrypt writes it, or the error that etcd returns to the client.
    Hashed(Result<Secret, Status>),
    /// The result of a comparison, with 16 unguessable random letters for the token.
    Checked {
        /// True if the password is correct.
        fits: bool,
        /// The first part of the token.
        token: Secret,
    },
    /// The signed token, or the error that etcd returns to the client.
    Signed(Result<Secret, Status>),
    /// The job was not run. The client gets this error.
    Rejected(Status),
}

/// The error if more than [`etchd_stdx::limits::credentials::JOBS_WAITING_MAX`] jobs wait. etcd has no such
/// limit.
pub const TOO_MANY_JOBS: Status =
    Status::new(Code::ResourceExhausted, "etcdserver: too many password checks are pending");

impl CredentialJob {
    /// Runs the job, which can take 50 ms or more. `random` comes from the kernel and is used for this job only.
    pub fn carry_out(self, random: [u8; 16]) -> CredentialResult {
        match self {
            CredentialJob::HashPassword { password, cost } => {
                CredentialResult::Hashed(password::hash(&password, cost, random))
            }
            CredentialJob::CheckPassword { password, hash } => CredentialResult::Checked {
                fits: password::matches_hash(&password, &hash),
                token: token_prefix(random),
            },
            CredentialJob::DrawToken { fits } => {
                CredentialResult::Checked { fits, token: token_prefix(random) }
            }
            CredentialJob::SignToken { jwt, name, revision, unix_seconds } => {
                CredentialResult::Signed(jwt.sign(&name, revision, unix_seconds).map(Secret))
            }
        }
    }
}

/// The first part of a simple token: 16 letters out of 52, as in etcd.
fn token_prefix(random: [u8; 16]) -> Secret {
    const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    // 52^16 is less than 2^92, so the letters are practically equally likely.
    let mut left = u128::from_le_bytes(random);
    let mut next = || {
        let letter = LETTERS[(left % 52) as usize];
        left /= 52;
        char::from(letter)
    };
    Secret((0..16).map(|_| next()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_goes_there_and_back() {
        let password = Secret("secret".to_owned());
        let job = CredentialJob::HashPassword { password: password.clone(), cost: password::COST_MIN };
        let CredentialResult::Hashed(Ok(hash)) = job.carry_out([7; 16]) else { panic!("is hashed") };
        assert!(hash.0.starts_with("$2a$04$"), "{}", hash.0);
        let check = |password| {
            let hash = PasswordHash(hash.0.clone().into());
            match (CredentialJob::CheckPassword { password, hash }).carry_out([9; 16]) {
                CredentialResult::Checked { fits, .. } => fits,
                other => panic!("unexpected {other:?}"),
            }
        };
        assert!(check(password));
        assert!(!check(Secret("Secret".to_owned())));
    }

    #[test]
    fn all_letters_come_up_everywhere() {
        let mut prng = etchd_stdx::prng::Prng::new(11);
        let mut seen = [[false; 128]; 16];
        for _ in 0..2_000 {
            let random = (u128::from(prng.next_u64()) << 64 | u128::from(prng.next_u64())).to_le_bytes();
            let text = token_prefix(random).0;
            assert!(text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_alphabetic()), "{text}");
            text.bytes().zip(&mut seen).for_each(|(byte, seen)| seen[usize::from(byte)] = true);
        }
        assert!(seen.iter().all(|seen| seen.iter().filter(|seen| **seen).count() == 52));
        assert_eq!(token_prefix([0; 16]).0, "a".repeat(16));
    }
}
