//! The content of the terminal, and the keys.

use ratatui::Frame;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::Paragraph;

use super::super::Failure;
use super::super::render::table::rate;
use super::reading::{Reading, View, has_problem};

const KEYS: &str = "Tab next table   / filter   Up, Down scroll   q quit";

/// The state of the screen.
pub(super) struct Screen {
    latest: Reading,
    before: Reading,
    view: View,
    /// Only rows with this text are shown.
    filter: String,
    /// Whether keys are added to the filter.
    is_typing: bool,
    /// The number of rows above the visible ones.
    scrolled: usize,
    /// The reason why the last reading failed.
    error: Option<String>,
}

impl Screen {
    pub(super) fn new(first: Reading) -> Self {
        Self {
            before: first.clone(),
            latest: first,
            view: View::Nodes,
            filter: String::new(),
            is_typing: false,
            scrolled: 0,
            error: None,
        }
    }

    /// Handles a new reading. After an error, the last data stay visible.
    pub(super) fn update(&mut self, reading: Result<Reading, Failure>) {
        match reading {
            Ok(reading) => {
                self.before = std::mem::replace(&mut self.latest, reading);
                self.error = None;
            }
            Err(error) => self.error = Some(error.to_string()),
        }
    }

    /// Handles a key. Returns whether the user quits.
    pub(super) fn press(&mut self, key: KeyEvent) -> bool {
        if key.kind == KeyEventKind::Release {
            return false;
        }
        let is_interrupt =
            key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            _ if is_interrupt => return true,
            KeyCode::Esc => {
                self.filter.clear();
                self.is_typing = false;
            }
            KeyCode::Enter => self.is_typing = false,
            KeyCode::Backspace if self.is_typing => drop(self.filter.pop()),
            KeyCode::Char(letter) if self.is_typing => self.filter.push(letter),
            KeyCode::Char('q') => return true,
            KeyCode::Char('/') => self.is_typing = true,
            KeyCode::Tab | KeyCode::Right => self.turn(1),
            KeyCode::BackTab | KeyCode::Left => self.turn(View::ALL.len() - 1),
            KeyCode::Up => self.scrolled = self.scrolled.saturating_sub(1),
            KeyCode::Down => self.scrolled += 1,
            KeyCode::PageUp => self.scrolled = self.scrolled.saturating_sub(10),
            KeyCode::PageDown => self.scrolled += 10,
            _ => {}
        }
        false
    }

    fn turn(&mut self, steps: usize) {
        let place = View::ALL.iter().position(|view| *view == self.view).unwrap_or(0);
        self.view = View::ALL[(place + steps) % View::ALL.len()];
        self.scrolled = 0;
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>) {
        let rows = [Constraint::Length(2), Constraint::Fill(1), Constraint::Length(1)];
        let [top, middle, bottom] = Layout::vertical(rows).areas(frame.area());
        frame.render_widget(Paragraph::new(vec![self.head(), Line::default()]), top);
        frame.render_widget(Paragraph::new(self.rows(middle.height.into())), middle);
        let last = match &self.error {
            Some(error) => Line::styled(error.clone(), Color::Red),
            None if self.is_typing || !self.filter.is_empty() => {
                let cursor = if self.is_typing { "_" } else { "   Esc shows all rows" };
                Line::raw(format!("/{}{cursor}", self.filter))
            }
            None => Line::styled(KEYS, Style::new().add_modifier(Modifier::DIM)),
        };
        frame.render_widget(Paragraph::new(last), bottom);
    }

    /// Returns the names of the tables, and this node's traffic.
    fn head(&self) -> Line<'static> {
        let mut head = Vec::new();
        for view in View::ALL {
            let selected = if view == self.view { Modifier::REVERSED } else { Modifier::empty() };
            let title = format!(" {} ", view.title());
            head.push(Span::styled(title, Style::new().add_modifier(selected)));
            head.push(Span::raw(" "));
        }
        let [sent, received] = self.latest.own_rates(&self.before).map(rate);
        head.push(Span::raw(format!("  this node sends {sent}, receives {received}")));
        Line::from(head)
    }

    /// Returns the heading and the visible rows of the table.
    fn rows(&mut self, height: usize) -> Vec<Line<'static>> {
        let table = self.latest.table(self.view, &self.before);
        let mut lines = table.lines();
        let heading = lines.next().unwrap_or_default().to_owned();
        let filter = self.filter.to_lowercase();
        let matching: Vec<_> =
            lines.enumerate().filter(|(_, line)| line.to_lowercase().contains(&filter)).collect();
        let room = height.saturating_sub(1);
        self.scrolled = self.scrolled.min(matching.len().saturating_sub(room));
        // Nodes with problems are the first rows of their table.
        let problems = self.latest.nodes.iter().filter(|node| has_problem(node)).count();
        let is_red = |index| self.view == View::Nodes && index < problems;
        let colour = |index| if is_red(index) { Color::Red.into() } else { Style::new() };
        let heading = Line::styled(heading, Style::new().add_modifier(Modifier::BOLD));
        let rows = matching.into_iter().skip(self.scrolled).take(room);
        let rows = rows.map(|(index, line)| Line::styled(line.to_owned(), colour(index)));
        std::iter::once(heading).chain(rows).collect()
    }
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use weft_api::nodes::{NodeHealth, NodeState, NodeStatus};
    use weft_api::traffic::{PeerTraffic, PodTraffic, Traffic};

    use weft_api::states::PathKind;

    use super::*;

    fn reading(time_ms: u64, bytes: u64) -> Reading {
        let node = |name: &str, state| NodeStatus {
            transport: Default::default(),
            peer: Some(name.repeat(64)),
            nickname: format!("n{name}"),
            state,
            since_s: None,
            address: None,
            path: (state == NodeState::Reachable).then_some(PathKind::Direct),
            via: None,
            rtt_us: None,
            loss_percent: None,
            active: 1,
            version: String::new(),
            detail: None,
            health: (state >= NodeState::Own)
                .then(|| NodeHealth { ready: true, problems: Vec::new() }),
        };
        let nodes = vec![
            node("1", NodeState::Own),
            node("2", NodeState::Reachable),
            node("3", NodeState::Unreachable),
        ];
        let peers = vec![PeerTraffic { peer: "2".repeat(64), sent: bytes, received: 0 }];
        let pod = |address: &str, sent| PodTraffic {
            pod: "default/web".to_owned(),
            address: address.to_owned(),
            sent,
            received: 0,
        };
        let pods = vec![pod("10.32.0.1", 0), pod("10.32.0.2", bytes)];
        let traffic = Traffic { time_ms, peers, pods, drops: Vec::new() };
        Reading { nodes, traffic: [("1".repeat(64), traffic)].into() }
    }

    /// Returns the text on a screen of this size.
    fn text(screen: &mut Screen, (width, height): (u16, u16)) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        let cells = terminal.backend().buffer().content();
        let line = |row: &[ratatui::buffer::Cell]| row.iter().map(|cell| cell.symbol()).collect();
        let lines: Vec<String> = cells.chunks(width.into()).map(line).collect();
        lines.iter().map(|line| format!("{}\n", line.trim_end())).collect()
    }

    fn press(screen: &mut Screen, keys: &[KeyCode]) {
        assert!(keys.iter().all(|key| !screen.press((*key).into())));
    }

    #[test]
    fn rates_and_problems_are_shown_first() {
        let mut screen = Screen::new(reading(1000, 0));
        screen.update(Ok(reading(2000, 125_000)));
        let nodes = " Nodes   Pods   Drops    this node sends 1.00 Mbit/s, receives 0

NODE  STATE        PATH           SENT  RECEIVED
n3    unreachable
n2    ok           direct  1.00 Mbit/s         0
n1    this node
";
        let shown = text(&mut screen, (80, 10));
        assert!(shown.starts_with(nodes), "{shown}");
        press(&mut screen, &[KeyCode::Tab]);
        let shown = text(&mut screen, (80, 10));
        assert!(shown.contains("\nPOD          NODE  ADDRESS"), "{shown}");
        assert!(shown.find("10.32.0.2") < shown.find("10.32.0.1"), "{shown}");
    }

    #[test]
    fn node_that_is_not_ready_is_among_the_problems() {
        let mut reading = reading(1000, 0);
        reading.nodes[1].health =
            Some(NodeHealth { ready: false, problems: vec!["pods-blocked".to_owned()] });
        let shown = text(&mut Screen::new(reading), (80, 10));
        let first = shown.lines().nth(3).unwrap();
        assert!(first.starts_with("n2    NOT READY") && first.ends_with("pods-blocked"), "{shown}");
    }

    #[test]
    fn filter_selects_rows_until_escape() {
        let mut screen = Screen::new(reading(1000, 0));
        press(&mut screen, &[KeyCode::Char('/'), KeyCode::Char('N'), KeyCode::Char('2')]);
        press(&mut screen, &[KeyCode::Enter]);
        let shown = text(&mut screen, (60, 8));
        assert!(shown.contains("\nn2 ") && !shown.contains("\nn1 "), "{shown}");
        press(&mut screen, &[KeyCode::Esc]);
        assert!(text(&mut screen, (60, 8)).contains("\nn1 "));
        assert!(screen.press(KeyCode::Char('q').into()));
    }

    #[test]
    fn error_is_shown_with_the_last_data() {
        let mut screen = Screen::new(reading(1000, 0));
        screen.update(Err(Failure::Failed("the daemon is gone".to_owned())));
        let shown = text(&mut screen, (60, 8));
        assert!(shown.contains("\nn2 ") && shown.ends_with("the daemon is gone\n"), "{shown}");
    }

    #[test]
    fn scrolling_ends_at_the_last_row() {
        let mut screen = Screen::new(reading(1000, 0));
        press(&mut screen, &[KeyCode::PageDown]);
        let shown = text(&mut screen, (60, 5));
        assert!(shown.contains("\nn2 ") && !shown.contains("\nn3 "), "{shown}");
        press(&mut screen, &[KeyCode::Up]);
        assert!(text(&mut screen, (60, 5)).contains("\nn1 "));
    }
}
