//! `ringway top` in a real terminal, and for scripts.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringway_client::{Paused, QueueOptions, Retry, TakeOptions};
use serde_json::Value;
use tempfile::TempDir;

use crate::command::{Finished, Server, run, without_settings};
use crate::flow::start_stuck;
use crate::waiting::{succeeds, within};

const PATIENCE: Duration = Duration::from_secs(30);

/// A terminal of tmux with one program, which ends when this is dropped.
struct Terminal(TempDir);

impl Terminal {
    fn open((columns, rows): (u16, u16), command: &str) -> Self {
        let terminal = Self(tempfile::tempdir().expect("a temporary folder"));
        let (columns, rows) = (columns.to_string(), rows.to_string());
        terminal.tmux(&["new-session", "-d", "-x", &columns, "-y", &rows, command]).well();
        terminal
    }

    fn tmux(&self, arguments: &[&str]) -> Finished {
        let mut command = without_settings(Command::new("tmux"));
        command.arg("-f").arg("/dev/null").arg("-S").arg(self.0.path().join("socket"));
        command.env_remove("TMUX").stdin(Stdio::null());
        Finished::new(command.args(arguments).output().expect("tmux is there"))
    }

    /// Presses keys, and waits until the screen has this text.
    fn shows(&self, keys: &[&str], text: &str) -> String {
        if !keys.is_empty() {
            self.tmux(&[&["send-keys"], keys].concat()).well();
        }
        succeeds(&format!("the screen shows {text:?}"), PATIENCE, || {
            let screen = self.tmux(&["capture-pane", "-p"]).well();
            if screen.contains(text) { Ok(screen) } else { Err(screen) }
        })
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The program may have ended, and tmux with it.
        self.tmux(&["kill-server"]);
    }
}

#[ignore = "needs tmux"]
#[test]
fn a_terminal_shows_queues_shards_and_workers() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    for (name, messages) in [("orders", 3), ("mails", 5), ("bills", 1)] {
        let queue = client.declare(name, None).expect("made");
        client.put(queue, &vec!["one"; messages]).expect("put");
    }
    let program = format!("{} top --address {}", env!("CARGO_BIN_EXE_ringway"), server.address);
    for size in [(80, 24), (160, 50)] {
        let terminal = Terminal::open(size, &program);
        let screen = terminal.shows(&[], "3 queues");
        let at = |name: &str| screen.find(name).unwrap_or_else(|| panic!("no {name} in\n{screen}"));
        assert!(at("mails") < at("orders") && at("orders") < at("bills"), "{screen}");
        assert!(screen.lines().all(|line| line.chars().count() <= usize::from(size.0)));
        let screen = terminal.shows(&["/", "ma", "Enter"], "only rows with 'ma'");
        assert!(screen.contains("mails") && !screen.contains("orders"), "{screen}");
        terminal.shows(&["/", "Escape"], "orders");
        terminal.shows(&["2"], "requests/s");
        terminal.shows(&["3"], "restarts");
        terminal.shows(&["Space"], "PAUSED");
        terminal.tmux(&["send-keys", "q"]).well();
        within("the program ends", PATIENCE, || terminal.tmux(&["list-sessions"]).code != Some(0));
    }
}

#[ignore = "needs tmux"]
#[test]
fn stuck_workflows_have_a_reason() {
    let server = Server::start(&["--shards", "2"]);
    start_stuck(&server.client(), "4711");
    let program = format!("{} top --address {}", env!("CARGO_BIN_EXE_ringway"), server.address);
    let terminal = Terminal::open((100, 24), &program);
    let screen = terminal.shows(&["4"], "4711");
    assert!(screen.contains("Stuck workflows") && screen.contains("order"), "{screen}");
}

#[test]
fn scripts_get_one_document() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let queue = client.declare("orders", None).expect("made");
    client.put(queue, &["one", "two"]).expect("put");
    client.take(queue, &TakeOptions { messages_max: 1, ..Default::default() }).expect("taken");
    let top = |arguments: &[&str]| {
        run(&[&["top", "--address", &server.address, "--every", "200ms"], arguments].concat())
    };
    let document: Value = serde_json::from_str(&top(&["--once", "--json"]).well()).expect("JSON");
    let queue = &document["queues"][0];
    assert_eq!(
        (&queue["queue"], &queue["ready"], &queue["leased"]),
        (&"orders".into(), &1.into(), &1.into())
    );
    assert_eq!(document["shards"].as_array().map(Vec::len), Some(2));
    assert!(queue["puts_per_second"].is_number(), "{queue}");
    let text = top(&["--once", "--prefix", "nothing"]).well();
    assert!(text.contains("requests/s") && !text.contains("orders"), "{text}");
    let line = top(&[]).one_line(2);
    assert!(line.contains("--once"), "{line}");
}

#[test]
fn what_needs_attention_has_a_reason() {
    let server = Server::start(&["--shards", "1"]);
    let client = server.client();
    let declare = |name: &str, options| client.declare(name, Some(options)).expect("made");
    let plain = QueueOptions::default();
    let full = declare("small", QueueOptions { messages_max: 1, ..plain });
    let failing = declare("broken", QueueOptions { deliveries_max: 1, ..plain });
    let slow = declare("late", QueueOptions { lease_ms: 20, deliveries_max: 0, ..plain });
    let paused = declare("held", plain);
    client.pause(paused, Paused::Takes).expect("paused");
    client.put(slow, &["one"]).expect("put");
    let is_over = AtomicBool::new(false);
    let text = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                // The second message finds no room.
                let _ = client.put(full, &["one"]);
                client.put(failing, &["one"]).expect("put");
                let taken = client.take(failing, &TakeOptions::default()).expect("taken");
                client.nack_with(&taken, &[taken.all()], Retry::Never).expect("given back");
                client.take(slow, &TakeOptions::default()).expect("taken, and never settled");
                std::thread::sleep(Duration::from_millis(30));
            }
        });
        let arguments = ["top", "--address", &server.address, "--once", "--every", "500ms"];
        let text = run(&arguments);
        is_over.store(true, Ordering::Relaxed);
        text.well()
    });
    for (queue, state) in
        [("small", "full"), ("broken", "failing"), ("late", "slow"), ("held", "paused")]
    {
        let line = text.lines().find(|line| line.trim_start().starts_with(&format!("{queue} ")));
        assert!(line.is_some_and(|line| line.contains(state)), "{queue} is {state}:\n{text}");
    }
}
