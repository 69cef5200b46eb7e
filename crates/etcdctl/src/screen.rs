//! Runs a live view in a terminal, for `debug` and `top`.
use std::io::BufWriter;

use cli::output::StdoutData;
use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use ratatui::crossterm::execute;
use ratatui::crossterm::terminal::{LeaveAlternateScreen, disable_raw_mode};
use ratatui::{Frame, Terminal};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::failure::Failure;

pub trait Live {
    type Sample;

    fn add(&mut self, sample: Self::Sample);
    fn press(&mut self, key: KeyEvent);
    fn draw(&self, frame: &mut Frame<'_>);
    fn is_done(&self) -> bool;
}

pub fn is_quit(key: KeyEvent) -> bool {
    let is_ctrl_c = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    is_ctrl_c || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc)
}

/// Updates the screen until the user quits.
pub async fn run<L: Live>(screen: &mut L, samples: mpsc::Receiver<L::Sample>) -> Result<(), Failure> {
    let result = match ratatui::try_init() {
        // The terminal that ratatui returns is not used. It writes to std's stdout, which fails if that is non-blocking.
        Ok(_) => update(screen, samples).await,
        Err(error) => Err(error.into()),
    };
    let restored = disable_raw_mode().and(execute!(StdoutData, LeaveAlternateScreen));
    result.and(restored.map_err(Failure::from))
}

async fn update<L: Live>(screen: &mut L, mut samples: mpsc::Receiver<L::Sample>) -> Result<(), Failure> {
    let mut terminal = Terminal::new(CrosstermBackend::new(BufWriter::new(StdoutData)))?;
    let mut terminated = signal(SignalKind::terminate())?;
    let mut hung_up = signal(SignalKind::hangup())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    cli::signals::take_over();

    let mut events = events();
    while !screen.is_done() {
        terminal.draw(|frame| screen.draw(frame))?;
        tokio::select! {
            event = events.recv() => match event {
                Some(Event::Key(key)) if key.kind == KeyEventKind::Press => screen.press(key),
                // The size may have changed.
                Some(_) => {}
                None => break,
            },
            Some(sample) = samples.recv() => screen.add(sample),
            _ = terminated.recv() => break,
            _ = hung_up.recv() => break,
            _ = interrupted.recv() => break,
        }
    }
    Ok(())
}

/// Reads events on a thread of its own, because reading blocks. The thread ends with the process.
fn events() -> mpsc::Receiver<Event> {
    let (sender, receiver) = mpsc::channel(16);
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            if sender.blocking_send(event).is_err() {
                return;
            }
        }
    });
    receiver
}
