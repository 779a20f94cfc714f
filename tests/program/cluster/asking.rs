//! `ringway cluster` with lists of addresses, unusual tokens, and servers that are not Ringway.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::Stdio;
use std::thread;

use super::{Cluster, ask};
use crate::command::ringway;

/// In place of a response: the connection stays open until the program ends it.
const SILENCE: &str = "silence";

/// Starts a server that gives this response to each request, and returns its address.
fn stranger(response: String) -> String {
    scripted(vec![response])
}

/// The same with several responses, which it gives in turn.
fn scripted(responses: Vec<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
    let address = listener.local_addr().expect("it is bound").to_string();
    thread::spawn(move || {
        for (mut socket, response) in listener.incoming().flatten().zip(responses.iter().cycle()) {
            if response == SILENCE {
                thread::spawn(move || socket.read_to_end(&mut Vec::new()));
                continue;
            }
            // The program may go away before it has read everything.
            let _ = socket.read(&mut [0; 4096]).and_then(|_| socket.write_all(response.as_bytes()));
        }
    });
    address
}

fn response(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

#[test]
fn the_response_of_another_server_gives_one_short_line() {
    for (response, expected) in [
        (response("307 Temporary Redirect", ""), "307 Temporary Redirect; --address"),
        (response("200 OK", "{}"), "200 OK {}"),
        (response("500 No", &"\x1b[2Jx".repeat(20_000)), "500 Internal Server Error \\u{1b}[2J"),
        (response("200 OK", &"x".repeat(17 << 20)), "limit exceeded"),
        ("-ERR unknown command\r\n".to_owned(), "invalid HTTP"),
        (String::new(), "connection closed"),
    ] {
        let said = ask(&stranger(response), "ls").one_line(1);
        assert!(said.contains(expected) && said.len() < 1000, "{expected}: {said}");
    }
}

#[test]
fn a_request_is_repeated_while_the_host_changes_its_role() {
    let refused = response("503 Unavailable", r#"{"detail":"the server is going down"}"#);
    let member = r#"{"address":"a:7310","role":"leader"}"#;
    let status = format!(r#"{{"host":"a:7310","balanced":true,"members":[{member}]}}"#);
    let (ended, status) = (String::new(), response("200 OK", &status));
    let turns = [&refused, &ended, &ended, &refused, &status].map(String::clone).to_vec();
    for words in ["ls", "balance", "leave b"] {
        assert!(ask(&scripted(turns.clone()), words).well().contains("a:7310"), "{words}");
    }
    // The host has left, and would refuse a second request.
    let unknown = response("409 Conflict", r#"{"detail":"b:7310 is no member"}"#);
    ask(&scripted(vec![ended.clone(), status.clone(), unknown.clone()]), "leave b").well();
    let new = response("200 OK", r#"{"host":"a:7310"}"#);
    ask(&scripted(vec![new.clone(), ended, new, unknown, status]), "join b").well();
    let said = ask(&scripted(turns), "recover --accept-data-loss").one_line(1);
    assert!(said.contains("going down"), "{said}");
}

#[test]
fn a_split_may_take_longer_than_an_election() {
    // Each attempt uses two responses and a tenth of a second, so these last for over 8 s.
    let mut turns = vec![response("503 Unavailable", r#"{"detail":"going down"}"#); 170];
    let member = r#"{"address":"a:7310","role":"leader","groups":[1,2],"partitions":[0,1]}"#;
    let status = format!(r#"{{"host":"a:7310","groups":2,"members":[{member}]}}"#);
    turns.extend([response("200 OK", &status), response("200 OK", &status)]);
    assert!(ask(&scripted(turns), "split 2").well().contains("a:7310"));
}

#[test]
fn a_split_reports_its_progress_and_its_true_result() {
    let status = |groups: u32, leads: &str| {
        let member = format!(r#"{{"address":"a:7310","reachable":true{leads}}}"#);
        response(
            "200 OK",
            &format!(r#"{{"host":"a:7310","groups":{groups},"members":[{member}]}}"#),
        )
    };
    let (plain, done) = (status(0, ""), status(2, r#","groups":[1,2],"partitions":[0,1]"#));
    let turns = vec![plain.clone(), "no HTTP\r\n".into(), SILENCE.into(), status(2, "")];
    ask(&scripted([turns, vec![done; 99]].concat()), "split 2 --connect-timeout 1s").well();
    let (mut command, holding) = (ringway(), scripted(vec![plain.clone(), SILENCE.into()]));
    command.args(["cluster", "split", "2", "--address", &holding]).stderr(Stdio::piped());
    let mut waiting = command.spawn().expect("the program starts");
    let note = BufReader::new(waiting.stderr.take().expect("it is piped")).lines().next();
    waiting.kill().and_then(|()| waiting.wait()).expect("it is our child");
    assert!(note.is_some_and(|it| it.expect("text").contains("are splitting")));
    let refusal = response("409 Conflict", r#"{"detail":"b:7310 has no hard links"}"#);
    let refused = ask(&scripted(vec![plain.clone(), refusal, plain]), "split 2");
    assert!(refused.code == Some(1) && refused.stderr.contains("no hard links"), "{refused:?}");
}

#[test]
fn a_list_is_asked_until_a_member_answers() {
    let mut cluster = Cluster::new(&["--token", "sécret", "--cluster-secret-file"]);
    let secret = cluster.folder.path().join("secret");
    std::fs::write(&secret, "the secret of this test").expect("the test's own file");
    cluster.flags.push(secret.display().to_string());
    (0..2).for_each(|host| cluster.start(host));
    cluster.ask(0, "init --token sécret").well();
    let address = |host| cluster.server(host).address.clone();
    let list = [stranger(String::new()), address(1), address(0)].join(",");
    for words in ["ls", "balance"] {
        let members = ask(&list, &format!("{words} --token sécret")).well();
        assert!(members.contains(&cluster.ip(0)), "{words}: {members}");
    }
}
