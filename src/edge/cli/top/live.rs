//! The live terminal view. Each member is polled by its own thread, so one that hangs does not freeze the view.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use termion::event::Key;
use termion::input::TermRead as _;
use termion::raw::IntoRawMode as _;
use termion::screen::IntoAlternateScreen as _;
use termion::{clear, color, cursor, style};

use super::client::{StatsFailure, UsageClient};
use super::members::{MemberPoller, MemberSample, TargetMember};
use super::summary::{DisplayOptions, MEASURES, TopSummary};
use super::{screen, text};
use etchd_platform::os::clock::Clock;
use etchd_platform::os::signals::{self, StopSignals};
use etchd_state::usage::ReportWindow;
use etchd_state::usage::messages::{SizeRequest, SizeResponse};
use etchd_tool::remote::RemoteServers;

/// The interval between polls of a member.
const REFRESH: Duration = Duration::from_secs(1);
/// Finding the largest prefixes scans all records of one member, so the next scan waits this multiple of its
/// duration.
const SIZES_PAUSE_FACTOR: u32 = 100;
const SIZES_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The interval between checks of the terminal size.
const RESIZE_CHECK: Duration = Duration::from_millis(100);

enum ScreenEvent {
    Response(usize, Box<MemberSample>),
    Sizes(SizeResponse),
    Key(Key),
}

/// Shows the view until the user quits, and returns the exit code.
pub(super) fn run(servers: RemoteServers, targets: Vec<TargetMember>, choice: DisplayOptions) -> i32 {
    let (servers, (sender, events)) = (Arc::new(servers), channel());
    let begin = |(member, target): (usize, TargetMember)| {
        let (servers, sender, (request, requested)) = (Arc::clone(&servers), sender.clone(), channel());
        thread::spawn(move || {
            poll_member(MemberPoller::new(&servers, &target), member, choice.window, &requested, &sender)
        });
        request
    };
    let windows: Vec<Sender<ReportWindow>> = targets.iter().cloned().enumerate().map(begin).collect();
    let waiting =
        |target: &TargetMember| target.placeholder(StatsFailure::Other("no response yet".to_owned()));
    let responses = targets.iter().map(waiting).collect();
    let (for_sizes, sizes) = (Arc::clone(&servers), sender.clone());
    thread::spawn(move || poll_sizes(&for_sizes, &targets, &sizes));
    let for_signal = sender.clone();
    thread::spawn(move || {
        let keys = io::stdin().keys().map_while(Result::ok).chain([Key::Char('q')]);
        keys.map(ScreenEvent::Key).try_for_each(|key| sender.send(key).ok())
    });
    // Treat a signal as the quit key, so that the terminal is restored.
    let shown = StopSignals::install().and_then(|mut signals| {
        signals.on_signal(move || _ = for_signal.send(ScreenEvent::Key(Key::Char('q'))))?;
        run_event_loop(responses, choice, &windows, &events)
    });
    match shown {
        Ok(()) => signals::received().map_or(0, signals::exit_by_signal),
        Err(error) => {
            eprintln!("etchd top: the terminal can't be used: {error}; use --once to run without a terminal");
            1
        }
    }
}

