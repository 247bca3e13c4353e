//! The terminal: its modes, its size, drawing, and the keys that are pressed.
//!
//! Invariant: whenever the terminal is changed, `SAVED` has its earlier settings, so any thread can restore them.

use std::io::{self, IsTerminal, Read, Write};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};
use tokio::sync::mpsc;

use crate::screen::{Action, Line, Size, Style};
use crate::text;
use crate::views::View;

/// Switches to the alternate screen, hides the cursor and turns off line wrapping.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[m\x1b[?7h\x1b[?25h\x1b[?1049l";
/// For a terminal that does not report its size.
const DEFAULT_SIZE: Size = Size { columns: 80, rows: 24 };
/// Rows that Page Up and Page Down scroll.
const PAGE_ROWS: isize = 10;
/// Keys that wait for the event loop. Beyond that, they stay in the terminal's buffer.
const KEYS_MAX: usize = 64;

static SAVED: Mutex<Option<Termios>> = Mutex::new(None);

fn saved() -> MutexGuard<'static, Option<Termios>> {
    SAVED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a live view is possible: input and output are a terminal that understands escape sequences.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
}

/// Undoes the changes of the live view, if there are any. Whoever ends the process without unwinding must call this.
pub fn restore_terminal() -> io::Result<()> {
    let mut saved = saved();
    let Some(settings) = saved.take() else { return Ok(()) };
    let reset = tcsetattr(io::stdin(), OptionalActions::Now, &settings);
    write(LEAVE).and(reset.map_err(io::Error::from))
}

/// Takes over the terminal, or does so again after the process was stopped.
pub(crate) fn enter() -> io::Result<()> {
    static HOOK: Once = Once::new();
    // Release builds abort at a panic, and its message must not vanish with the alternate screen.
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if let Err(error) = restore_terminal() {
                cli::err(&format!("cannot restore the terminal: {error}\n"));
            }
            report(panic);
        }));
    });
    let mut saved = saved();
    let current = tcgetattr(io::stdin())?;
    let mut settings = saved.get_or_insert(current).clone();
    settings.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON);
    settings.special_codes[SpecialCodeIndex::VMIN] = 1;
    settings.special_codes[SpecialCodeIndex::VTIME] = 0;
    // Ctrl-\ becomes an ordinary key.
    settings.special_codes[SpecialCodeIndex::VQUIT] = 0;
    tcsetattr(io::stdin(), OptionalActions::Now, &settings)?;
    write(ENTER)
}

fn write(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
}

pub(crate) fn size() -> Size {
    match tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
            Size { columns: size.ws_col.into(), rows: size.ws_row.into() }
        }
        _ => DEFAULT_SIZE,
    }
}

/// Replaces the screen line by line in one write, which does not flicker.
pub(crate) fn draw(lines: &[Line], size: Size) -> io::Result<()> {
    let mut frame = String::new();
    for (row, Line { style, text }) in (1..).zip(lines) {
        let (style, padding) = match style {
            Style::Plain => ("", 0),
            Style::Bold => ("\x1b[1m", 0),
            Style::Inverse => ("\x1b[7m", size.columns.saturating_sub(text::width(text))),
        };
        frame += &format!("\x1b[{row};1H\x1b[K{style}{text}{}\x1b[m", " ".repeat(padding));
    }
    let saved = saved();
    if saved.is_some() { write(&frame) } else { Ok(()) }
}

/// Reads keys on a thread, until the terminal is gone or the receiver is dropped.
pub(crate) fn read_keys() -> io::Result<mpsc::Receiver<Action>> {
    let (sender, receiver) = mpsc::channel(KEYS_MAX);
    let read = move || {
        let mut decoder = Decoder::Ground;
        for byte in io::stdin().lock().bytes().map_while(Result::ok) {
            if decoder.push(byte).is_some_and(|action| sender.blocking_send(action).is_err()) {
                return;
            }
        }
    };
    std::thread::Builder::new().name("keys".into()).spawn(read)?;
    Ok(receiver)
}

/// Turns bytes into actions. Unknown escape sequences are skipped, so that their digits do not switch the view.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Decoder {
    Ground,
    Escape,
    /// Inside a control sequence (ECMA-48), with its numeric parameter so far.
    Sequence(u8),
}

impl Decoder {
    pub(crate) fn push(&mut self, byte: u8) -> Option<Action> {
        let (next, action) = match (*self, byte) {
            (_, 0x1b) => (Decoder::Escape, None),
            (Decoder::Escape, b'[' | b'O') => (Decoder::Sequence(0), None),
            (Decoder::Sequence(number), b'0'..=b'9') => {
                (Decoder::Sequence(number.saturating_mul(10).saturating_add(byte - b'0')), None)
            }
            (Decoder::Sequence(_), b' '..=b'?') => (*self, None),
            (Decoder::Sequence(number), _) => (Decoder::Ground, special_key(number, byte)),
            _ => (Decoder::Ground, key(byte)),
        };
        *self = next;
        action
    }
}

fn key(byte: u8) -> Option<Action> {
    Some(match byte {
        // Ctrl-D and Ctrl-\.
        b'q' | b'Q' | 0x04 | 0x1c => Action::Quit,
        b'1'..=b'5' => Action::Show(View::ALL[usize::from(byte - b'1')]),
        b'\t' => Action::NextView,
        b'<' | b',' => Action::MoveSort(-1),
        b'>' | b'.' => Action::MoveSort(1),
        b'r' => Action::Reverse,
        b'k' => Action::Scroll(-1),
        b'j' => Action::Scroll(1),
        b'p' | b' ' => Action::Pause,
        _ => return None,
    })
}

fn special_key(number: u8, last: u8) -> Option<Action> {
    Some(match (number, last) {
        (_, b'A') => Action::Scroll(-1),
        (_, b'B') => Action::Scroll(1),
        (_, b'C') => Action::MoveSort(1),
        (_, b'D') => Action::MoveSort(-1),
        (5, b'~') => Action::Scroll(-PAGE_ROWS),
        (6, b'~') => Action::Scroll(PAGE_ROWS),
        (_, b'H') | (1, b'~') => Action::Scroll(isize::MIN),
        (_, b'F') | (4, b'~') => Action::Scroll(isize::MAX),
        _ => return None,
    })
}
