//! The screen of `debug` in a terminal.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use diagnosis::sample::{Sample, Sampler};
use ratatui::Frame;
use ratatui::crossterm::event::{KeyCode, KeyEvent};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Block, Paragraph, Row, Table, TableState};
use tokio::sync::mpsc;

use super::view::{CHANGE_HEADINGS, MEMBER_HEADINGS, METHOD_HEADINGS, SLOW_HEADINGS, View};
use crate::failure::Failure;
use crate::screen::{self, Live};

/// The lines that the borders and the heading add to the rows of a table.
const TABLE_FRAME_LINES: u16 = 3;
const TIME_COLUMNS: u16 = 24;

/// Updates the screen until the user quits.
pub async fn run(sampler: Sampler, interval: Duration) -> Result<(), Failure> {
    let mut screen = Screen { watches_changes: sampler.watches_changes.clone(), ..Screen::default() };
    screen::run(&mut screen, samples(sampler, interval)).await
}

/// Samples in the background, so that key presses are handled while a member does not respond.
fn samples(mut sampler: Sampler, interval: Duration) -> mpsc::Receiver<Sample> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        while sender.send(sampler.sample().await).await.is_ok() {
            tokio::time::sleep(interval).await;
        }
    });
    receiver
}

#[derive(Default)]
struct Screen {
    /// The last sample, for the rates in the next view.
    last: Option<Sample>,
    view: Option<View>,
    selected: usize,
    /// Whether the next samples contain the changed keys.
    watches_changes: Arc<AtomicBool>,
    is_paused: bool,
    is_done: bool,
}

impl Live for Screen {
    type Sample = Sample;

    fn add(&mut self, sample: Sample) {
        if !self.is_paused {
            self.view = Some(View::new(self.last.as_ref(), &sample));
        }
        self.last = Some(sample);
    }

    fn press(&mut self, key: KeyEvent) {
        let last = self.view.as_ref().map_or(0, |view| view.members.len().saturating_sub(1));
        match key.code {
            _ if screen::is_quit(key) => self.is_done = true,
            KeyCode::Char('c') => {
                self.watches_changes.fetch_xor(true, Relaxed);
            }
            KeyCode::Char('p' | ' ') => self.is_paused = !self.is_paused,
            KeyCode::Up | KeyCode::Left => self.selected = self.selected.saturating_sub(1),
            KeyCode::Down | KeyCode::Right => self.selected = (self.selected + 1).min(last),
            _ => {}
        }
    }

    fn draw(&self, frame: &mut Frame<'_>) {
        let Some(view) = &self.view else {
            frame.render_widget("Querying all members ...", frame.area());
            return;
        };

        let members = u16::try_from(view.members.len()).unwrap_or(u16::MAX).saturating_add(TABLE_FRAME_LINES);
        let slow_requests = view.members.get(self.selected).map_or(&[][..], |member| &member.slow_requests);
        let slow = match slow_requests.len() {
            0 => 0,
            count => u16::try_from(count).unwrap_or(u16::MAX).saturating_add(TABLE_FRAME_LINES),
        };
        let areas = [
            Constraint::Length(1),
            Constraint::Max(members),
            Constraint::Min(TABLE_FRAME_LINES),
            Constraint::Max(slow),
            Constraint::Length(1),
        ];
        let [head, members, methods, slow, keys] = Layout::vertical(areas).areas(frame.area());

        let state = Line::from(view.state.as_str());
        let state = if view.has_alarm { state.red().bold() } else { state };
        let [left, right] =
            Layout::horizontal([Constraint::Min(0), Constraint::Length(TIME_COLUMNS)]).areas(head);
        frame.render_widget(state, left);
        frame.render_widget(Line::from(view.time.as_str()).right_aligned(), right);
        self.draw_members(view, frame, members);

        let methods = match &view.changes {
            None => methods,
            Some(changes) => {
                let [left, right] =
                    Layout::horizontal([Constraint::Fill(1), Constraint::Fill(1)]).areas(methods);
                let block = Block::bordered().title("Changed keys");
                frame.render_widget(table(&CHANGE_HEADINGS, changes).block(block), right);
                left
            }
        };
        self.draw_methods(view, frame, methods);

        if !slow_requests.is_empty() {
            let block = Block::bordered().title("Last slow requests");
            frame.render_widget(table(&SLOW_HEADINGS, slow_requests).block(block), slow);
        }

        let paused = if self.is_paused { "PAUSED  " } else { "" };
        frame.render_widget(
            Line::from(format!("{paused}q quit  arrows choose a member  c changed keys  p pause")).dim(),
            keys,
        );
    }

    fn is_done(&self) -> bool {
        self.is_done
    }
}

impl Screen {
    fn draw_members(&self, view: &View, frame: &mut Frame<'_>, area: Rect) {
        let rows: Vec<Vec<String>> = view.members.iter().map(|member| member.cells.clone()).collect();
        let table = table(&MEMBER_HEADINGS, &rows).row_highlight_style(Style::new().reversed());
        let mut state = TableState::new().with_selected(Some(self.selected));
        frame.render_stateful_widget(table.block(Block::bordered().title("Members")), area, &mut state);
    }

