//! The command line, as people use it.

use std::io::Write;
use std::process::Stdio;
use std::time::Instant;

use crate::kafka::{Kafka, Seen};
use crate::servers::{Bridge, Server, free_address, program, until};

/// The exit code, and what the program has printed.
fn run(arguments: &[&str]) -> (i32, String) {
    let done = program()
        .env("RINGWAY_ADDRESS", free_address())
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let printed = [done.stdout, done.stderr].concat();
    (done.status.code().unwrap(), String::from_utf8(printed).unwrap())
}

#[test]
fn wrong_settings_are_explained() {
    let refused = |arguments: &[&str], why: &str| {
        let (code, printed) = run(&[&["--http", "none"], arguments].concat());
        assert!(code == 2 && printed.contains(why), "{arguments:?}: {code} {printed}");
        assert!(!printed.contains("s3cret") && !printed.contains('\u{1b}'), "{printed}");
    };
    refused(&[], "--from");
    refused(&["--from", "queue:a"], "--to");
    refused(&["--from", "queue:a", "--to", "queue:b"], "one side has to be a queue");
    refused(&["--from", "queue:a", "--to", "amqp://h/x"], "write queue:NAME");
    refused(&["--from", "queue:a", "--to", "nats://h/x.*"], "pattern");
    for place in ["amqp://u:s3cret@h/x", "nats://u:s3cret/@h/x", "nats://a/s3cret@h/x"] {
        refused(&["--from", "queue:a", "--to", place], "--to: write");
    }
    refused(&["--from", "queue:a", "--to", "nats://s3cret,x@h/x"], "%2C");
    refused(&["--from", "kafka://u:s3cret@h/x", "--to", "queue:a"], "sasl.password");
    refused(&["--from", "queue:a\u{a0}b", "--to", "nats://h/x"], "no-break space");
    refused(&["--from", "queue:a\u{1b}b", "--to", "nats://h/x"], "U+001B");
    // No server has to answer for these.
    let kafka = ["--from", &format!("kafka://{}/x", free_address()), "--to=queue:a"];
    let set = |setting, why| refused(&[&kafka[..], &["--set", setting]].concat(), why);
    set("no.such=1", "no.such");
    set("s3cret", "NAME=VALUE");
    set("session.timeout.ms=1M", "session.timeout.ms: write a plain number of milliseconds");
    set("fetch.max.bytes=1\u{a0}000", "no-break space");
    if !cfg!(feature = "kerberos") {
        set("security.protocol=sasl_ssl", "--features kerberos");
    }
    if !cfg!(feature = "oauth") {
        set("sasl.oauthbearer.method=oidc", "--features oauth");
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    let in_file = |text: &str, why| {
        std::fs::write(&file, format!("[one]\nto = 'queue:a'\n{text}")).unwrap();
        refused(&["--config", file.path().to_str().unwrap()], why);
    };
    in_file("from = 'nats://u:s3cret@h'", "one.from: write");
    in_file("from = nats://u:s3cret@h/x", "line 3, from");
    in_file("from =\u{a0}'nats://u:s3cret@h/x'", "no-break space");
    in_file("from = 'kafka://h/x'\nset = 'password=s3cret'", "line 4, set");
    refused(&["--config", "/no/such/file"], "/no/such/file");
}

#[test]
fn a_file_has_several_bridges_in_any_encoding() {
    let (ringway, broker) = (Server::ringway(), Server::kafka());
    let kafka = Kafka::new(&broker.address);
    ["one", "two"].iter().for_each(|topic| kafka.create(topic, 1));
    let address = &broker.address;
    let text = format!("[first]\r\nfrom = \"kafka://{address}/one\"\r\nto = \"queue:größe\"\r\n");
    let path = ringway.folder().join("bridges.toml");
    std::fs::write(&path, &text).unwrap();
    let path = path.to_str().unwrap();
    let (code, printed) = run(&["--http", "none", "--config", path]);
    assert!(code == 2 && printed.contains("größe"), "{printed}");
    let text = format!(
        "[first]\r\nfrom = \"kafka://{address}/one\"\r\nto = \"queue:two\"\r\n\
         set.session.timeout.ms = '2000'\r\nset.heartbeat.interval.ms = 200\r\n\r\n# für zwei\r\n\
         [second]\r\nfrom = \"queue:two\"\r\nto = \"kafka://{address}/two\"\r\n"
    );
    let utf16 = [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes);
    std::fs::File::create(path).unwrap().write_all(&utf16.collect::<Vec<_>>()).unwrap();
    let bridge = Bridge::with(&ringway, &["--config", path]);
    kafka.produce("one", [Seen { payload: Some(b"x".to_vec()), ..Seen::default() }]);
    assert_eq!(kafka.read("two", 1)[0].payload.as_deref(), Some(&b"x"[..]));
    until("the copy is counted", || bridge.report()["copied"] == 1);
    let (code, printed) = run(&["ls", "--http", bridge.http()]);
    assert!(code == 0 && printed.lines().count() == 2, "{code} {printed}");
    assert!(printed.starts_with("first\tkafka://"), "{printed}");
    let metrics = ureq::get(format!("http://{}/metrics", bridge.http())).call().unwrap();
    let metrics = metrics.into_body().read_to_string().unwrap();
    assert!(metrics.contains("ringway_bridge_copied_total{bridge=\"first\"} 1\n"), "{metrics}");
}

#[test]
fn a_signal_and_a_worker_pool_end_a_bridge() {
    let ringway = Server::ringway();
    ringway.client().declare("orders", None).unwrap();
    let places = ["queue:orders", &format!("nats-core://{}/x", free_address())];
    let mut bridge = Bridge::start(&ringway, places[0], places[1], &[]);
    bridge.wait_for_error("refused");
    let (_, printed) = run(&["ls", "--http", bridge.http()]);
    assert!(printed.contains("refused"), "{printed}");
    let (code, printed) = run(&["--from", places[0], "--to", places[1], "--http", bridge.http()]);
    assert!(code == 1 && printed.contains("in use"), "systemd tries again: {code} {printed}");
    bridge.process.signal("HUP");
    until("it has ignored SIGHUP", || bridge.log().contains("SIGHUP changes nothing"));
    bridge.process.signal("TERM");
    assert!(bridge.process.wait().success());
    let (code, printed) = run(&["ls", "--http", bridge.http()]);
    assert!(code == 1 && printed.contains("no bridge answers"), "{code} {printed}");
    // Its stdin has ended already.
    let mut bridge = Bridge::start(&ringway, places[0], places[1], &["--until-stdin-ends"]);
    assert!(bridge.process.wait().success());
}

#[test]
fn a_bridge_without_progress_is_stalled() {
    let ringway = Server::ringway();
    ringway.client().declare("orders", None).unwrap();
    let (place, began) = (format!("nats://{}/x", free_address()), Instant::now());
    let mut bridge = Bridge::start(&ringway, "queue:orders", &place, &[]);
    until("it serves", || !bridge.report().is_null());
    let ready = |bridge: &Bridge| ureq::get(format!("http://{}/readyz", bridge.http())).call();
    assert!(ready(&bridge).is_ok() || began.elapsed().as_secs() >= 30, "it has just begun");
    until("it is stalled", || bridge.report()["is_stalled"] == true);
    assert!(matches!(ready(&bridge), Err(ureq::Error::StatusCode(503))));
    let (code, printed) = run(&["ls", "--http", bridge.http()]);
    assert!(code == 1 && printed.contains("1 bridge stalled"), "{code} {printed}");
    bridge.process.signal("INT");
    assert!(bridge.process.wait().success());
}
