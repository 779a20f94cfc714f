//! The sessions and the client that `docs/protocol.md` shows, against the real server.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use crate::command::{Finished, Server};

static PAGE: LazyLock<&str> = LazyLock::new(|| crate::pages::page("docs/protocol.md"));

/// Longer than anything here takes on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// The fenced blocks whose opening line starts so: what follows on that line, and their lines.
fn blocks(opening: &str) -> Vec<(&'static str, Vec<&'static str>)> {
    let (mut blocks, mut lines) = (Vec::new(), PAGE.lines());
    while let Some(line) = lines.next() {
        if let Some(rest) = line.strip_prefix(opening) {
            blocks.push((rest.trim(), lines.by_ref().take_while(|line| *line != "```").collect()));
        }
    }
    blocks
}

/// Sends the client's lines of a session and compares the server's, but for the ids that the server
/// chooses: those are marked, and the client's lines name the new ones.
fn replay(lines: &[&str], server: &Server) {
    let mut socket = TcpStream::connect(&server.address).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
    let mut chosen: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    for line in lines {
        let (bytes, comment) = line.split_once(';').unwrap_or((line, ""));
        let (sender, bytes) = bytes.split_at(2);
        let byte = |digits| u8::from_str_radix(digits, 16).expect("a byte");
        let recorded: Vec<u8> = bytes.split_whitespace().map(byte).collect();
        if sender == "> " {
            let known = chosen.iter().find(|(old, _)| *old == recorded);
            let sent = known.map_or(&recorded, |(_, new)| new);
            socket.write_all(sent).expect("the server reads");
            continue;
        }
        assert_eq!(sender, "< ", "{line}");
        let mut received = vec![0; recorded.len()];
        socket.read_exact(&mut received).unwrap_or_else(|error| panic!("{line}: {error}"));
        if comment.contains("yours differs") {
            chosen.push((recorded, received));
        } else {
            assert_eq!(received, recorded, "{line}");
        }
    }
    socket.shutdown(Shutdown::Write).expect("it is open");
    let mut rest = Vec::new();
    socket.read_to_end(&mut rest).expect("an orderly end");
    assert!(rest.is_empty(), "the server sends more than the page shows: {rest:?}");
}

#[test]
fn the_recorded_sessions_are_what_the_server_says() {
    let sessions = blocks("```session");
    assert_eq!(sessions.len(), 2, "one without a token and one with it");
    for (command, lines) in sessions {
        let arguments = command.strip_prefix("ringway serve ").expect("how it was started");
        let server = Server::start(&arguments.split(' ').collect::<Vec<_>>());
        replay(&lines, &server);
    }
}

#[test]
fn the_client_of_the_page_works() {
    let server = Server::start(&["--shards", "2"]);
    let clients = blocks("```python");
    let [(_, lines)] = &clients[..] else { panic!("one client") };
    assert!(lines.len() <= 20, "a client that is read at a glance");
    let (_, port) = server.address.rsplit_once(':').expect("a port");
    let program = lines.join("\n").replace("7311", port);
    let output = Command::new("python3").args(["-c", &program]).output().expect("python3 is there");
    assert_eq!(Finished::new(output).well(), "hello\n");
    assert!(server.queue(&["take", "jobs"]).stdout.is_empty(), "it has acknowledged what it took");
}
