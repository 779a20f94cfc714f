//! The terminal: what is drawn, and what the keys do.

use std::io;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use ratatui::layout::{Alignment, Constraint, Layout};
use ratatui::style::{Color, Modifier, Style, Stylize};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Cell as TableCell, Row, Table as Drawn, TableState};
use ratatui::{DefaultTerminal, Frame};
use ringway_operator::survey::{Sort, Survey};
use tokio::sync::watch;

use super::reading::Reading;
use super::table::{Cell, Table, View, urgency};

/// How long the keys are waited for before new figures are looked for.
const WAIT: Duration = Duration::from_millis(50);

/// The server's order for each column of the queues.
const SORTS: [Sort; 8] = [
    Sort::Name,
    Sort::Ready,
    Sort::Leased,
    Sort::Later,
    Sort::Oldest,
    Sort::Puts,
    Sort::Acks,
    Sort::Ready,
];

const HELP: &str = "1-5 view  <- -> sort  r reverse  / find  space pause  q quit";

/// What is on the screen.
struct Screen {
    now: Reading,
    before: Option<Reading>,
    /// Why the last reading has failed.
    trouble: Option<String>,
    view: View,
    /// For each view the column to sort by, and whether in ascending order.
    order: [(usize, bool); 5],
    filter: String,
    is_typing: bool,
    is_paused: bool,
    selected: TableState,
}

/// Shows readings until the user quits.
pub fn run(
    first: Reading,
    readings: &Receiver<Result<Reading, String>>,
    wanted: &watch::Sender<Survey>,
) -> io::Result<()> {
    ratatui::run(|terminal| Screen::new(first).show(terminal, readings, wanted))
}

impl Screen {
    fn new(now: Reading) -> Self {
        Self {
            now,
            before: None,
            trouble: None,
            view: View::Queues,
            order: [(1, false), (0, true), (0, true), (3, false), (0, true)],
            filter: String::new(),
            is_typing: false,
            is_paused: false,
            selected: TableState::default(),
        }
    }

    fn show(
        mut self,
        terminal: &mut DefaultTerminal,
        readings: &Receiver<Result<Reading, String>>,
        wanted: &watch::Sender<Survey>,
    ) -> io::Result<()> {
        loop {
            // The server chooses among all queues, of which a reading has only some.
            let search =
                if self.view == View::Queues { self.filter.clone() } else { String::new() };
            wanted.send_modify(|it| (it.sort, it.search) = (SORTS[self.order[0].0], search));
            terminal.draw(|frame| self.draw(frame))?;
            loop {
                let mut is_new = false;
                while let Ok(reading) = readings.try_recv() {
                    is_new |= self.take_in(reading);
                }
                if event::poll(if is_new { Duration::ZERO } else { WAIT })? {
                    if let Event::Key(key) = event::read()?
                        && key.kind != KeyEventKind::Release
                        && !self.press(key)
                    {
                        return Ok(());
                    }
                    is_new = true;
                }
                if is_new {
                    break;
                }
            }
        }
    }

    /// Returns true if the screen changes.
    fn take_in(&mut self, reading: Result<Reading, String>) -> bool {
        match reading {
            Ok(_) if self.is_paused => return false,
            Ok(reading) => {
                self.trouble = None;
                self.before = Some(std::mem::replace(&mut self.now, reading));
            }
            Err(error) => self.trouble = Some(error),
        }
        true
    }

