//! No default loses a message, and no failure looks like a success.

mod explicit;
mod incomplete;

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use ringway_client::{Batch, Client, Code, Error, NewMessage, QueueOptions, SpreadOrder};

use crate::command::{Finished, Server, free_address, ringway, run_with_input};

/// Returns a command with this home directory, and without any setting for storage.
fn at_home(home: &Path) -> Command {
    let mut command = ringway();
    command.env("RINGWAY_IN_MEMORY", "").env_remove("XDG_STATE_HOME").env("HOME", home);
    command
}

/// Requires that a server does not start, and returns its sentence.
fn refused(mut command: Command, flags: &[&str], code: i32) -> String {
    let output = command.args(["serve", "--shards=1", "--log=off"]).args(flags).output();
    let line = Finished::new(output.expect("it runs")).one_line(code);
    assert!(line.contains("--data") && line.contains("--in-memory"), "{line}");
    line
}

fn with(mut command: Command, variable: &str, value: impl AsRef<std::ffi::OsStr>) -> Command {
    command.env(variable, value);
    command
}

fn queue(server: &Server, words: &str) -> Finished {
    server.queue(&Vec::from_iter(words.split(' ')))
}

fn ready(client: &Client, name: &str) -> u64 {
    client.stat_queue(client.open(name).expect("it exists")).expect("figures").sum("ready")
}

#[test]
fn a_plain_server_keeps_what_it_has_confirmed() {
    let (folder, address) = (tempfile::tempdir().expect("a folder"), free_address());
    let (home, flags) = (folder.path(), ["--shards", "1", "--listen", &address]);
    for (state, directory) in [("", ".local/state/ringway"), ("state", "state/ringway")] {
        // The specification says to ignore an empty or relative value.
        let state = if state.is_empty() { state.into() } else { home.join(state) };
        let user = || with(at_home(home), "XDG_STATE_HOME", &state);
        let mut server = Server::start_as(user(), &flags);
        let named = format!("data in {}", home.join(directory).display());
        assert!(server.next_line_with("serving on").contains(&named));
        queue(&server, "declare orders").well();
        queue(&server, "put orders tea milk").well();
        assert!(refused(user(), &["--listen", &free_address()], 78).contains("another server"));
        drop(server);
        let server = Server::start_as(user(), &flags);
        assert_eq!(queue(&server, "take orders --count 5 --ack").well(), "tea\nmilk\n");
    }
}

#[test]
fn a_server_that_cannot_use_the_default_directory_names_both_flags() {
    let (folder, address) = (tempfile::tempdir().expect("a folder"), free_address());
    let (home, listen) = (folder.path(), format!("--listen={address}"));
    let file = home.join("server.toml");
    std::fs::write(&file, "data = ''").expect("written");
    assert!(refused(at_home(home), &["--listen=127.0.0.1:0"], 2).contains("port 0"));
    assert!(refused(at_home(home), &[&listen, "--data="], 2).contains("empty"));
    assert!(refused(with(at_home(home), "RINGWAY_DATA", ""), &[&listen], 2).contains("empty"));
    assert!(refused(with(at_home(home), "RINGWAY_CONFIG", &file), &[&listen], 2).contains("empty"));
    assert!(refused(at_home(home), &[&listen, "--data=a", "--in-memory"], 2).contains("both"));
    assert!(refused(at_home(&file), &[&listen], 78).contains("server.toml"));
    assert!(!home.join(".local").exists());
}

#[test]
fn a_flag_for_storage_overrides_the_variable_and_the_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let (home, file) = (folder.path(), folder.path().join("server.toml"));
    std::fs::write(&file, format!("data = '{}/queues'", home.display())).expect("written");
    for (variable, value) in [("RINGWAY_DATA", home.join("queues")), ("RINGWAY_CONFIG", file)] {
        let command = with(at_home(home), variable, value);
        let mut server = Server::start_as(command, &["--shards", "1", "--in-memory"]);
        assert!(server.next_line_with("serving on").contains("in memory only"));
    }
    assert_eq!(std::fs::read_dir(home).expect("listed").count(), 1);
}