/// Polls one member every `REFRESH`, and at once when a new time window arrives on `requested`. Each sample goes to
/// `events`, tagged with the index `member`.
fn poll_member(
    mut probe: MemberPoller<'_>,
    member: usize,
    mut window: ReportWindow,
    requested: &Receiver<ReportWindow>,
    events: &Sender<ScreenEvent>,
) {
    while events.send(ScreenEvent::Response(member, Box::new(probe.sample(window)))).is_ok() {
        match requested.recv_timeout(REFRESH) {
            Ok(other) => window = other,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Keeps fetching the largest prefixes from the first endpoint that responds, until the view ends.
fn poll_sizes(servers: &RemoteServers, targets: &[TargetMember], events: &Sender<ScreenEvent>) {
    loop {
        let began = Clock.now();
        let request =
            |endpoint: &String| UsageClient::new(servers, endpoint).size(&SizeRequest::for_largest()).ok();
        let mut endpoints = targets.iter().flat_map(|target| &target.endpoints);
        if endpoints.find_map(request).is_some_and(|sizes| events.send(ScreenEvent::Sizes(sizes)).is_err()) {
            return;
        }
        thread::sleep(REFRESH.max(SIZES_PAUSE_FACTOR * Clock.now().since(began)).min(SIZES_PAUSE_MAX));
    }
}

/// Redraws the screen after each event or resize, and handles keys until the user quits. `windows` passes a new
/// time window to each member's thread.
fn run_event_loop(
    mut responses: Vec<MemberSample>,
    mut choice: DisplayOptions,
    windows: &[Sender<ReportWindow>],
    events: &Receiver<ScreenEvent>,
) -> io::Result<()> {
    let mut terminal = cursor::HideCursor::from(io::stdout().into_raw_mode()?.into_alternate_screen()?);
    let mut sizes = None;
    loop {
        let size = terminal_size();
        draw(&mut terminal, &TopSummary::new(&responses, sizes.as_ref(), choice), size)?;
        let mut next = events.recv_timeout(RESIZE_CHECK);
        while matches!(next, Err(RecvTimeoutError::Timeout)) && terminal_size() == size {
            next = events.recv_timeout(RESIZE_CHECK);
        }
        match next {
            Ok(ScreenEvent::Response(member, response)) => responses[member] = *response,
            Ok(ScreenEvent::Sizes(found)) => sizes = Some(found),
            Ok(ScreenEvent::Key(Key::Char('q') | Key::Ctrl('c' | 'd')))
            | Err(RecvTimeoutError::Disconnected) => {
                return Ok(());
            }
            Ok(ScreenEvent::Key(Key::Char('t'))) => {
                choice.window = ReportWindow::ALL[(choice.window as usize + 1) % ReportWindow::ALL.len()].0;
                windows.iter().for_each(|member| {
                    member.send(choice.window).expect("its thread runs until the view ends")
                });
            }
            Ok(ScreenEvent::Key(Key::Char(letter))) => {
                let chosen = MEASURES.iter().find(|(_, name)| name.starts_with(letter));
                choice.measure = chosen.map_or(choice.measure, |(measure, _)| *measure);
            }
            Ok(ScreenEvent::Key(_)) | Err(RecvTimeoutError::Timeout) => {}
        }
    }
}

/// The terminal's columns and lines. A serial line reports no size, and gets 80 by 24.
pub(super) fn terminal_size() -> (u16, u16) {
    termion::terminal_size().ok().filter(|(width, height)| *width > 0 && *height > 0).unwrap_or((80, 24))
}

/// Redraws the whole screen with the summary, and with the keyboard shortcuts on the last line.
fn draw(terminal: &mut impl Write, summary: &TopSummary<'_>, (width, height): (u16, u16)) -> io::Result<()> {
    let (width, mut frame) = (usize::from(width), Vec::new());
    let mut lines = screen::table(summary, (width, usize::from(height) - 1));
    lines.resize(usize::from(height) - 1, String::new());
    lines.push(screen::KEYS[..screen::KEYS.len().min(width - 1)].to_owned());
    for (line, row) in lines.iter().zip(1..) {
        write!(frame, "{}{}", cursor::Goto(1, row), clear::CurrentLine)?;
        if screen::is_heading(line) {
            write!(frame, "{}{}{}", style::Invert, text::pad(line, width), style::Reset)?;
        } else if screen::is_warning(line) {
            write!(frame, "{}{}{line}{}", style::Bold, color::Fg(color::Red), style::Reset)?;
        } else {
            frame.extend(line.as_bytes());
        }
    }
    terminal.write_all(&frame)?;
    terminal.flush()
}
