//! `ringway data repair`: damage costs only the damaged messages, and is never silent.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringway_client::{GroupFlags, NewMessage, Retry, Start, TakeOptions};
use serde_json::Value;

use super::{Data, batch_of, damage, drain, flip, shorten_logs, write_checkpoints};
use crate::command::{run, setting};

const FLAGS: [&str; 2] = ["--shards=2", "--spin=0s"];
const QUEUES: [&str; 3] = ["a", "b", "c"];

fn payload(number: usize) -> String {
    format!("<{number:5}>").repeat(40)
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

/// Returns the report and the new directory, which must be valid.
fn repair(data: &Data) -> (Value, Data) {
    repair_with(data, &[])
}

fn repair_with(data: &Data, flags: &[&str]) -> (Value, Data) {
    let new = Data::new();
    let words = ["data", "repair", text(data.path()), "--to", text(new.path()), "--json"];
    let ran = run(&[&words, flags].concat());
    let report = serde_json::from_str(&ran.stdout).expect("one document");
    assert_eq!(ran.code, Some(admits_a_loss(&report).into()), "{ran:?}");
    run(&["data", "check", text(new.path())]).well();
    (report, new)
}

fn admits_a_loss(report: &Value) -> bool {
    report["lost"][0].is_object() || report["incomplete_partitions"][0].is_number()
}

/// Returns the messages of all queues, including those that have got another name.
fn emptied(data: &Data) -> Vec<String> {
    let server = data.serve(&FLAGS);
    let client = server.client();
    let queues = client.list("").expect("listed");
    queues.iter().flat_map(|it| drain(&client, it.queue, Duration::ZERO)).collect()
}

#[test]
fn the_messages_around_a_damaged_one_are_recovered() {
    for has_checkpoint in [false, true] {
        let data = Data::new();
        let server = data.serve(&FLAGS);
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        (0..100).for_each(|number| _ = client.put(queue, &[payload(number)]).expect("put"));
        let ten = TakeOptions { messages_max: 10, acknowledged: true, ..Default::default() };
        client.take(queue, &ten).expect("taken");
        data.kill(server);
        if has_checkpoint {
            write_checkpoints(data.path());
        }
        damage(data.path(), payload(50).as_bytes());
        let (report, new) = repair(&data);
        let lost = |end: &str| report["lost"][0][end].as_u64().expect("a sequence") as usize;
        let lost = lost("first")..=lost("last");
        let most = if has_checkpoint { 16 } else { 1 };
        assert!(lost.contains(&50) && lost.clone().count() <= most, "{report}");
        let expected = (10..100).filter(|number| !lost.contains(number)).map(payload);
        assert_eq!(emptied(&new), Vec::from_iter(expected));
    }
}

#[test]
fn a_bit_in_a_large_batch_or_a_long_message_is_corrected_only_on_request() {
    for has_checkpoint in [false, true] {
        let data = Data::new();
        let server = data.serve(&FLAGS);
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        let batch = Vec::from_iter((0..500).map(payload));
        client.put(queue, &batch).expect("put");
        let long = String::from_iter((500..800).map(payload));
        client.put_long(queue, &NewMessage::new(""), long.as_bytes()).expect("put");
        data.kill(server);
        if has_checkpoint {
            write_checkpoints(data.path());
        }
        [250, 600].into_iter().for_each(|it| flip(data.path(), payload(it).as_bytes(), 4));
        let (report, _) = repair(&data);
        assert!(report["corrected"][0].is_null() && admits_a_loss(&report), "{report}");
        assert!(report["damaged"].to_string().contains("--trust bit"), "{report}");
        let (report, new) = repair_with(&data, &["--trust=bit"]);
        assert!(report["corrected"][1].is_object() && report["messages"] == 501, "{report}");
        assert_eq!(emptied(&new)[..500], batch);
    }
}

#[test]
fn messages_survive_the_damage_of_their_queue_in_the_checkpoint() {
    let data = Data::new();
    let server = data.serve(&FLAGS);
    let client = server.client();
    let [jobs, junk] = ["invoices", "junk"].map(|it| client.declare(it, None).expect("declared"));
    client.create_group(jobs, "audit", Start::Earliest, GroupFlags::default()).expect("created");
    for number in 0..50 {
        client.put(jobs, &[payload(number)]).expect("put");
        client.put(junk, &[[0; 9_000]]).expect("put");
    }
    client.put_long(jobs, &NewMessage::new(""), &[7; 70_000]).expect("put");
    client.delete(junk).expect("deleted");
    data.kill(server);
    write_checkpoints(data.path());
    let files = fs::read_dir(data.path()).expect("the test's own folder").flatten();
    let path = files.map(|it| it.path()).find(|it| text(it).contains("checkpoint-")).unwrap();
    // A large checkpoint has none.
    fs::remove_file(data.path().join("copy-of-checkpoint")).expect("it was written");
    let mut bytes = fs::read(&path).expect("it was written");
    let at = bytes.windows(8).position(|it| it == b"invoices").expect("it has the queue");
    // A byte of its options.
    bytes[at - 96] ^= 3;
    fs::write(path, bytes).expect("the test's own file");
    let (report, new) = repair(&data);
    let lost = report["lost"].as_array().expect("a list");
    assert!(lost.iter().any(|it| it["what"] == "group" && it["name"] == "audit"), "{report}");
    let found = emptied(&new);
    assert_eq!(found.len(), 51, "{report}");
    assert_eq!(found[..50], Vec::from_iter((0..50).map(payload)));
}

#[test]
fn a_check_warns_of_damage_in_the_files_that_help_a_repair() {
    let (data, backup) = (Data::new(), Data::new());
    let server = data.serve(&FLAGS);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    (0..100).for_each(|number| _ = client.put(queue, &[payload(number)]).expect("put"));
    data.kill(server);
    write_checkpoints(data.path());
    run(&["data", "backup", text(data.path()), text(backup.path())]).well();
    for folder in [data.path(), backup.path()] {
        let check = || run(&["data", "check", text(folder)]).well();
        assert!(!check().contains("warning"));
        for (name, at) in
            [("manifest", 40), ("copy-of-checkpoint", 40), ("copy-of-checkpoint", 150)]
        {
            let (path, whole) = (folder.join(name), fs::read(folder.join(name)).expect("written"));
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            fs::write(&path, bytes).expect("the test's own file");
            assert!(check().contains(&format!("warning: {}", path.display())), "{name} at {at}");
            fs::write(&path, whole).expect("the test's own file");
        }
    }
}

/// Returns why a server does not start with a directory, whose check must fail too.
fn refusal(data: &Data) -> String {
    assert_ne!(run(&["data", "check", text(data.path())]).code, Some(0));
    let flags = ["serve", "--listen=127.0.0.1:0", "--until-stdin-ends", "--data"];
    let said = run(&[&flags[..], &[text(data.path())]].concat()).one_line(78);
    assert!(said.contains("damaged at byte") && said.contains("ringway data repair"), "{said}");
    said
}

/// Harms a file from an offset on, in each way after the other. Calls `check` each time.
fn harm(path: &Path, at: usize, check: impl Fn(&str)) {
    let whole = fs::read(path).expect("the test's own file");
    let (mut changed, mut zeroed) = (whole.clone(), whole.clone());
    changed[at] ^= 3;
    zeroed[at..].fill(0);
    for (how, bytes) in [("changed", &changed[..]), ("zeroed", &zeroed), ("cut", &whole[..at])] {
        fs::write(path, bytes).expect("the test's own file");
        check(how);
    }
    fs::remove_file(path).expect("the test's own file");
    check("deleted");
    fs::write(path, whole).expect("the test's own file");
}

/// Returns the file that has some bytes, and their offset.
fn find(data: &Data, name: &str, wanted: &[u8]) -> (PathBuf, usize) {
    let files = fs::read_dir(data.path()).expect("the test's own folder").flatten();
    let mut files = files.filter(|it| it.file_name().to_string_lossy().starts_with(name));
    let place = |path: PathBuf| {
        let at = fs::read(&path).ok()?.windows(wanted.len()).position(|it| it == wanted)?;
        Some((path, at))
    };
    files.find_map(|file| place(file.path())).expect("a file has them")
}

#[test]
fn the_lost_end_of_a_log_is_not_taken_for_a_crash() {
    let data = Data::new();
    for numbers in [0..1, 1..3] {
        let server = data.serve(&FLAGS);
        let queue = server.client().declare("jobs", None).expect("declared");
        numbers.for_each(|it| _ = server.client().put(queue, &[payload(it)]).expect("put"));
        server.signal("TERM");
        assert_eq!(server.ended().0.code(), Some(0));
    }
    let (path, at) = find(&data, "log-", payload(2).as_bytes());
    harm(&path, at, |how| {
        assert!(refusal(&data).contains(text(&path)), "{how}");
        let (report, new) = repair(&data);
        assert!(report["damaged"][0].is_object(), "{how}: {report}");
        let left = if how == "deleted" { 0..1 } else { 0..2 };
        assert_eq!(emptied(&new), Vec::from_iter(left.map(payload)), "{how}");
    });
}

#[test]
fn a_queue_that_is_lost_without_a_trace_is_reported() {
    let data = Data::new();
    let server = data.serve(&["--shards=1", "--spin=0s"]);
    let client = server.client();
    for (number, name) in ["early", "vanishes", "late"].into_iter().enumerate() {
        client.put(client.declare(name, None).expect("declared"), &[payload(number)]).expect("put");
    }
    server.signal("TERM");
    assert_eq!(server.ended().0.code(), Some(0));
    let check = |how: &str| {
        let (report, new) = repair(&data);
        assert!(admits_a_loss(&report), "{how}: {report}");
        assert!(!emptied(&new).contains(&payload(1)), "{how}");
        let other = Data::new();
        let said = run(&["data", "repair", text(data.path()), "--to", text(other.path())]).stdout;
        assert!(said.contains("no queue, group or schedule is missing"), "{how}: {said}");
    };
    let [(path, first), (_, second)] = [0, 1].map(|it| find(&data, "log-", payload(it).as_bytes()));
    let (whole, length) = (fs::read(&path).expect("it was written"), payload(0).len());
    let mut with_hole = whole.clone();
    let next_entry = (first + length).next_multiple_of(8);
    with_hole[next_entry..second + length].fill(0);
    let zeros = vec![0; whole.len()];
    for (how, bytes) in
        [("cut", &whole[..next_entry]), ("hole", &with_hole), ("empty", &[]), ("zeros", &zeros)]
    {
        fs::write(&path, bytes).expect("the test's own file");
        check(how);
    }
    fs::remove_file(path).expect("the test's own file");
    check("deleted");
}

#[test]
fn a_damaged_checkpoint_or_file_of_settings_costs_nothing() {
    let data = Data::new();
    let server = data.serve(&FLAGS);
    let client = server.client();
    let queue = client.declare("invoices", None).expect("declared");
    client.create_group(queue, "audit", Start::Earliest, GroupFlags::default()).expect("created");
    (0..20).for_each(|number| _ = client.put(queue, &[payload(number)]).expect("put"));
    let ten = TakeOptions { messages_max: 10, acknowledged: true, ..Default::default() };
    client.take(queue, &ten).expect("taken");
    data.kill(server);
    write_checkpoints(data.path());
    for (path, at) in [find(&data, "checkpoint-", b"invoices"), (data.path().join("settings"), 17)]
    {
        harm(&path, at, |how| {
            assert!(refusal(&data).contains(text(&path)), "{how}");
            let (report, new) = repair(&data);
            assert!(report["damaged"][0].is_object() && report["lost"][0].is_null(), "{report}");
            assert_eq!(report["messages"], 20, "the group has all: {how}: {report}");
            assert_eq!(emptied(&new), Vec::from_iter((10..20).map(payload)), "{how}");
        });
    }
}

#[test]
fn no_file_is_lost_with_its_messages_in_silence() {
    let data = Data::new();
    let fill = |names: [&str; 2]| {
        let server = data.serve(&FLAGS);
        let client = server.client();
        for name in names {
            client.put(client.declare(name, None).expect("declared"), &[name; 10]).expect("put");
        }
        server.signal("TERM");
        assert_eq!(server.ended().0.code(), Some(0));
    };
    fill(["a", "b"]);
    // The logs after this checkpoint count their entries from 1, so they show no gap.
    run(&["data", "repartition", text(data.path()), "--partitions=8"]).well();
    fill(["b", "c"]);
    fs::remove_file(data.path().join("copy-of-checkpoint")).expect("it was written");
    shorten_logs(data.path());
    let files = fs::read_dir(data.path()).expect("the test's own folder").flatten();
    let paths = files.map(|it| it.path()).filter(|it| text(it).ends_with(".ringway"));
    for path in Vec::from_iter(paths) {
        let bytes = fs::metadata(&path).expect("it exists").len() as usize;
        for at in [0, bytes / 2] {
            harm(&path, at, |how| {
                let (report, _) = repair(&data);
                let messages = report["messages"].as_u64().expect("a number");
                assert!(messages == 40 || admits_a_loss(&report), "{how} {path:?}: {report}");
                let has_logs = text(&path).contains("checkpoint-");
                assert!(messages >= 20 || !has_logs, "{how} {path:?}: {report}");
            });
        }
    }
}

#[test]
fn a_checkpoint_and_its_copy_make_up_for_each_other() {
    let data = Data::new();
    let server = data.serve(&FLAGS);
    let client = server.client();
    for name in ["invoices", "reminders"] {
        client.put(client.declare(name, None).expect("declared"), &[name]).expect("put");
    }
    data.kill(server);
    write_checkpoints(data.path());
    for (path, at) in [find(&data, "checkpoint-", b"invoices"), find(&data, "copy", b"reminders")] {
        File::options().write(true).open(path).unwrap().write_all_at(b"?", at as u64).unwrap();
    }
    let (report, _) = repair(&data);
    assert!(report["damaged"][1].is_object() && report["lost"][0].is_null(), "{report}");
    assert_eq!(report["messages"], 2, "{report}");
}

/// Puts, takes and rejects at random. Returns the payloads that are left.
fn work(data: &Data, numbers: std::ops::Range<usize>, left: &mut BTreeSet<String>) {
    let mut random = fastrand::Rng::with_seed(numbers.start as u64);
    let server = data.serve(&FLAGS);
    let client = server.client();
    let queues = QUEUES.map(|name| client.declare(name, None).expect("declared"));
    for number in numbers {
        let (queue, message) = (queues[random.usize(..3)], NewMessage::new(payload(number)));
        let message = match random.u8(..6) {
            0 => message.key(random.u8(..4).to_string()),
            1 => message.priority(2),
            2 => message.delay(Duration::from_millis(1)),
            3 => message.id(number.to_string()),
            _ => message,
        };
        client.put_batch(queue, &batch_of(&message)).expect("put");
        left.insert(payload(number));
        if random.u8(..4) > 0 {
            continue;
        }
        let taken = client.take(queue, &TakeOptions { messages_max: 1, ..Default::default() });
        let taken = taken.expect("taken");
        let Some(message) = taken.messages().next() else { continue };
        if random.u8(..4) == 0 {
            client.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected");
        } else {
            left.remove(&*String::from_utf8_lossy(message.record.payload));
            client.ack(&taken, &[taken.all()]).expect("settled");
        }
    }
    data.kill(server);
}

#[test]
fn any_damage_leaves_a_valid_directory_and_is_reported() {
    let (original, mut left) = (Data::new(), BTreeSet::new());
    work(&original, 0..200, &mut left);
    write_checkpoints(original.path());
    work(&original, 200..400, &mut left);
    let put = BTreeSet::from_iter((0..400).map(payload));
    let mut random = fastrand::Rng::with_seed(setting("SEED", 1));
    for round in 0..setting("REPAIRS", 20) {
        let data = Data::new();
        let mut files = Vec::new();
        for entry in fs::read_dir(original.path()).expect("the test's own folder").flatten() {
            let copy = data.path().join(entry.file_name());
            let bytes = fs::copy(entry.path(), &copy).expect("there is room");
            let is_used = bytes > 600 && copy.extension().is_some_and(|it| it == "ringway");
            files.extend(is_used.then_some((copy, bytes)));
        }
        files.sort();
        let (path, bytes) = &files[random.usize(..files.len())];
        let (at, mut noise) = (random.u64(..*bytes), vec![random.u8(..); 1 << random.u8(..10)]);
        let is_bit = round % 4 == 3;
        // The last write before a kill may look incomplete.
        let mut after = fs::read(path).unwrap().into_iter().skip(at as usize + 512);
        let is_at_end = text(path).contains("log-") && after.all(|byte| byte == 0);
        if is_bit {
            noise = vec![fs::read(path).unwrap()[at as usize] ^ (1 << (noise[0] % 8))];
        }
        File::options().write(true).open(path).unwrap().write_all_at(&noise, at).unwrap();
        let (report, new) = repair_with(&data, if is_bit { &["--trust=bit"] } else { &[] });
        let found = BTreeSet::from_iter(emptied(&new));
        let context = format!("round {round}: {} at {at} of {path:?}: {report}", noise.len());
        assert!(found.is_subset(&put), "{context}");
        assert!(found == left || is_at_end || report["damaged"][0].is_object(), "{context}");
        let most = if is_bit { 1 } else { 30 };
        let most = if text(path).contains("checkpoint-") { 0 } else { most };
        let missing = left.difference(&found).count();
        assert!(missing <= most && (missing <= 1 || admits_a_loss(&report)), "{context}");
    }
}