#[test]
fn commands_that_destroy_messages_name_them_and_need_a_yes() {
    let server = Server::start(&["--shards", "1"]);
    for words in ["declare jobs", "group create jobs audit", "put jobs a b", "take jobs --ack"] {
        queue(&server, words).well();
    }
    queue(&server, "put jobs later --delay 1h").well();
    for (words, shown) in [
        ("purge jobs", "1 message for default, 2 messages for audit"),
        ("purge jobs --all", "2 messages for default, 3 messages for audit"),
        ("rm jobs", "2 messages for default, 3 messages for audit"),
        ("group rm jobs audit", "2 messages"),
    ] {
        let line = queue(&server, words).one_line(2);
        assert!(line.contains(shown) && line.contains("--yes"), "{line}");
        let arguments = Vec::from_iter(words.split(' '));
        assert_eq!(server.queue_with_input(&arguments, b"y\n").code, Some(2), "a pipe is no user");
    }
    assert_eq!(queue(&server, "peek jobs --group audit --count 9").well(), "a\nb\n");
}

#[test]
fn a_terminal_answers_the_question() {
    let server = Server::start(&["--shards", "1"]);
    queue(&server, "declare jobs").well();
    queue(&server, "put jobs a").well();
    let script = "import os, pty, subprocess, sys
own, theirs = pty.openpty()
os.write(own, sys.stdin.buffer.read())
sys.exit(subprocess.call(sys.argv[1:], stdin=theirs))";
    for (answer, code, left) in [("\n", 1, 1), ("no\n", 1, 1), ("Y\n", 0, 0)] {
        let mut python = Command::new("python3");
        python.args(["-c", script, env!("CARGO_BIN_EXE_ringway"), "queue", "purge", "jobs"]);
        python.args(["--address", &server.address]).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = python.spawn().expect("it starts");
        child.stdin.take().expect("a pipe").write_all(answer.as_bytes()).expect("written");
        let asked = Finished::new(child.wait_with_output().expect("it ends"));
        assert!(asked.stderr.contains("Drop 1 message of jobs for good? [y/N]"), "{asked:?}");
        assert_eq!((asked.code, ready(&server.client(), "jobs")), (Some(code), left));
    }
}

#[test]
fn a_subscription_without_ack_leaves_the_messages_as_they_were() {
    let server = Server::start(&["--shards", "1"]);
    queue(&server, "declare jobs --deliveries-max 1 --lease 1ms").well();
    queue(&server, "put jobs a b c").well();
    for words in ["--count 3", "--wait 2s --batch 1", "--count 3"] {
        assert_eq!(queue(&server, &format!("subscribe jobs {words}")).well(), "a\nb\nc\n");
    }
    assert_eq!(ready(&server.client(), "jobs"), 3);
}

#[test]
fn a_publish_fails_unless_all_bound_queues_store_it() {
    let server = Server::start(&["--shards", "2"]);
    assert!(queue(&server, "publish news a").one_line(1).contains("no queue is bound"));
    queue(&server, "publish news a --allow-unheard").well();
    for words in ["declare all", "declare one --messages-max 1", "bind all news", "bind one news"] {
        queue(&server, words).well();
    }
    queue(&server, "publish news b").well();
    assert!(queue(&server, "publish news c --allow-unheard").one_line(1).contains("1 of 2"));
    queue(&server, "publish news d --allow-partial").well();
    let (client, batch) = (server.client(), Batch::of(&["e"]).expect("it fits"));
    let partial = client.publish("news", &batch);
    assert!(matches!(partial, Err(Error::PublishRefused(it)) if it.stored == 1), "{partial:?}");
    queue(&server, "pause all").well();
    assert!(queue(&server, "publish news f --allow-partial").one_line(1).contains("0 of 2"));
    assert_eq!([ready(&client, "all"), ready(&client, "one")], [4, 1]);
}