    /// Does what a key stands for. Returns false if the user quits.
    fn press(&mut self, key: KeyEvent) -> bool {
        if key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL) {
            return false;
        }
        if self.is_typing {
            match key.code {
                KeyCode::Enter => self.is_typing = false,
                KeyCode::Esc => (self.is_typing, self.filter) = (false, String::new()),
                KeyCode::Backspace => _ = self.filter.pop(),
                KeyCode::Char(letter) => self.filter.push(letter),
                _ => {}
            }
            return true;
        }
        let at = self.view as usize;
        let columns = self.table().headings.len();
        let (column, is_ascending) = &mut self.order[at];
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return false,
            KeyCode::Char(digit @ '1'..='5') => {
                self.view = View::ALL[digit as usize - '1' as usize]
            }
            KeyCode::Tab => self.view = View::ALL[(at + 1) % View::ALL.len()],
            KeyCode::Left => *column = (*column + columns - 1) % columns,
            KeyCode::Right => *column = (*column + 1) % columns,
            KeyCode::Char('r') => *is_ascending = !*is_ascending,
            KeyCode::Char('/') => self.is_typing = true,
            KeyCode::Char(' ' | 'p') => self.is_paused = !self.is_paused,
            KeyCode::Down | KeyCode::Char('j') => self.selected.select_next(),
            KeyCode::Up | KeyCode::Char('k') => self.selected.select_previous(),
            KeyCode::PageDown => self.selected.scroll_down_by(20),
            KeyCode::PageUp => self.selected.scroll_up_by(20),
            _ => {}
        }
        true
    }

    /// The rows of the view that fit the filter, in their order.
    fn table(&self) -> Table {
        let mut table = Table::of(self.view, &self.now, self.before.as_ref());
        let is_found =
            |cell: &Cell| matches!(cell, Cell::Text(text) if text.contains(&self.filter));
        table.rows.retain(|row| row.iter().any(is_found));
        let (column, is_ascending) = self.order[self.view as usize];
        if self.view == View::Attention {
            return table;
        }
        table.rows.sort_by(|one, other| {
            let order = one[column].compare(&other[column]);
            if is_ascending { order } else { order.reverse() }
        });
        if self.view == View::Queues {
            table.rows.sort_by_key(|row| urgency(&self.now, row));
        }
        table
    }

    fn draw(&mut self, frame: &mut Frame<'_>) {
        let areas = Layout::vertical([
            Constraint::Length(1),
            Constraint::Length(1),
            Constraint::Length(1),
            Constraint::Min(2),
            Constraint::Length(1),
        ]);
        let [verdict, head, tabs, body, foot] = areas.areas(frame.area());
        let color = if self.now.status.entries.is_empty() { Color::Green } else { Color::Red };
        let summary = crate::terminal::line(&self.now.status.summary());
        frame.render_widget(self.trouble.is_none().then(|| Line::raw(summary).fg(color)), verdict);
        frame.render_widget(self.summary(), head);
        let tab = |view: View| {
            let style = if view == self.view { Style::new().reversed() } else { Style::new() };
            Span::styled(format!(" {} {} ", view as usize + 1, view.name()), style)
        };
        let found = match (self.is_typing, &self.filter[..]) {
            (true, filter) => format!("find: {filter}_  "),
            (false, "") => String::new(),
            (false, filter) => format!("only rows with '{filter}'  "),
        };
        frame.render_widget(Line::from_iter(View::ALL.map(tab)), tabs);
        self.draw_table(frame, body);
        frame.render_widget(Span::raw(found) + HELP.dim(), foot);
    }

    /// One line about the whole server.
    fn summary(&self) -> Line<'static> {
        if let Some(trouble) = &self.trouble {
            return Line::raw(crate::terminal::line(trouble)).red();
        }
        let rates = Table::of(View::Shards, &self.now, self.before.as_ref());
        let sum = |column: usize| {
            let cells = rates.rows.iter().map(|row| &row[column]);
            cells.map(|cell| if let Cell::Count(count) = cell { *count } else { 0.0 }).sum()
        };
        let memory = self.now.shards.first().map_or(0, |shard| shard.get("memory_bytes"));
        let pause = if self.is_paused { "  PAUSED" } else { "" };
        let figures = Span::raw(format!(
            "Ringway  {} queues  {} requests/s  {} put/s  memory {}{pause}",
            self.now.listed,
            Cell::Count(sum(3)),
            Cell::Count(sum(4)),
            Cell::Bytes(memory),
        ));
        Line::from(figures).bold()
    }

    fn draw_table(&mut self, frame: &mut Frame<'_>, area: ratatui::layout::Rect) {
        let table = self.table();
        let (sorted, is_ascending) = self.order[self.view as usize];
        let headings = table.headings.iter().enumerate().map(|(column, heading)| {
            let arrow = match (column == sorted, is_ascending) {
                (false, _) => "",
                (true, true) => "^",
                (true, false) => "v",
            };
            aligned(format!("{heading}{arrow}"), column, &table)
        });
        let header = Row::new(headings.collect::<Vec<_>>())
            .style(Style::new().add_modifier(Modifier::UNDERLINED));
        let rows = table.rows.iter().map(|row| {
            let cells = row.iter().enumerate();
            let cells = cells.map(|(column, cell)| aligned(cell.to_string(), column, &table));
            let is_fine =
                row.last().is_some_and(|it| *it == NOTHING || it.to_string() == "limited");
            let needs_attention = self.view == View::Queues && !is_fine;
            let style = if needs_attention { Style::new().fg(Color::Red) } else { Style::new() };
            Row::new(cells.collect::<Vec<_>>()).style(style)
        });
        let widths = (0..table.headings.len()).map(|column| {
            let cells = table.rows.iter().map(|row| row[column].to_string().chars().count());
            let widest = cells.max().unwrap_or(0).max(table.headings[column].len() + 1);
            if column == 0 { Constraint::Min(16) } else { Constraint::Length(widest as u16) }
        });
        let drawn = Drawn::new(rows.collect::<Vec<_>>(), widths.collect::<Vec<_>>());
        let drawn = drawn.header(header).row_highlight_style(Style::new().reversed());
        frame.render_stateful_widget(drawn, area, &mut self.selected);
    }
}

/// The state of a queue that needs no attention.
const NOTHING: Cell = Cell::Text(String::new());

/// A cell of the table: texts begin on the left, numbers end on the right.
fn aligned(text: String, column: usize, table: &Table) -> TableCell<'static> {
    let row = table.rows.first();
    let is_text = row.map_or(column == 0, |row| matches!(row[column], Cell::Text(_)));
    let alignment = if is_text { Alignment::Left } else { Alignment::Right };
    TableCell::new(Text::raw(text).alignment(alignment))
}
