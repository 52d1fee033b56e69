//! Finds the state at a revision or a time, or says why there is none and what is nearest to it.

use std::collections::BTreeSet;
use std::io::{BufWriter, Write};
use std::os::fd::AsFd;

use bytes::Bytes;

use crate::commands::Failure;
use crate::envelope::{Identities, Unreadable, scratch_failed, scratch_file};
use crate::place::Place;
use crate::times::{exact, time_of};
use etchd_backup_core::catalogue::{Catalogue, Plan, Point, Span};
use etchd_backup_core::changes::Changes;
use etchd_backup_core::names::{ChainId, Object, Time};
use etchd_backup_core::table::Table;
use etchd_cli::complain;
use etchd_member::config::command_line::CommandLine;
use etchd_platform::log::progress::{Progress, Unit};
use etchd_platform::os::system::MappedFile;
use etchd_sequencer::etcd::source::check_snapshot;
use etchd_stdx::types::Revision;

/// So many objects after a point are searched for the TTLs of its newest leases.
const LATER_OBJECTS: usize = 3;

/// A place that is read.
pub(crate) struct Backup {
    place: Place,
    identities: Identities,
    pub catalogue: Catalogue,
}

/// Why something could not be read.
pub(crate) enum Problem {
    /// The text follows the name of the object. With `true`, its whole chain is concerned.
    Object(Object, String, bool),
    /// The place or this machine has failed.
    Other(String),
}

impl Problem {
    fn of(object: &Object, unreadable: Unreadable) -> Problem {
        match unreadable {
            Unreadable::Damaged(why) => Problem::Object(*object, why, false),
            Unreadable::Locked(why) => Problem::Object(*object, why, true),
            Unreadable::Output(error) => Problem::Other(scratch_failed(error)),
        }
    }

    pub fn damaged(object: &Object) -> impl Fn(String) -> Problem {
        move |why| Problem::Object(*object, format!("is damaged: {why}"), false)
    }

    fn of_place(object: &Object) -> impl Fn(String) -> Problem {
        move |why| Problem::Other(format!("{object} can't be fetched: {why}"))
    }

    pub fn text(&self) -> String {
        match self {
            Problem::Object(object, why, _) => format!("{object} {why}"),
            Problem::Other(why) => why.clone(),
        }
    }
}

/// The keys at a point.
pub(crate) struct State {
    pub chain: ChainId,
    pub table: Table,
    /// For a time: the bounds of the time of the next revision, if that may have been made before the time.
    pub unsure: Option<(Time, Time)>,
}

/// The name of a chain for people.
pub(crate) fn name(chain: ChainId) -> String {
    format!("{:08x}", chain.random)
}

/// The objects that chains lack, each with its chain.
pub(crate) fn defects(catalogue: &Catalogue) -> Vec<(ChainId, String)> {
    let missing = |(chain, after)| (chain, format!("{chain}/changes-{after:019}-* is missing"));
    let baseless = catalogue.chains().filter(|(_, bases, _)| bases.is_empty());
    let baseless = baseless
        .map(|(chain, ..)| (chain, format!("{chain}/base-* is missing, or its run has not stored one")));
    catalogue.missing().into_iter().map(missing).chain(baseless).collect()
}

/// The point that `--revision` or `--time` names.
pub(crate) fn point(line: &CommandLine) -> Result<Point, String> {
    let number = |text: &str| {
        text.parse()
            .ok()
            .filter(|revision| *revision > 0)
            .ok_or_else(|| format!("--revision: {text:?} is no revision"))
    };
    match (line.text("revision")?.map(number).transpose()?, time_of(line, "time")?) {
        (None, None) => Ok(Point::Newest),
        (Some(revision), None) => Ok(Point::Revision(revision)),
        (None, Some(time)) => Ok(Point::Time(time)),
        (Some(_), Some(_)) => Err("give --revision or --time, and not both".to_owned()),
    }
}

