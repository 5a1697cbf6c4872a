//! `weft top`: the nodes, Pods and drops of the whole mesh, every second.

mod reading;
mod screen;

use std::io::{self, IsTerminal};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use weft_client::Client;

use super::Failure;
use reading::{Reading, read};
use screen::Screen;

/// The time between two readings.
const INTERVAL: Duration = Duration::from_secs(1);

/// The maximum time after which a new reading appears.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs `weft top` until the user quits.
pub(super) fn top(client: &Client) -> Result<(), Failure> {
    if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Err(Failure::Failed(
            "weft top needs a terminal: scripts can use `weft status nodes --json`".to_owned(),
        ));
    }
    // An error should appear on the ordinary screen.
    let first = read(client)?;
    let (sender, readings) = mpsc::channel();
    let client = client.clone();
    thread::spawn(move || {
        loop {
            thread::sleep(INTERVAL);
            if sender.send(read(&client)).is_err() {
                return;
            }
        }
    });
    let mut terminal = ratatui::try_init()?;
    let outcome = run(&mut terminal, Screen::new(first), &readings);
    ratatui::restore();
    Ok(outcome?)
}

fn run(
    terminal: &mut DefaultTerminal,
    mut screen: Screen,
    readings: &Receiver<Result<Reading, Failure>>,
) -> io::Result<()> {
    loop {
        terminal.draw(|frame| screen.draw(frame))?;
        if event::poll(PAUSE)?
            && let Event::Key(key) = event::read()?
            && screen.press(key)
        {
            return Ok(());
        }
        readings.try_iter().for_each(|reading| screen.update(reading));
    }
}
