//! Users test their own system: its queues, its payloads and its backlog.

use std::fs;

use ringway_protocol::Kind;
use ringway_protocol::frame::REPLY;

use super::proxy::{Action, only, proxy};
use super::{begin, end, fails, load, number, passes, serve};
use crate::command::run;
use crate::waiting::until;

#[test]
fn an_existing_queue_gets_the_payloads_of_a_file_and_keeps_all_it_has() {
    let (server, file) = (serve(2), tempfile::NamedTempFile::new().expect("a temporary file"));
    let long = String::from_iter((0..40_000).map(|number| number.to_string()));
    server.queue(&["declare", "mail", "--deliveries-max=3"]).well();
    for (flag, text, expected) in [
        (
            "lines",
            "\u{feff}grün\r\n\r\n{\"a\": 1}".to_owned(),
            "grün\n{\"a\": 1}\ngrün\n".to_owned(),
        ),
        ("lines", format!("a\n{long}\n"), format!("a\n{long}\na\n")),
        ("file", long.clone(), format!("{long}\n").repeat(3)),
    ] {
        fs::write(&file, text).expect("the test's own file");
        server.queue(&["put", "mail", "first"]).well();
        let flags = "--queue=mail --rate=10/s --duration=300ms --warmup=0s --at-most=backlog=3";
        let flags = format!("{flags} --payload-{flag}={}", file.path().display());
        fails(load(&server.address, &flags), "4 messages were not done");
        let taken =
            String::from_iter((0..4).map(|_| server.queue(&["take", "mail", "--ack"]).well()));
        let sorted = |text: &str| {
            let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
            lines.sort();
            lines
        };
        assert!(sorted(&taken) == sorted(&format!("first\n{expected}")), "{flags}: {taken:.200}");
    }
    for (flags, code, named) in [
        ("--queue=mail", 2, "--rate"),
        ("--queue=mail --rate=1 --op=put-take", 2, "only puts"),
        ("--queue=mial --rate=1", 1, "mial"),
        ("--payload-lines=/dev/null", 2, "no payload"),
        ("--payload-file=/dev/zero", 2, "64 MiB"),
    ] {
        let words = format!("load --address={} {flags}", server.address);
        assert!(run(&Vec::from_iter(words.split(' '))).one_line(code).contains(named), "{flags}");
    }
    assert_eq!(server.queue(&["ls"]).well(), "mail\t0\t0\n");
}

#[test]
fn a_load_displaces_no_message_and_replaces_no_input() {
    let (server, file) = (serve(1), tempfile::NamedTempFile::new().expect("a temporary file"));
    fs::write(&file, "a").expect("the test's own file");
    let over_input = format!("--payload-file={0} --html={0}", file.path().display());
    for (queue, flags, code, named) in [
        ("ring --messages-max=20 --when-full=drop-oldest", "--duration=1s", 2, "could fill it"),
        ("small --messages-max=2", "--duration=1h", 1, "the queue is full, also"),
        ("brief --ttl=1ms", "--duration=1s --at-most=backlog=49", 1, "50 messages were not done"),
        ("plain", &over_input, 2, "would replace"),
    ] {
        let declare = Vec::from_iter(["declare"].into_iter().chain(queue.split(' ')));
        server.queue(&declare).well();
        let (address, name) = (&server.address, declare[1]);
        let words =
            format!("load --address={address} --queue={name} --rate=50 --warmup=0s {flags}");
        let ended = run(&Vec::from_iter(words.split(' ')));
        assert!(ended.code == Some(code) && ended.stderr.contains(named), "{ended:?}");
    }
}

#[test]
fn a_scenario_keeps_its_backlog_until_its_end() {
    let (server, file) = (serve(2), tempfile::NamedTempFile::new().expect("a temporary file"));
    let fill = "[[step]]\nop = 'put'\nrate = '1k'\n";
    let steps = format!("{fill}{fill}[[step]]\nrate = 100\n[[step]]\nop = 'take'\nduration = '1h'");
    fs::write(&file, format!("[all]\nkeep-backlog = true\nduration = '300ms'\n{steps}"))
        .expect("written");
    let report = passes(load(&server.address, &format!("--scenario={}", file.path().display())));
    let backlogs = [0, 1, 2, 3].map(|it| number(&report, &format!("loads/{it}/report/backlog")));
    assert_eq!(backlogs, [300, 600, 600, 0]);
    assert!(server.client().list("").expect("listed").is_empty());
}

#[test]
fn loads_together_displace_no_message() {
    let server = serve(1);
    server.queue(&["declare", "ring", "--messages-max=700", "--when-full=drop-oldest"]).well();
    let flags = "--queue=ring --rate=10 --warmup=0s --duration=60s";
    let first = begin(&server.address, flags);
    let (client, queue) = (server.client(), server.client().open("ring").expect("declared"));
    until("it puts", || client.stat_queue(queue).expect("figures").get(0, "puts") > 0);
    client.put(queue, &["of another load"; 200]).expect("there is room");
    fails(end(first), "about to be full");
    assert_eq!(client.stat_queue(queue).expect("figures").get(0, "dropped"), 0);
}

#[test]
fn a_backlog_in_memory_proves_nothing_after_a_lost_connection() {
    let server = serve(1);
    server.queue(&["declare", "mail"]).well();
    let address = proxy(&server.address, only(Kind::Put as u8 | REPLY, 3..4, |_, _| Action::Close));
    let flags = "--queue=mail --rate=20 --connections=1 --warmup=0s --duration=1s";
    fails(load(&address, &format!("{flags} --at-most=errors=99,backlog=99")), "backlog is unknown");
}