impl Backup {
    /// Lists the place of `--from`.
    pub fn of(line: &CommandLine) -> Result<Backup, Failure> {
        let (identities, place) = (Identities::of(line)?, Place::of(line, "from")?);
        let mut catalogue =
            place.list(None).map_err(|why| Failure::Work(format!("the place can't be listed: {why}")))?;
        if catalogue.objects().is_empty() {
            return Err(Failure::Work(
                "there is no backup; --from has to name the place that run had as --to".to_owned(),
            ));
        }
        if let Some(wanted) = line.text("chain")? {
            catalogue.retain(|object| name(object.chain) == wanted);
            if catalogue.objects().is_empty() {
                return Err(Failure::Work(format!(
                    "there is no chain {wanted:?}; etchd-backup list names all"
                )));
            }
        }
        Ok(Backup { place, identities, catalogue })
    }

    /// Writes the snapshot of a base to `output`, and returns its length.
    pub fn read_base(&self, object: &Object, output: &mut impl Write) -> Result<u64, Problem> {
        let (mut download, total) = self.place.open(object).map_err(Problem::of_place(object))?;
        let mut progress = Progress::on_terminal(Unit::Bytes);
        let counted = Counted {
            input: &mut download,
            done: 0,
            note: |done| progress.note("reading a base", done, total),
        };
        let read = self.identities.open(object, counted, output);
        progress.end();
        read.map_err(|unreadable| {
            download.failure.map_or_else(|| Problem::of(object, unreadable), Problem::of_place(object))
        })
    }