#[test]
fn a_time_to_live_of_zero_is_refused() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    for (name, spread) in [("plain", 0), ("wide", 2)] {
        let id = client.declare(name, Some(QueueOptions { spread, ..Default::default() }));
        let mut batch = Batch::of(&["first"]).expect("it fits");
        batch.add(&NewMessage::new("late").time_to_live(Default::default())).expect("fits");
        let refusal =
            client.put_batch(id.expect("declared"), &batch).expect_err("its time is over");
        assert_eq!(refusal.code(), Some(Code::InvalidOption));
        assert!(queue(&server, &format!("put {name} late --ttl 0s")).one_line(2).contains("is 0"));
        assert_eq!(ready(&client, name), 0);
    }
}

#[test]
fn a_new_spread_queue_keeps_the_order_of_keys_unless_its_user_gives_that_up() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let relaxed = QueueOptions { spread_order: SpreadOrder::Relaxed, ..Default::default() };
    // A queue of 0.2.0 has this value, and programs with either default can declare it.
    client.declare("old", Some(relaxed)).expect("declared");
    client.declare("old", Some(QueueOptions::default())).expect("it is the same queue");
    client.declare("whole", Some(QueueOptions { spread: 2, ..Default::default() })).expect("new");
    queue(&server, "alter old --spread 2").well();
    queue(&server, "declare chosen --spread 2 --spread-order relaxed").well();
    queue(&server, "declare chosen --spread 2").well();
    let order = |name| {
        let described = client.describe(client.open(name).expect("it exists")).expect("options");
        described.options.spread_order
    };
    let (per_key, relaxed) = (SpreadOrder::PerKey, SpreadOrder::Relaxed);
    assert_eq!(["old", "whole", "chosen"].map(order), [per_key, per_key, relaxed]);
}

#[test]
fn apply_reads_values_as_the_other_files_do() {
    let server = Server::start(&["--shards", "1"]);
    let apply = |text: &str| {
        run_with_input(&["apply", "-", "--yes", "--address", &server.address], text.as_bytes())
    };
    let export = || run_with_input(&["export", "--address", &server.address], b"").well();
    apply(
        "\u{feff}[queues.a]\r\nbindings = 'news.*'\r\ngroups.one.Single-Active = 'yes'\r\n\
         [queues.a.options]\r\nbytes_max = '2GiB'\r\nMessages-Max = 1e4\r\nconcurrency = '7'\r\n\
         lease_ms = '1m 30s'\r\nttl_ms = '5000'\r\nkey_batches = 'on'\r\nfull_policy = 'Hold'\r\n\
         keep_bytes = '18446744073709551615'",
    )
    .well();
    let exported = export();
    let lines = "bytes_max = 2147483648;messages_max = 10000;concurrency = 7;lease_ms = 90000;\
        ttl_ms = 5000;key_batches = true;full_policy = \"hold\";single_active = true;news.*";
    lines.split(';').for_each(|line| assert!(exported.contains(line), "{line} in {exported}"));
    assert!(apply(&exported).stderr.contains("made 0 changes"));
    for (text, words) in [
        ("", "defines no queue"),
        ("# to do\n", "defines no queue"),
        ("[queues.b]\noptions.bytes_max = '1,5GiB'", "line 2: queues.b.options.bytes_max"),
        ("[queues.b]\n\noptions.messages_max = 10.000", "line 3"),
        ("[queues.b.options]\nlease_ms = 5\nLease-Ms = 6", "duplicate"),
        ("[queues.b.options]\nlease = 5", "the options are"),
        ("[queues.b.options]\nlevel = \u{201c}memory\u{201d}", "typographic quote"),
    ] {
        assert!(apply(text).one_line(1).contains(words), "{text}");
    }
    assert_eq!(export(), exported);
}
