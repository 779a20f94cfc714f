//! HTTP and gRPC on a port of their own: who speaks what where, and what those hear who are wrong.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Output};

use ringway_client::{Client, Options};

use crate::command::{Server, free_address};
use crate::http2::{GOAWAY, SETTINGS};

/// Asks whether the plane is ready; says the status last.
fn ask(address: &str, version: &str) -> Output {
    let url = format!("http://{address}/readyz");
    let output = Command::new("curl").args(["-sS", "-w", "%{http_code}", version, &url]).output();
    output.expect("curl is there")
}

/// An HTTP client at this port is told that it does not speak HTTP.
fn turns_http_away(address: &str) {
    let output = ask(address, "--http1.1");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains("own protocol alone") && said.ends_with("421"), "{said}");
    // curl does not show what a `GOAWAY` says; clients of gRPC do.
    let mut socket = TcpStream::connect(address).expect("it listens");
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").expect("sent");
    let mut answer = Vec::new();
    socket.read_to_end(&mut answer).expect("it answers and closes");
    let said = String::from_utf8_lossy(&answer);
    assert!(answer[3] == SETTINGS && answer[12] == GOAWAY && said.contains("alone"), "{said}");
}

#[ignore = "needs curl"]
#[test]
fn http_and_grpc_have_a_port_of_their_own_if_they_are_given_one() {
    let http = free_address();
    let server = Server::start(&["--shards", "2", "--http-listen", &http]);
    let client = server.client();
    // Often enough for both shards to have had one.
    for version in ["--http1.1", "--http2-prior-knowledge", "--http1.1", "--http2-prior-knowledge"]
    {
        let output = ask(&http, version);
        assert_eq!(String::from_utf8_lossy(&output.stdout), "\"ready\"\n200", "{output:?}");
    }
    (0..2).for_each(|_| turns_http_away(&server.address));
    let error = Client::connect(&http, &Options::default()).expect_err("another protocol");
    assert!(error.to_string().contains("HTTP and gRPC alone"), "{error}");
    client.ping().expect("it is served as before");
    server.signal("TERM");
    let (_, said) = server.ended();
    assert!(said.contains(&format!("HTTP and gRPC on {http}")), "{said}");
}

#[ignore = "needs curl"]
#[test]
fn without_http_who_asks_is_told_so() {
    let server = Server::start(&["--shards", "1", "--http=false"]);
    turns_http_away(&server.address);
    server.client().ping().expect("the native protocol is served");
}