    /// The encoded contents of objects of changes, in their order.
    fn contents<'a>(
        &'a self,
        objects: &'a [Object],
    ) -> impl Iterator<Item = (&'a Object, Result<Bytes, Problem>)> {
        self.place.get_all(objects).map(|(object, sealed)| {
            let open = |sealed: Bytes| {
                let mut contents = Vec::new();
                let opened = self.identities.open(object, &sealed[..], &mut contents);
                opened.map(|_| contents.into()).map_err(|unreadable| Problem::of(object, unreadable))
            };
            (object, sealed.map_err(Problem::of_place(object)).and_then(open))
        })
    }

    /// Those contents as changes.
    pub fn changes<'a>(
        &'a self,
        objects: &'a [Object],
    ) -> impl Iterator<Item = (&'a Object, Result<Changes, Problem>)> {
        let decode = |object, contents| Changes::of(object, contents).map_err(Problem::damaged(object));
        self.contents(objects)
            .map(move |(object, contents)| (object, contents.and_then(|contents| decode(object, contents))))
    }

    /// Reads the objects of a plan into a temporary file, and applies them up to a point that is not [`Point::Newest`].
    pub fn replay(&self, plan: Plan<'_>, point: Point) -> Result<State, Problem> {
        let no_room = |error| Problem::Other(scratch_failed(error));
        let mut file = BufWriter::new(scratch_file().map_err(Problem::Other)?);
        let mut lengths = vec![self.read_base(&plan.base, &mut file)? as usize];
        let (mut progress, total) = (Progress::on_terminal(Unit::Objects), plan.changes.len() as u64);
        for ((_, contents), done) in self.contents(plan.changes).zip(0..) {
            progress.note("reading changes", done, total);
            lengths.push(
                contents.and_then(|contents| {
                    file.write_all(&contents).map(|()| contents.len()).map_err(no_room)
                })?,
            );
        }
        let file = file
            .into_inner()
            .map_err(|error| error.into_error())
            .and_then(|file| MappedFile::new(file.as_fd()));
        let mut rest = Bytes::from_owner(Mapped(file.map_err(no_room)?));

        let snapshot = rest.split_to(lengths[0]);
        let database = check_snapshot(&snapshot).map_err(|error| error.to_string());
        let table = database.and_then(|database| Table::new(&plan.base, &snapshot.slice_ref(database)));
        let mut state = State {
            chain: plan.base.chain,
            table: table.map_err(Problem::damaged(&plan.base))?,
            unsure: None,
        };
        for ((object, length), done) in plan.changes.iter().zip(&lengths[1..]).zip(0..) {
            progress.note("applying changes", done, total);
            let changes = Changes::of(object, rest.split_to(*length)).map_err(Problem::damaged(object))?;
            let next = state.table.apply_until(&changes, point).map_err(Problem::damaged(object))?;
            state.unsure = state
                .unsure
                .or(next.filter(|(earliest, _)| matches!(point, Point::Time(time) if *earliest <= time)));
        }
        progress.end();
        // What these objects lack is reported as an unknown TTL.
        let later = self.changes(&plan.later[..plan.later.len().min(LATER_OBJECTS)]);
        later.filter_map(|(_, changes)| changes.ok()).for_each(|changes| state.table.add_leases(&changes));
        Ok(state)
    }

    /// The state at a point. If a base is damaged, an earlier one of its chain is used.
    ///
    /// # Errors
    /// What is wrong, and the nearest revision that can be restored.
    pub fn state_at(&mut self, point: Point) -> Result<State, String> {
        let spans = self.catalogue.having(point);
        let Some((span, others)) = spans.split_first() else { return Err(self.refusal(point, None)) };
        let point = if point == Point::Newest { self.newest(span)? } else { point };
        let ambiguous = |why: &str| {
            let line = |span: &Span| {
                format!(
                    "\n  --chain {} is of the cluster {:x}, from {} UTC on",
                    name(span.chain),
                    span.chain.cluster,
                    exact(span.first.1)
                )
            };
            format!("{why}. Choose one:{}", spans.iter().map(line).collect::<String>())
        };
        if others.iter().any(|other| other.chain.cluster != span.chain.cluster) {
            return Err(ambiguous("the place has chains of several clusters"));
        }
        let state = loop {
            let of_chain = self
                .catalogue
                .having(point)
                .into_iter()
                .find(|it| it.chain == span.chain)
                .expect("it was looked for");
            match self.replay(self.catalogue.plan(&of_chain, point), point) {
                Ok(state) => break state,
                Err(Problem::Other(why)) => return Err(why),
                Err(problem) => {
                    self.forget(&problem);
                    if !self.catalogue.having(point).iter().any(|it| it.chain == span.chain) {
                        return Err(self.refusal(point, Some(problem.text())));
                    }
                    complain(&format!("warning: {}; other objects have the same state", problem.text()));
                }
            }
        };
        // A restored cluster passes the same revisions again. Chains that ran at the same time have seen the same history.
        for other in others.iter().filter(|other| other.last.1 < span.first.1) {
            match self.replay(self.catalogue.plan(other, point), point) {
                Ok(theirs) if theirs.table.difference(&state.table).is_none() => {}
                Ok(_) => return Err(ambiguous("several chains have this revision, with different keys")),
                Err(problem) => {
                    return Err(ambiguous(&format!(
                        "several chains have this revision, and {}",
                        problem.text()
                    )));
                }
            }
        }
        Ok(state)
    }

    /// Leaves out what a problem concerns.
    pub fn forget(&mut self, problem: &Problem) {
        if let Problem::Object(bad, _, is_of_chain) = problem {
            self.catalogue.retain(|object| object != bad && !(*is_of_chain && object.chain == bad.chain));
        }
    }

    /// The last revision of the newest span. That is not what the user expects if the place has later changes.
    fn newest(&self, span: &Span) -> Result<Point, String> {
        match self
            .catalogue
            .objects()
            .iter()
            .filter(|object| object.time > span.last.1 && object.last != span.last.0)
            .max_by_key(|it| it.time)
        {
            Some(later) if later.chain == span.chain && !self.catalogue.missing().is_empty() => {
                return Err(self.refusal(Point::Revision(later.last), None));
            }
            Some(later) if later.chain != span.chain => {
                complain(&format!(
                    "warning: the chain {} goes on until {} UTC, but lacks its base or some changes",
                    name(later.chain),
                    exact(later.time)
                ));
            }
            _ => {}
        }
        let spans = self.catalogue.spans();
        if let Some(before) =
            spans.iter().rfind(|it| it.chain.cluster != span.chain.cluster || it.last.0 > span.last.0)
        {
            complain(&format!(
                "warning: the chain {} is of another cluster, or has a higher revision. If the cluster has lost its data since {} UTC, \
                 name that chain with --chain",
                name(before.chain),
                exact(before.last.1)
            ));
        }
        Ok(Point::Revision(span.last.0))
    }

    /// The defects of the chains that should have a point.
    fn defects_around(&self, point: Point) -> Vec<String> {
        let covers = |object: &&Object| match point {
            Point::Newest => true,
            Point::Revision(revision) => revision <= object.last,
            Point::Time(time) => (object.chain.began..=object.time).contains(&time),
        };
        let chains: BTreeSet<ChainId> =
            self.catalogue.objects().iter().filter(covers).map(|object| object.chain).collect();
        defects(&self.catalogue)
            .into_iter()
            .filter(|(chain, _)| chains.contains(chain))
            .map(|(_, text)| text)
            .collect()
    }

    /// Says that a point can't be restored, why, and what can.
    fn refusal(&self, point: Point, cause: Option<String>) -> String {
        let what = match point {
            Point::Newest => "no chain has a base with the changes that belong to it".to_owned(),
            Point::Revision(revision) => format!("revision {revision} can't be restored"),
            Point::Time(time) => format!("{} UTC can't be restored", exact(time)),
        };
        let nearest = self.catalogue.nearest(point);
        let causes = cause.map_or_else(|| self.defects_around(point), |cause| vec![cause]);
        let spans = self.catalogue.spans();
        let is_after = |span: &Span| match point {
            Point::Newest => true,
            Point::Revision(revision) => revision > span.last.0,
            Point::Time(time) => time > span.last.1,
        };
        let why = match (spans.iter().filter(|span| is_after(span)).count(), &causes[..]) {
            (_, [_, ..]) => causes.iter().map(|cause| format!(":\n  {cause}")).collect(),
            _ if spans.is_empty() => String::new(),
            (0, _) => ", because the backup begins later".to_owned(),
            (count, _) if count < spans.len() => ", because it is in a hole".to_owned(),
            _ => ", because the backup ends before. While nothing changes, a run notes the time only once a minute".to_owned(),
        };
        format!("{what}{why}\n{}", nearest_text(nearest))
    }
}

