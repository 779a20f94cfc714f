//! A proxy that shows each frame to a test, which may change, delay or drop it.

use std::io::{self, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Instant;

use ringway_protocol::frame::{self, HEADER_BYTES, Header};

/// What happens to a frame.
pub enum Action {
    Pass,
    /// Later frames of its connection wait behind it.
    HoldUntil(Instant),
    Drop,
    Close,
}

pub trait Rule: FnMut(&mut Header, &mut Vec<u8>) -> Action + Send + 'static {}
impl<T: FnMut(&mut Header, &mut Vec<u8>) -> Action + Send + 'static> Rule for T {}

/// Starts a proxy that ends with the process, and returns its address.
pub fn proxy(server: &str, rule: impl Rule) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it listens").to_string();
    let (server, rule) = (server.to_owned(), Arc::new(Mutex::new(rule)));
    thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, server) = (listener.accept()?.0, TcpStream::connect(&server)?);
            for (from, to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
                let rule = Arc::clone(&rule);
                thread::spawn(move || pump(from, to, &rule));
            }
        }
    });
    address
}

fn pump(from: TcpStream, mut to: TcpStream, rule: &Mutex<impl Rule>) -> io::Result<()> {
    let (mut from, (sender, frames)) =
        (BufReader::new(from), mpsc::channel::<(Instant, Vec<u8>)>());
    thread::spawn(move || {
        to.set_nodelay(true)?;
        for (due, bytes) in frames {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Both)
    });
    loop {
        let mut head = [0; HEADER_BYTES];
        from.read_exact(&mut head)?;
        if head.starts_with(b"GET ") {
            return Ok(());
        }
        let mut header = Header::decode(&head);
        let (mut body, mut bytes) = (vec![0; header.length as usize], Vec::new());
        from.read_exact(&mut body)?;
        let due = match rule.lock().expect("the rule does not panic")(&mut header, &mut body) {
            Action::Pass => Instant::now(),
            Action::HoldUntil(due) => due,
            Action::Drop => continue,
            Action::Close => return Ok(()),
        };
        frame::write(&mut bytes, header, |out| out.extend_from_slice(&body));
        sender.send((due, bytes)).map_err(io::Error::other)?;
    }
}

/// Applies `rule` to the frames of one kind that have these numbers among them, counted from 0.
pub fn only(kind: u8, numbers: std::ops::Range<u64>, mut rule: impl Rule) -> impl Rule {
    let mut seen = 0..;
    move |header: &mut Header, body: &mut Vec<u8>| {
        let is_meant = header.kind == kind && seen.next().is_some_and(|it| numbers.contains(&it));
        if is_meant { rule(header, body) } else { Action::Pass }
    }
}
