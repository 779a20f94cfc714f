//! Crowds that speak HTTP: who is slow, who leaves at once, and more than there are descriptors.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::command::{Server, ringway};
use crate::waiting::until;

/// Longer than anything here takes on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
const READY: &[u8] = b"GET /readyz HTTP/1.1\r\nhost: a\r\n\r\n";

fn connect(server: &Server) -> TcpStream {
    let socket = TcpStream::connect(&server.address).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
    socket
}

/// Whether this connection is served.
fn is_ready(socket: &mut TcpStream) -> bool {
    let mut answer = [0; 12];
    socket.write_all(READY).is_ok()
        && socket.read_exact(&mut answer).is_ok()
        && answer == *b"HTTP/1.1 200"
}

fn descriptors(server: &Server) -> usize {
    std::fs::read_dir(format!("/proc/{}/fd", server.pid())).expect("it runs").count()
}

#[test]
fn those_who_send_byte_by_byte_have_their_time_and_keep_nobody_waiting() {
    let server = Server::start(&["--shards", "1", "--frame-timeout", "1s"]);
    let neighbour = server.client();
    let mut slow: Vec<_> = (0..300).map(|_| connect(&server)).collect();
    let greetings =
        [&b"POST /v1/queues/jobs/messages HTTP/1.1\r\nx: "[..], b"PRI * HTTP/2.0\r\n\r\n"];
    let started = Instant::now();
    let mut at = 0;
    // Until every one of them has lost its connection, however many bytes it still has.
    while !slow.is_empty() {
        assert!(started.elapsed() < PATIENCE, "{} are still there", slow.len());
        let asked = Instant::now();
        neighbour.ping().expect("the neighbour is served");
        assert!(asked.elapsed() < Duration::from_secs(5), "it waited {:?}", asked.elapsed());
        let mut number = 0;
        slow.retain_mut(|socket| {
            number += 1;
            let byte = greetings[number % 2].get(at).copied().unwrap_or(b'x');
            socket.write_all(&[byte]).is_ok()
        });
        at += 1;
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn after_a_storm_of_connections_everything_is_as_before() {
    let server = Server::start(&["--shards", "2"]);
    assert!(is_ready(&mut connect(&server)));
    let base = descriptors(&server);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for number in 0..500 {
                    let mut socket = connect(&server);
                    // Silent, in the middle of a request, or before its answer.
                    let said = [&b""[..], b"GET /re", READY, b"PRI * HTTP/2.0\r\n"][number % 4];
                    socket.write_all(said).expect("it is open");
                }
            });
        }
    });
    assert!(is_ready(&mut connect(&server)));
    until("every connection is gone", || descriptors(&server) <= base);
}

#[test]
fn without_descriptors_those_who_are_there_are_served_and_others_later() {
    // 64 are for the program, 16 for its shard.
    let program = ringway();
    let mut command = std::process::Command::new("prlimit");
    command.arg("--nofile=100:100").arg(program.get_program());
    let server = Server::start_as(command, &["--shards", "1"]);
    let mut crowd: Vec<_> = (0..200).map(|_| connect(&server)).collect();
    crowd.retain_mut(is_ready);
    assert!((10..200).contains(&crowd.len()), "{} were served", crowd.len());
    assert!(crowd.iter_mut().all(is_still_ready), "they stay");
    drop(crowd);
    until("there is room again", || is_ready(&mut connect(&server)));
}

/// The same on a connection that has had its answer, the rest of which comes first.
fn is_still_ready(socket: &mut TcpStream) -> bool {
    let mut answer = Vec::new();
    socket.write_all(READY).is_ok()
        && socket.shutdown(std::net::Shutdown::Write).is_ok()
        && socket.read_to_end(&mut answer).is_ok()
        && String::from_utf8_lossy(&answer).contains("HTTP/1.1 200")
}