/// Names the revision that can be restored instead.
pub(crate) fn nearest_text(nearest: Option<(ChainId, (Revision, Time))>) -> String {
    nearest.map_or("Nothing else can be restored.".to_owned(), |(chain, (revision, time))| {
        format!(
            "The nearest state is that of {} UTC:\n  --chain {} --revision {revision}",
            exact(time),
            name(chain)
        )
    })
}

impl State {
    /// Lines that say which state this is.
    pub fn describe(&self, point: Point) -> String {
        let (revision, time) = self.table.reached();
        let mut text = match point {
            Point::Time(asked) => format!("time       {} UTC\n", exact(asked)),
            _ => String::new(),
        };
        text += &format!(
            "revision   {revision}, made by {} UTC, from the chain {}\n",
            exact(time),
            name(self.chain)
        );
        text.extend(self.unsure.map(|(earliest, latest)| {
            format!(
                "unsure     revision {} is left out; it was made between {} and {} UTC\n",
                revision + 1,
                exact(earliest),
                exact(latest)
            )
        }));
        text
    }
}

struct Mapped(MappedFile);

impl AsRef<[u8]> for Mapped {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Tells `note` how many bytes were read.
struct Counted<R, F> {
    input: R,
    done: u64,
    note: F,
}

impl<R: std::io::Read, F: FnMut(u64)> std::io::Read for Counted<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.done += length as u64;
        (self.note)(self.done);
        Ok(length)
    }
}
