//! The screen of `top` in a terminal.
use std::time::Duration;

use diagnosis::sample::Sampler;
use diagnosis::top::{Denied, Top};
use ratatui::Frame;
use ratatui::crossterm::event::{KeyCode, KeyEvent};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize;
use ratatui::text::{Line, Text};
use ratatui::widgets::{Paragraph, Wrap};
use tokio::sync::mpsc;

use super::view::{self, ORDERS, Order};
use crate::failure::Failure;
use crate::screen::{self, Live};

/// Updates the screen until the user quits or is denied.
pub async fn run(
    mut sampler: Sampler,
    interval: Duration,
    order: Order,
    limit: usize,
) -> Result<Result<(), Denied>, Failure> {
    let (sender, samples) = mpsc::channel(1);
    tokio::spawn(async move {
        loop {
            // A sample that watches takes the whole interval.
            let pause = tokio::time::sleep(interval);
            if sender.send(sampler.top(interval).await).await.is_err() {
                return;
            }
            pause.await;
        }
    });
    let mut screen = Screen { top: None, order, limit, is_paused: false, end: None };
    screen::run(&mut screen, samples).await?;
    Ok(screen.end.unwrap_or(Ok(())))
}

struct Screen {
    top: Option<Top>,
    order: Order,
    limit: usize,
    is_paused: bool,
    end: Option<Result<(), Denied>>,
}

impl Live for Screen {
    type Sample = Result<Top, Denied>;

    fn add(&mut self, sample: Self::Sample) {
        match sample {
            Ok(_) if self.is_paused && self.top.is_some() => {}
            Ok(top) => self.top = Some(top),
            Err(denied) => self.end = Some(Err(denied)),
        }
    }

    fn press(&mut self, key: KeyEvent) {
        match key.code {
            _ if screen::is_quit(key) => self.end = Some(Ok(())),
            KeyCode::Char('p' | ' ') => self.is_paused = !self.is_paused,
            KeyCode::Char(letter) => {
                self.order =
                    ORDERS.into_iter().find(|order| order.name.starts_with(letter)).unwrap_or(self.order);
            }
            _ => {}
        }
    }

    fn draw(&self, frame: &mut Frame<'_>) {
        let Some(top) = &self.top else {
            return frame.render_widget("Querying all members ...", frame.area());
        };

        let top = self.order.first_rows(top.clone(), self.limit);
        let head = view::head(&top, self.order);
        let width = usize::from(frame.area().width).max(1);
        // One more line is for wrapping between words.
        let height = head.iter().map(|line| line.len().div_ceil(width)).sum::<usize>() + 1;
        let heights = [
            Constraint::Length(height.try_into().unwrap_or(u16::MAX)),
            Constraint::Fill(1),
            Constraint::Length(1),
        ];
        let [above, body, below] = Layout::vertical(heights).areas(frame.area());
        frame.render_widget(Paragraph::new(Text::from_iter(head)).wrap(Wrap { trim: true }), above);

        let mut tables = view::tables(&top, width);
        // The longest table loses its last row until all tables fit.
        while tables.iter().map(Vec::len).sum::<usize>() > usize::from(body.height) {
            tables.iter_mut().max_by_key(|lines| lines.len()).and_then(Vec::pop);
        }
        let lines = tables.into_iter().flat_map(|lines| lines.into_iter().enumerate());
        let lines = lines.map(|(at, line)| if at == 0 { line.reversed() } else { line.into() });
        frame.render_widget(Text::from_iter(lines), body);

        let paused = if self.is_paused { "PAUSED  " } else { "" };
        let keys = format!("{paused}q quit  p pause  sort: w weight  r requests  b bytes  k keys  e events");
        frame.render_widget(Line::from(keys).dim(), below);
    }

    fn is_done(&self) -> bool {
        self.end.is_some()
    }
}

#[cfg(test)]
mod tests {
    use diagnosis::top::Row;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    fn render(screen: &Screen, width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn paused_screen_can_be_sorted_and_shows_every_table() {
        let rows = Vec::from_iter((0..50).map(|number| {
            let mut row = Row::default();
            row.name.name = format!("\x1b{}/{number}/", "long".repeat(20));
            row.per_second.events = f64::from(number);
            row
        }));
        let top = Some(Top { prefixes: rows.clone(), methods: rows, ..Top::default() });
        let mut screen = Screen { top, order: ORDERS[0], limit: 40, is_paused: false, end: None };
        assert!(!render(&screen, 80, 12).contains("/49/"));
        "pe".chars().for_each(|letter| screen.press(KeyCode::Char(letter).into()));
        screen.add(Ok(Top::default()));
        let text = render(&screen, 80, 12);
        assert!(
            ["\\u001blong…", "/49/", " 49", "METHOD", "PAUSED"].iter().all(|part| text.contains(part)),
            "{text}"
        );
        render(&screen, 1, 1);
        screen.add(Err(Denied(String::new())));
        assert!(screen.is_done());
    }
}
