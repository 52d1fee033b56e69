//! The ways in which real client libraries use a watch.

use crate::history::{RecordedWatch, ResponseKind, WatchResumption};
use crate::injected_bug::InjectedBug;
use etchd_state::api::requests::WatchCreateRequest;

/// How a client treats its watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchStyle {
    /// Resumes after the last event or progress notification, as etcd's Go client does.
    Go,
    /// Resumes after the revision in the last header, as flannel and APISIX do.
    FromHeader,
    /// Does that after every response with events, as etcd-cpp-apiv3 does.
    OneShot,
    /// Resumes from the header, and notices a cancellation only when the stream ends, as Patroni 4.0.6 does.
    IgnoresCanceled,
    /// Once it has stopped reading, it does not read again until the faults end.
    Sleeper,
    /// Keeps its watches for ever and never resumes one, as etcd3gw and python-etcd3 do.
    NeverResumes,
}

impl WatchStyle {
    /// The style of the client with this seed.
    pub(super) fn of(seed: u64, bug: Option<InjectedBug>) -> WatchStyle {
        use WatchStyle::*;
        match bug {
            Some(InjectedBug::M63) => OneShot,
            Some(InjectedBug::M64) => IgnoresCanceled,
            Some(InjectedBug::M73 | InjectedBug::M74 | InjectedBug::M75) => NeverResumes,
            Some(_) => Go,
            None => {
                [Go, Go, FromHeader, OneShot, IgnoresCanceled, Sleeper, NeverResumes][(seed % 7) as usize]
            }
        }
    }

    /// Marks `watch` as resumed, and returns the request that continues it from the revision that this kind of client
    /// would choose.
    pub(super) fn resume(self, watch: &mut RecordedWatch) -> WatchCreateRequest {
        let trusts_headers = !matches!(self, WatchStyle::Go | WatchStyle::Sleeper);
        let start = match (watch.request.start_revision, watch.created) {
            (0, Some(created)) => created + 1,
            (start, _) => start,
        };
        let reached = watch.responses.iter().filter_map(|response| match &response.what {
            ResponseKind::Events { fragment: true, .. } => None,
            ResponseKind::Events { events, .. } if !trusts_headers => {
                events.last().map(|event| event.kv.mod_revision)
            }
            _ => Some(response.revision),
        });
        let revision = reached.fold(start, |next, reached| next.max(reached + 1));
        watch.resumed = Some(WatchResumption { responses: watch.responses.len(), revision });
        WatchCreateRequest { start_revision: revision, ..watch.request.clone() }
    }
}