    fn draw_methods(&self, view: &View, frame: &mut Frame<'_>, area: Rect) {
        let Some(member) = view.members.get(self.selected) else { return };
        let block = Block::bordered().title(format!("Requests to {} ({})", member.name, member.endpoint));
        match &member.error {
            Some(error) => frame.render_widget(Paragraph::new(error.as_str()).block(block), area),
            None => frame.render_widget(table(&METHOD_HEADINGS, &member.methods).block(block), area),
        }
    }
}

/// Returns a table whose columns are as wide as their widest cell.
fn table(headings: &[&'static str], rows: &[Vec<String>]) -> Table<'static> {
    let width = |(column, heading): (usize, &&str)| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        u16::try_from(cells.fold(heading.len(), usize::max)).unwrap_or(u16::MAX)
    };
    let widths: Vec<Constraint> = headings.iter().enumerate().map(width).map(Constraint::Length).collect();
    let header = Row::new(headings.to_vec()).bold();
    Table::new(rows.iter().cloned().map(Row::new), widths).header(header).column_spacing(1)
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use ratatui::crossterm::event::KeyModifiers;

    use super::super::view::tests::samples;
    use super::*;

    fn render_to_string(screen: &Screen) -> String {
        let mut terminal = Terminal::new(TestBackend::new(80, 17)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        terminal.backend().to_string()
    }

    fn press(screen: &mut Screen, code: KeyCode) {
        screen.press(KeyEvent::new(code, KeyModifiers::NONE));
    }

    #[test]
    fn screen_shows_members_and_the_requests_of_the_selected_one() {
        let (before, now) = samples();
        let mut screen = Screen::default();
        assert!(render_to_string(&screen).contains("Querying all members"));
        screen.add(before);
        screen.add(now);
        let boxed = |title: &str, width: usize, lines: &[&str]| {
            let inner = lines.iter().map(|line| format!("│{line:<width$}│"));
            let lines = [format!("┌{title:─<width$}┐")].into_iter().chain(inner);
            lines.chain([format!("└{}┘", "─".repeat(width))]).collect::<Vec<_>>()
        };
        let members = [
            "MEMBER ROLE     TERM APPLIED COMMIT LAG DB SIZE IN USE QUOTA WATCH REQ/S SLOW",
            "m1     leader   4    117     120    3   50 MB   50 %   2 %   7 +2  300   4 +1",
            "m2     no reply",
        ];
        let methods = [
            "METHOD REQ/S MEDIAN 99 %   SLOW",
            "Txn    200   -      -      -",
            "Put    100   1.0 ms 2.0 ms 1",
        ];
        let methods = boxed("Requests to m1 (10.0.0.1:2379)", 38, &methods);
        let changes = boxed("Changed keys", 38, &["CHANGES BELOW", "75 %    /a/", "25 %    /b/"]);
        let lower = methods.iter().zip(&changes).map(|(left, right)| format!("{left}{right}"));
        let slow = [
            "SLOW REQUEST TOOK   CLIENT     TIME",
            "Put          1.5 s  10.0.0.9:5 11:23:54",
            "Txn          300 ms 10.0.0.9:5 11:23:54",
        ];
        let slow = boxed("Last slow requests", 78, &slow);
        let state = format!("{:<57}1970-01-01 00:00:00 UTC", "leader m1, ALARM CORRUPT of m2");
        let keys = format!("{:<80}", "q quit  arrows choose a member  c changed keys  p pause");
        let expected = [vec![state], boxed("Members", 78, &members), lower.collect(), slow, vec![keys]];
        let rendered = render_to_string(&screen);
        let rendered: Vec<&str> = rendered.lines().map(|line| line.trim_matches('"')).collect();
        assert_eq!(rendered, expected.concat());
        press(&mut screen, KeyCode::Down);
        press(&mut screen, KeyCode::Down);
        let text = render_to_string(&screen);
        assert!(
            text.contains("Requests to m2 (10.0.0.2:2379)") && text.contains("connection refused"),
            "{text}"
        );
        press(&mut screen, KeyCode::Up);
        assert!(render_to_string(&screen).contains("Requests to m1"));
        press(&mut screen, KeyCode::Char('c'));
        assert!(screen.watches_changes.load(Relaxed));
    }

    #[test]
    fn paused_screen_does_not_change_until_it_continues() {
        let (before, now) = samples();
        let mut screen = Screen::default();
        screen.add(before);
        press(&mut screen, KeyCode::Char('p'));
        let paused = render_to_string(&screen);
        assert!(paused.contains("PAUSED"), "{paused}");
        screen.add(now);
        assert_eq!(render_to_string(&screen), paused);
        press(&mut screen, KeyCode::Char('p'));
        let (_, now) = samples();
        screen.add(now);
        assert!(!render_to_string(&screen).contains("PAUSED"));
        press(&mut screen, KeyCode::Char('q'));
        assert!(screen.is_done);
    }
}
