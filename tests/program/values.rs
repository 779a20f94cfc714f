//! A request does no more than it says, and a value means the same everywhere.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use crate::command::{Finished, Server, run, without_settings};

fn http(server: &Server, request: &str, body: &str) -> String {
    http_with(server, request, &[], body)
}

fn http_with(server: &Server, request: &str, headers: &[&str], body: &str) -> String {
    let mut stream = TcpStream::connect(&server.address).expect("it listens");
    let length = format!("content-length: {}", body.len());
    let head = [&["host: localhost", "connection: close", &length], headers].concat().join("\r\n");
    write!(stream, "{request} HTTP/1.1\r\n{head}\r\n\r\n{body}").expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("an answer");
    response
}

#[test]
fn a_filter_that_a_route_does_not_read_is_refused() {
    let server = Server::start(&["--shards", "1"]);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["put", "jobs", "a", "b"]).well();
    for (request, body) in [
        ("DELETE /v1/queues/jobs/messages?sequence=1", ""),
        ("DELETE /v1/queues/jobs/messages", r#"{"sequence": null}"#),
        ("DELETE /v1/queues/jobs/messages", "[1]"),
        ("DELETE /v1/queues/jobs?if_empty=true", ""),
        ("POST /v1/queues/jobs/redrive", r#"{"header": "a=1"}"#),
        ("POST /v1/queues/jobs/ack?messages=0", r#"{"lease": "1-2"}"#),
        ("POST /v1/queues/jobs/take?ack=true&group=default&group=Default", ""),
        ("POST /v1/queues/jobs/messages?delay_ms=1000", "c"),
        ("DELETE /v1/workflows/order/instances/1?step=a", ""),
        ("POST /v1/workflows/order/instances/1/retry", r#"{"step": "a"}"#),
    ] {
        let response = http(&server, request, body);
        assert!(response.starts_with("HTTP/1.1 400"), "{request} {body}: {response}");
    }
    for condition in ["if-match: \"x\"", "range: items=0-0"] {
        let response = http_with(&server, "DELETE /v1/queues/jobs", &[condition], "");
        assert!(response.contains("so nothing was done"), "{condition}: {response}");
    }
    assert!(http(&server, "POST /v1/queues/jobs/messages?source=shop", "c").contains("200 OK"));
    assert!(http(&server, "DELETE /v1/queues/jobs/messages", "{}").contains(r#""removed":3"#));
    let empty = server.queue(&["take", "jobs", "--ack", "--json"]);
    assert!(empty.code == Some(1) && empty.stdout.contains(r#""messages": []"#), "{empty:?}");
    let month = server.queue(&["put", "jobs", "a", "--delay", "1M", "--json"]);
    assert!(month.code == Some(2) && month.stdout.contains("ambiguous"), "{month:?}");
    server.queue(&["peek", "jobs", "--count", "10.000"]).stderr.find("ambiguous").expect("refused");
    server.queue(&["declare", "more", "--deliveries-max", "1_000"]).well();
    server.queue(&["alter", "more", "--messages-max", "10_000"]).well();
    let none = server.queue(&["alter", "more", "--messages-max", "0"]);
    assert!(none.code == Some(2) && none.stderr.contains("write at least 1"), "{none:?}");
    let load = run(&["load", "--scenario", "/nowhere", "--json"]);
    assert!(load.code == Some(2) && load.stdout.contains("/nowhere"), "{load:?}");
}

#[test]
fn the_commands_for_users_report_the_faults_of_their_file() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let path = file.path().to_str().expect("a plain path");
    let users = "[a]\ncertificate = 'yes'\nconnections = '5'\n[b]\ncertificate = true\n";
    std::fs::write(path, format!("{users}expires = 'soon'\n")).expect("written");
    for verb in [&["ls"][..], &["create", "c"]] {
        let said = run(&[&["token", "--users", path], verb].concat()).one_line(2);
        assert!(said.contains("user 'b': expires: 'soon' is not a time"), "{said}");
    }
    run(&["token", "--users", path, "revoke", "b"]).well();
    assert!(run(&["token", "--users", path, "ls", "--json"]).well().contains(r#""connections":5"#));
}

#[test]
fn a_terminal_gets_no_control_characters_of_a_payload() {
    let server = Server::start(&["--shards", "1"]);
    let payload = "a\u{1b}[2J\u{9b}\u{202e}z";
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["put", "jobs", payload]).well();
    assert_eq!(server.queue(&["peek", "jobs", "--raw"]).well(), payload);
    for verb in ["peek", "peek --json", "browse", "take --raw"] {
        let mut command = without_settings(Command::new("python3"));
        command.args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])"]);
        command.args([env!("CARGO_BIN_EXE_ringway"), "queue"]).args(verb.split(' '));
        let output = command.args(["jobs", "--address", &server.address]).output();
        let shown = Finished::new(output.expect("Python runs")).well();
        assert!(shown.contains("202e") && !shown.contains(['\u{1b}', '\u{9b}']), "{shown:?}");
    }
}

#[test]
fn the_errors_of_a_command_that_replies_have_no_control_characters() {
    let server = Server::start(&["--shards", "1"]);
    server.queue(&["declare", "jobs"]).well();
    let header = "ringway-reply-to=nowhere";
    server.queue(&["put", "jobs", "a\u{1b}[2J\u{202e}z", "--header", header]).well();
    // The child in the background keeps the command's stderr open until `ringway` has ended.
    let command = "tail --pid $PPID -f /dev/null >/dev/null & cat >&2; exit 1";
    let reply = server.queue(&["reply", "jobs", "--exec", command]);
    assert!(reply.stderr.starts_with(r"a\u{1b}[2J\u{202e}zthe command ended"), "{reply:?}");
}

#[test]
fn a_misspelt_variable_is_named_and_others_are_left_alone() {
    let said = |name: &str, value: &str, arguments: &[&str]| {
        let mut command = without_settings(Command::new(env!("CARGO_BIN_EXE_ringway")));
        Finished::new(command.env(name, value).args(arguments).output().expect("it runs")).stderr
    };
    let serve = ["serve", "--print-config"];
    for (name, meant) in [
        ("RINGWAY_DATA_DIR", "RINGWAY_DATA?"),
        ("RINGWAY_USER", "RINGWAY_USERS?"),
        ("ringway_listen", "RINGWAY_LISTEN?"),
        ("RINGWAY_CLUSTER_SECRET", "RINGWAY_CLUSTER_SECRET_FILE?"),
    ] {
        assert!(said(name, "x", &serve).contains(meant), "{name}");
    }
    for name in ["RINGWAY_ADDRESS", "RINGWAY_CLIENT", "RINGWAY_BIN", "RINGWAY_SERVICE_HOST"] {
        assert_eq!(said(name, "x", &serve), "", "{name}");
    }
    assert_eq!(said("RINGWAY_PORT", "tcp://10.0.0.1:7311", &serve), "");
    let list = ["queue", "ls", "--address", &crate::command::free_address()];
    assert!(said("RINGWAY_ADRESS", "x", &list).contains("RINGWAY_ADDRESS?"));
}
