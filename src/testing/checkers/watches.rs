//! C3: the events of a watch are right, ordered and unique. C4: a watch misses no event, and ends only for a
//! reason. C5: after a progress notification no event comes with an older revision. C31: clients other than
//! etcd's Go client miss no event silently either.

use std::ops::ControlFlow;

use crate::history::{
    GroundTruth, History, RecordedEvent, RecordedRequest, RecordedWatch, ResponseKind, SimTime, StoredChange,
    Violation,
};
use crate::model::{KvModel, contains};
use etchd_stdx::types::Revision;

/// Checks all watches of a run.
pub fn check(history: &History, truth: &GroundTruth, model: &KvModel) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (number, watch) in history.watches.iter().enumerate() {
        let checker = WatchChecker { history, truth, model, watch, number };
        checker.check_order(&mut violations);
        checker.check_completeness(&mut violations);
        checker.check_progress_notifications(&mut violations);
        checker.check_continuity(&mut violations);
    }
    violations
}

struct WatchChecker<'a> {
    history: &'a History,
    truth: &'a GroundTruth,
    model: &'a KvModel,
    watch: &'a RecordedWatch,
    number: usize,
}

impl WatchChecker<'_> {
    fn watch_violation(&self, checker: &'static str, text: String) -> Violation {
        let request = &self.watch.request;
        let text = format!(
            "watch {} of {:?}..{:?} from {}: {text}",
            self.number, request.key, request.range_end, request.start_revision
        );
        Violation::new(checker, text)
    }

    /// The first revision that the watch has to report, or `None` if the `created` response never arrived.
    fn start(&self) -> Option<Revision> {
        let created = self.watch.created?;
        Some(if self.watch.request.start_revision == 0 {
            created + 1
        } else {
            self.watch.request.start_revision
        })
    }

    /// True if the change is in the watch's key range and passes its filters. Its revision is not checked.
    fn wants(&self, change: &StoredChange) -> bool {
        let request = &self.watch.request;
        let filtered = if change.is_delete { request.filters.no_delete } else { request.filters.no_put };
        contains(&request.key, &request.range_end, &change.kv.key) && !filtered
    }

    /// The published changes that the watch has to report, from its start revision to `up_to` inclusive.
    fn expected_changes(&self, up_to: Revision) -> impl Iterator<Item = &StoredChange> {
        let start = self.start().unwrap_or(Revision::MAX).max(2);
        let first = usize::try_from(start - 2).unwrap_or(usize::MAX).min(self.truth.revisions.len());
        let end = usize::try_from(up_to - 1).unwrap_or(0).clamp(first, self.truth.revisions.len());
        self.truth.revisions[first..end]
            .iter()
            .flat_map(|published| &published.changes)
            .filter(|c| self.wants(c))
    }

    /// Checker C3: the events are right, ordered and unique.
    fn check_order(&self, violations: &mut Vec<Violation>) {
        // The revision of the last event, and whether the next response may continue with the same revision.
        let mut last = (0, false);
        let mut ended = false;
        for response in &self.watch.responses {
            if ended {
                violations
                    .push(self.watch_violation("C3", format!("after its end it told {:?}", response.what)));
                return;
            }
            match &response.what {
                ResponseKind::Canceled { .. } => ended = true,
                ResponseKind::Progress => {}
                ResponseKind::Events { events, fragment } => {
                    if *fragment && !self.watch.request.fragment {
                        violations
                            .push(self.watch_violation("C3", "a fragment that nobody asked for".to_owned()));
                    }
                    for (at, event) in events.iter().enumerate() {
                        let main = event.kv.mod_revision;
                        let goes_on = at > 0 || last.1;
                        if main < last.0 || main == last.0 && !goes_on {
                            let text =
                                format!("an event of revision {main} after a response with {}", last.0);
                            violations.push(self.watch_violation("C3", text));
                            return;
                        }
                        last.0 = main;
                        if let ControlFlow::Break(text) = self.check_event(event, response.at) {
                            violations.push(self.watch_violation("C3", text));
                            return;
                        }
                    }
                    last.1 = *fragment;
                }
            }
        }
        self.check_order_within_revisions(violations);
    }

    /// Reports a key that appears twice in one revision, and keys of one revision that are out of order.
    fn check_order_within_revisions(&self, violations: &mut Vec<Violation>) {
        let events = self.events();
        for group in events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision) {
            let main = group[0].kv.mod_revision;
            let Some(published) = self.truth.at(main) else { continue };
            let place = |event: &&RecordedEvent| {
                published.changes.iter().position(|change| change.kv.key == event.kv.key)
            };
            if !group.iter().map(place).is_sorted_by(|a, b| a < b) {
                violations.push(
                    self.watch_violation("C3", format!("events of revision {main} twice, or out of order")),
                );
            }
        }
    }

    fn events(&self) -> Vec<&RecordedEvent> {
        let events = self.watch.responses.iter().filter_map(|response| match &response.what {
            ResponseKind::Events { events, .. } => Some(events),
            _ => None,
        });
        events.flatten().collect()
    }

    /// Checks the content of one event that arrived at time `at`. Breaks with a description of what is wrong.
    fn check_event(&self, event: &RecordedEvent, at: SimTime) -> ControlFlow<String> {
        let main = event.kv.mod_revision;
        let key = &event.kv.key;
        if self.start().is_none_or(|start| main < start) {
            return ControlFlow::Break(format!("an event of revision {main}, before its start"));
        }
        let change =
            self.truth.at(main).and_then(|published| published.changes.iter().find(|c| c.kv.key == *key));
        let Some(change) = change else {
            return ControlFlow::Break(format!("revision {main} did not change {key:?}"));
        };
        if !self.wants(change) {
            return ControlFlow::Break(format!("revision {main} of {key:?} is not for it"));
        }
        if change.is_delete != event.is_delete || change.kv != event.kv {
            return ControlFlow::Break(format!("revision {main}: {:?} instead of {:?}", event.kv, change.kv));
        }
        let previous = self.model.get(key, main - 1).filter(|_| self.watch.request.prev_kv);
        // A watcher that catches up from the compact revision itself does not get the previous version of the
        // key, because the compaction has removed it.
        let excused = || event.previous.is_none() && self.compactions(at).any(|revision| revision == main);
        if event.previous.as_ref() != previous && !excused() {
            return ControlFlow::Break(format!(
                "revision {main}: before it {:?}, not {previous:?}",
                event.previous
            ));
        }
        ControlFlow::Continue(())
    }

    /// The revisions of all Compact requests sent before the time `by`.
    fn compactions(&self, by: SimTime) -> impl Iterator<Item = Revision> {
        self.history.calls.iter().filter_map(move |call| match &call.request {
            RecordedRequest::Compact(compact) if call.invoked < by => Some(compact.revision),
            _ => None,
        })
    }

    /// Checker C4: no event is missing, and the watch ends only for a reason.
    fn check_completeness(&self, violations: &mut Vec<Violation>) {
        let Some(start) = self.start() else {
            let open = self.watch.closed.is_none() && self.truth.ended.saturating_sub(self.watch.sent) > LATE;
            if open
                && !self
                    .watch
                    .responses
                    .iter()
                    .any(|response| matches!(response.what, ResponseKind::Canceled { .. }))
            {
                violations.push(self.watch_violation("C4", "it was never created".to_owned()));
            }
            return;
        };
        let mut events = self.events();
        if let Some(ResponseKind::Events { fragment: true, .. }) =
            self.watch.responses.last().map(|response| &response.what)
        {
            // The rest of the response was lost with the connection.
            let unfinished = events.last().map_or(0, |event| event.kv.mod_revision);
            events.retain(|event| event.kv.mod_revision < unfinished);
        }
        let last = events.last().map_or(start - 1, |event| event.kv.mod_revision);
        let canceled = self.watch.responses.iter().find_map(|response| match response.what {
            ResponseKind::Canceled { compact_revision } => Some((response.at, compact_revision)),
            _ => None,
        });
        let is_open = self.watch.closed.is_none() && canceled.is_none();
        let up_to = match canceled {
            Some((_, undelivered)) if self.watch.is_denied => last.max(undelivered - 1),
            _ if is_open => self.truth.revision(),
            _ => last,
        };
        let mut received = events.iter();
        for change in self.expected_changes(up_to) {
            let main = change.kv.mod_revision;
            let next = received.as_slice().first();
            if next.is_some_and(|event| event.kv.mod_revision == main && event.kv.key == change.kv.key) {
                received.next();
            } else if next.is_none_or(|event| event.kv.mod_revision >= main) {
                let text =
                    format!("revision {main} of {:?} is missing; it got as far as {last}", change.kv.key);
                violations.push(self.watch_violation("C4", text));
                return;
            } else {
                // This event does not belong to the watch, which checker C3 reports.
                return;
            }
        }
        if let Some((at, compact_revision)) = canceled {
            let next = start.max(last + 1);
            let compacted = compact_revision > next
                && self.compactions(at).any(|requested| requested >= compact_revision);
            let guest = self.truth.guest.as_ref().filter(|guest| guest.watches.contains(&self.number));
            let denied = self.watch.is_denied
                && compact_revision >= next
                && guest.is_some_and(|guest| guest.was_denied(self.watch));
            if !compacted && !denied && (compact_revision > 0 || !self.watch.cancel_requested) {
                let text = format!(
                    "canceled with compact revision {compact_revision} for no reason, next was {next}"
                );
                violations.push(self.watch_violation("C4", text));
            }
        }
    }

    /// Checker C31: a client that resumes a watch skips no event. Also, after a response that etcd would not have sent,
    /// the stream must end, so that clients that ignore `canceled` notice.
    fn check_continuity(&self, violations: &mut Vec<Violation>) {
        if self.watch.awaits_end && self.watch.closed.is_none() {
            violations.push(self.watch_violation(
                "C31",
                "unlike with etcd it was interrupted, and its stream has stayed open".to_owned(),
            ));
        }
        let Some(resumed) = self.watch.resumed else { return };
        let last =
            self.watch.responses[..resumed.responses].iter().rev().find_map(|response| {
                match &response.what {
                    ResponseKind::Events { events, fragment: false } => {
                        events.last().map(|event| event.kv.mod_revision)
                    }
                    _ => None,
                }
            });
        let mut passed = self.expected_changes(resumed.revision - 1).map(|change| change.kv.mod_revision);
        if let Some(skipped) = passed.find(|revision| Some(*revision) > last) {
            let text =
                format!("its client has resumed at {}, and never got revision {skipped}", resumed.revision);
            violations.push(self.watch_violation("C31", text));
        }
    }

    /// Checker C5: when a progress notification arrives, all events up to its revision have arrived. For a watch with
    /// `progress_notify`, the same holds for the header revision of a response with events.
    fn check_progress_notifications(&self, violations: &mut Vec<Violation>) {
        let Some(start) = self.start() else { return };
        let mut mark = 0;
        let mut last = 0;
        for response in &self.watch.responses {
            match &response.what {
                ResponseKind::Events { events, fragment } => {
                    if let Some(event) = events.iter().find(|event| event.kv.mod_revision <= mark) {
                        let text = format!("revision {} after a bookmark of {mark}", event.kv.mod_revision);
                        violations.push(self.watch_violation("C5", text));
                        return;
                    }
                    last = events.last().map_or(last, |event| event.kv.mod_revision.max(last));
                    if !fragment
                        && self.watch.request.progress_notify
                        && response.revision > last
                        && self
                            .expected_changes(response.revision)
                            .any(|change| change.kv.mod_revision > last)
                    {
                        let text = format!("a header of {} with events up to {last} only", response.revision);
                        violations.push(self.watch_violation("C5", text));
                        return;
                    }
                }
                ResponseKind::Progress => {
                    let missing = self
                        .expected_changes(response.revision)
                        .last()
                        .filter(|change| change.kv.mod_revision > last);
                    if let Some(change) = missing {
                        let (at, main) = (response.revision, change.kv.mod_revision);
                        violations.push(
                            self.watch_violation("C5", format!("a bookmark of {at} before revision {main}")),
                        );
                        return;
                    }
                    if response.revision < mark || response.revision < start - 1 {
                        let text = format!(
                            "a bookmark of {} after {mark}, with a start at {start}",
                            response.revision
                        );
                        violations.push(self.watch_violation("C5", text));
                        return;
                    }
                    mark = response.revision;
                }
                ResponseKind::Canceled { .. } => return,
            }
        }
        if self.watch.requested_at_end && self.watch.closed.is_none() && mark < self.truth.revision() {
            let text =
                format!("idle at the end, asked, and its bookmark is {mark} of {}", self.truth.revision());
            violations.push(self.watch_violation("C5", text));
        }
    }
}

/// A watch has to exist if it was requested this long before the end of the run, in nanoseconds.
const LATE: SimTime = 2_000_000_000;
