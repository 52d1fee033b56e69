//! Decides which reactor serves clients: io_uring where it can be used, and epoll otherwise.
//!
//! Owns: this rule.
//! Takes: the operator's preference, and the features that the kernel was seen to have.
//! Gives: the choice, with a warning if it is not the best one, or the reason why the preference can't be
//! met.
//! Always true: if the operator names a reactor, it is used or startup fails. There is no fallback.
//! Not here: probing the kernel (`platform::reactor::ring`), and logging.

use crate::io::SetupError;
use crate::reactor::ring::RingFeatures;

/// The operator's preference (`--io`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReactorPreference {
    /// Use the best available reactor.
    Auto,
    /// Use `platform::reactor::ring`, or fail.
    Uring,
    /// Use `platform::reactor::epoll` without probing the kernel.
    Epoll,
}

/// The kinds of reactors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReactorKind {
    /// io_uring, in `platform::reactor::ring`.
    Uring,
    /// epoll, in `platform::reactor::epoll`.
    Epoll,
}

/// The result of a choice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReactorChoice {
    /// The reactor to use.
    pub kind: ReactorKind,
    /// A warning for the log if a better reactor was wanted. It gives the reason and what to do about it.
    pub warning: Option<String>,
}

impl ReactorKind {
    /// Returns the name that appears in the log.
    pub fn name(self) -> &'static str {
        match self {
            ReactorKind::Uring => "io_uring",
            ReactorKind::Epoll => "epoll",
        }
    }
}

/// Chooses io_uring if it works, and otherwise epoll, within the operator's preference. `probe`, usually
/// [`RingFeatures::probe`], is called unless epoll was requested.
///
/// # Errors
/// The operator requested io_uring, but it can't be used.
pub fn choose(
    preference: ReactorPreference,
    probe: impl FnOnce() -> Result<RingFeatures, SetupError>,
) -> Result<ReactorChoice, SetupError> {
    if preference == ReactorPreference::Epoll {
        return Ok(ReactorChoice { kind: ReactorKind::Epoll, warning: None });
    }
    match probe().and_then(|features| features.check_required()) {
        Ok(()) => Ok(ReactorChoice { kind: ReactorKind::Uring, warning: None }),
        Err(error) if preference == ReactorPreference::Uring => Err(error),
        Err(error) => Ok(ReactorChoice { kind: ReactorKind::Epoll, warning: Some(fallback_warning(&error)) }),
    }
}

/// Returns the warning of a server that uses epoll because of `error`.
pub fn fallback_warning(error: &SetupError) -> String {
    format!("falling back to epoll, which has similar latency and uses up to 20% more CPU: {error}")
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    fn reasons() -> [(SetupError, &'static str); 6] {
        let error = io::Error::from_raw_os_error;
        [
            (SetupError::Forbidden("receive with io_uring", error(libc::EPERM)), "kernel.io_uring_disabled"),
            (SetupError::Absent, "Linux 6.1 or later"),
            (SetupError::Memory(error(libc::ENOMEM)), "ulimit -l"),
            (SetupError::Descriptors(error(libc::EMFILE)), "ulimit -n"),
            (SetupError::Lacks("IORING_SETUP_SINGLE_ISSUER"), "Linux 6.1 or later"),
            (SetupError::Failed("receive with io_uring", error(libc::EIO)), "receive with io_uring"),
        ]
    }

    #[test]
    fn the_ring_is_taken_where_it_can_be() {
        for preference in [ReactorPreference::Auto, ReactorPreference::Uring] {
            for features in [RingFeatures::ALL, RingFeatures::LEAST] {
                let choice = choose(preference, || Ok(features)).expect("can be granted");
                assert_eq!(choice, ReactorChoice { kind: ReactorKind::Uring, warning: None });
            }
        }
    }

    #[test]
    fn epoll_is_taken_by_name_without_a_look_at_the_ring() {
        let choice = choose(ReactorPreference::Epoll, || panic!("nothing is tried")).expect("can be granted");
        assert_eq!(choice, ReactorChoice { kind: ReactorKind::Epoll, warning: None });
    }

    #[test]
    fn any_reason_against_the_ring_leads_to_epoll_and_is_reported_once() {
        for (error, advice) in reasons() {
            let choice = choose(ReactorPreference::Auto, || Err(error)).expect("falls back");
            let warning = choice.warning.expect("says why");
            assert_eq!(choice.kind, ReactorKind::Epoll);
            assert!(warning.contains("epoll") && warning.contains(advice), "{warning}");
            assert!(!warning.contains('\n'), "one line");
        }
        for features in [
            RingFeatures { multishot_receive: false, ..RingFeatures::ALL },
            RingFeatures { buffer_rings: false, ..RingFeatures::ALL },
        ] {
            let choice = choose(ReactorPreference::Auto, || Ok(features)).expect("falls back");
            assert_eq!(choice.kind, ReactorKind::Epoll);
            assert!(choice.warning.expect("says why").contains("lacks"));
        }
    }

    #[test]
    fn a_ring_by_name_is_never_replaced() {
        for (error, advice) in reasons() {
            let text = choose(ReactorPreference::Uring, || Err(error)).expect_err("is refused").to_string();
            assert!(text.contains(advice), "{text}");
        }
        let features = RingFeatures { multishot_receive: false, ..RingFeatures::ALL };
        choose(ReactorPreference::Uring, || Ok(features)).expect_err("is refused");
    }
}
