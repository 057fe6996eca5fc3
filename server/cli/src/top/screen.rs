//! The whole terminal, for a view that is redrawn. Dropping it restores the terminal.

use std::io::{self, IsTerminal as _, Read as _, Write as _};

use kubemq_cli_text::escape;
use kubemq_runtime::Runtime;
use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// Switches to the alternate screen, hides the cursor, and cuts long lines instead of wrapping them.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
/// Undoes [`ENTER`].
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/// What Ctrl-C sends while the terminal does not turn it into a signal.
const CONTROL_C: u8 = 3;

/// The size of the terminal, in characters.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) columns: usize,
    pub(super) rows: usize,
}

/// How a line is shown.
#[derive(Clone, Copy)]
pub(super) enum Style {
    Plain,
    Title,
    Header,
    Warning,
    Error,
}

pub(super) struct Line {
    pub(super) style: Style,
    pub(super) text: String,
}

/// What the user asks for.
pub(super) enum Event {
    Quit,
    Sort,
    Resize,
}

pub(super) struct Screen {
    /// The settings of the keyboard before this changed them.
    saved: Option<Termios>,
    keys: mpsc::Receiver<u8>,
    interrupted: Signal,
    terminated: Signal,
    resized: Signal,
    has_colors: bool,
}

impl Screen {
    pub(super) fn open(runtime: &Runtime) -> io::Result<Self> {
        let (sender, keys) = mpsc::channel(16);
        let screen = Self {
            saved: io::stdin().is_terminal().then(|| termios::tcgetattr(io::stdin())).transpose()?,
            keys,
            interrupted: signal(SignalKind::interrupt())?,
            terminated: signal(SignalKind::terminate())?,
            resized: signal(SignalKind::window_change())?,
            has_colors: std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()),
        };
        if let Some(mut settings) = screen.saved.clone() {
            // Without signals from keys, nothing stops or suspends the program before it has restored the terminal.
            settings.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG);
            settings.special_codes[SpecialCodeIndex::VMIN] = 1;
            termios::tcsetattr(io::stdin(), OptionalActions::Now, &settings)?;
            drop(runtime.tasks.spawn_blocking("keys", move || {
                io::stdin().lock().bytes().map_while(Result::ok).try_for_each(|key| sender.blocking_send(key)).ok();
            }));
        }
        write(ENTER)?;
        Ok(screen)
    }

    /// Replaces the contents of the screen with the lines for its current size.
    pub(super) fn draw(&self, lines: impl FnOnce(Size) -> Vec<Line>) -> io::Result<()> {
        let size = termios::tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
        let (columns, rows) = size.map_or((80, 24), |size| (size.ws_col.into(), size.ws_row.into()));
        let (lines, mut text) = (lines(Size { columns, rows }), String::new());
        for row in 0..rows {
            let (style, line) = lines.get(row).map_or((Style::Plain, ""), |line| (line.style, &line.text));
            let attributes = match style {
                Style::Plain => "0",
                Style::Header => "7",
                Style::Warning if self.has_colors => "33",
                Style::Error if self.has_colors => "1;31",
                Style::Title | Style::Warning | Style::Error => "1",
            };
            let line: String = escape::one_line(line).chars().take(columns).collect();
            text.push_str(&format!("\x1b[{};1H\x1b[{attributes}m{line:columns$}\x1b[0m", row + 1));
        }
        write(&text)
    }

    /// Waits for the next event. Cancel safe.
    pub(super) async fn next_event(&mut self) -> Event {
        loop {
            tokio::select! {
                biased;
                _ = self.interrupted.recv() => return Event::Quit,
                _ = self.terminated.recv() => return Event::Quit,
                _ = self.resized.recv() => return Event::Resize,
                Some(key) = self.keys.recv() => match key {
                    b'q' | CONTROL_C => return Event::Quit,
                    b's' => return Event::Sort,
                    _ => {}
                },
            }
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        write(LEAVE).ok();
        if let Some(saved) = &self.saved {
            termios::tcsetattr(io::stdin(), OptionalActions::Now, saved).ok();
        }
    }
}

fn write(text: &str) -> io::Result<()> {
    let mut terminal = io::stdout().lock();
    terminal.write_all(text.as_bytes())?;
    terminal.flush()
}
