//! Commands reach the dead letters that have left `NAME.dead`.

use ringway_client::Batch;

use super::*;

/// Runs `ringway queue` with each of the lines, which `;` separates.
fn run_all(server: &Server, lines: &str) {
    lines.split_terminator(';').for_each(|it| drop(command(server, &format!("queue {it}")).well()));
}

/// Lets jobs of one key die, and waits until `failed` has them.
fn let_die(server: &Server, queue: &str, ids: &[&str]) {
    let client = server.client();
    let before = messages(&client, "failed");
    for id in ids {
        client.queue(queue).put_job(&NewMessage::new(*id).id(*id).key("k")).expect("put");
    }
    wait("they are forwarded", || {
        reject_all(&client, queue);
        messages(&client, "failed") == before + ids.len() as u64
            && messages(&client, &format!("{queue}.dead")) == 0
    });
}

#[test]
fn commands_reach_a_dead_letter_wherever_it_has_gone() {
    // What happens after the deaths, where the letters are then, and whether a redrive looks there.
    for (changes, place, is_redriven) in [
        ("alter jobs --dead-letters other", "failed", true),
        (
            "alter jobs --dead-letters other;alter jobs --dead-letters=;rm other --yes",
            "failed",
            true,
        ),
        ("group create failed audit --start earliest", "failed", true),
        (
            "group create failed audit --start earliest;group rm failed default --yes",
            "failed",
            false,
        ),
        ("move failed other;declare far --spread 2;move other far;rm other --yes", "far", false),
        ("rename failed old", "old", false),
        ("rename failed old;alter jobs --dead-letters old", "old", true),
    ] {
        let data = tempfile::tempdir().expect("a temporary folder");
        let serve = || Server::start(&["--shards=3", &format!("--data={}", data.path().display())]);
        let server = serve();
        run_all(
            &server,
            "declare failed;declare other;declare jobs --track 1h --dead-letters failed",
        );
        let_die(&server, "jobs", &["left", "deleted", "retried"]);
        run_all(&server, changes);
        drop(server);
        let server = serve();
        let client = server.client();
        command(&server, "job delete jobs deleted").well();
        command(&server, "job retry jobs retried").well();
        assert_eq!([place, "jobs"].map(|it| messages(&client, it)), [1, 1], "{changes}");
        let moved = document(&server, "queue redrive jobs", 0);
        assert_eq!(moved["moved"], u64::from(is_redriven), "{changes}");
        assert_eq!(id_of(&take(&client.queue("jobs"))), "retried");
    }
}

#[test]
fn a_renamed_queue_finds_its_letters_and_not_those_of_its_successor() {
    let server = Server::start(&["--shards=1"]);
    run_all(&server, "declare failed;declare jobs --track 1h --dead-letters failed");
    let_die(&server, "jobs", &["one", "two"]);
    run_all(&server, "rename jobs tasks;declare jobs --dead-letters failed");
    let_die(&server, "jobs", &["three"]);
    command(&server, "job retry tasks two").well();
    assert_eq!(document(&server, "queue redrive tasks", 0)["moved"], 1);
    assert_eq!(["tasks", "jobs", "failed"].map(|it| messages(&server.client(), it)), [2, 0, 1]);
}

#[test]
fn the_letters_of_a_deleted_queue_share_no_chosen_id_with_the_jobs_of_its_successor() {
    for target in ["", "failed"] {
        let server = Server::start(&["--shards=1"]);
        let (client, declare) =
            (server.client(), format!("declare jobs --track 1h --dead-letters={target}"));
        run_all(
            &server,
            &format!("declare failed;{declare};put jobs a b c;purge jobs --yes;put jobs old"),
        );
        let place = if target.is_empty() { "jobs.dead" } else { "failed" };
        reject_all(&client, "jobs");
        wait("the letter has arrived", || messages(&client, place) == 1);
        run_all(&server, &format!("rm jobs --yes;{declare};redrive jobs"));
        run_all(&server, &"put jobs new;".repeat(6));
        assert_eq!(messages(&client, "jobs"), 7, "with `{target}`");
    }
}

#[test]
fn a_letter_that_only_another_group_has_holds_no_key() {
    let server = serve();
    run_all(&server, "declare failed;group create failed audit");
    run_all(&server, "declare a --dead-letters failed;declare b --dead-letters failed");
    for id in ["one", "two"] {
        let_die(&server, "b", &[id]);
        let_die(&server, "a", &[id]);
        assert_eq!(document(&server, "queue redrive a", 0)["moved"], 1);
        run_all(&server, "purge a --yes");
    }
}

#[test]
fn a_deletion_names_the_letters_that_stay_and_a_search_declares_nothing() {
    let server = Server::start(&["--shards=2", "--auto-declare"]);
    run_all(&server, "declare jobs --dead-letters gone;alter jobs --dead-letters=;redrive jobs");
    assert_eq!(server.client().list("").unwrap().len(), 1);
    run_all(&server, "put jobs x y");
    reject_all(&server.client(), "jobs");
    says(&server, "queue rm jobs --yes", 0, "jobs.dead stays, with 2 messages");
}

#[test]
fn a_letter_that_dies_again_keeps_its_first_origin() {
    let server = Server::start(&["--shards=12"]);
    run_all(&server, "declare last;declare failed --dead-letters last");
    let (jobs, client) = (tracked(&server, "--dead-letters failed"), server.client());
    let_die(&server, "jobs", &["a", "b", "c"]);
    wait("they die again", || {
        reject_all(&client, "failed");
        messages(&client, "last") == 3 && messages(&client, "failed.dead") == 0
    });
    command(&server, "job retry jobs a").well();
    command(&server, "job delete jobs b").well();
    run_all(&server, "redrive failed;redrive jobs");
    for id in ["a", "c"] {
        let taken = take(&jobs);
        assert_eq!(id_of(&taken), id);
        assert!(taken.messages().all(|it| it.record.header("ringway-queue").is_none()));
        client.ack(&taken, &[taken.all()]).unwrap();
    }
    assert_eq!(["jobs", "failed", "last"].map(|name| messages(&client, name)), [0; 3]);
}

#[test]
fn a_sequence_names_no_letter_of_a_former_target() {
    let server = serve();
    run_all(&server, "declare failed;declare jobs --dead-letters failed;put failed filler");
    let_die(&server, "jobs", &["a"]);
    run_all(&server, "alter jobs --dead-letters=;put jobs b");
    let client = server.client();
    reject_all(&client, "jobs");
    run_all(&server, "redrive jobs --sequence 1");
    assert_eq!(["jobs", "jobs.dead", "failed"].map(|name| messages(&client, name)), [1, 0, 2]);
}

#[test]
fn http_names_the_letters_that_stay_and_lists_a_spread_queue_once() {
    let server = Server::start(&["--shards=4"]);
    run_all(
        &server,
        "declare jobs --rate=;put jobs x y;declare wide --spread 4 --spread-order per-key",
    );
    (0..20).for_each(|key| run_all(&server, &format!("put wide x --key {key}")));
    reject_all(&server.client(), "jobs");
    let deleted = crate::outcomes::ask(&server, "DELETE queues/jobs", &Value::Null);
    assert_eq!(deleted["dead_letters_left"], 2);
    let listed = crate::outcomes::ask(&server, "GET queues?prefix=wide", &Value::Null);
    let entry = |name, ready| json!({ "queue": name, "ready": ready, "leased": 0 });
    assert_eq!(listed["queues"], json!([entry("wide", 20), entry("wide.dead", 0)]));
}

#[test]
fn a_job_finds_its_letter_without_the_queue_in_which_that_was_made() {
    for changes in
        ["declare aside;move jobs.dead aside;rm jobs.dead --yes", "rename jobs.dead aside"]
    {
        let server = Server::start(&["--shards=1"]);
        put(&tracked(&server, ""), "one");
        reject_all(&server.client(), "jobs");
        run_all(&server, changes);
        command(&server, "job retry jobs one").well();
        assert_eq!(["jobs", "aside"].map(|it| messages(&server.client(), it)), [1, 0], "{changes}");
    }
}

#[test]
fn a_redrive_drops_nothing_and_a_move_says_what_it_has_dropped() {
    let server = serve();
    run_all(&server, "declare jobs;put jobs a b c");
    reject_all(&server.client(), "jobs");
    run_all(&server, "alter jobs --messages-max 1 --when-full drop-oldest");
    says(&server, "queue redrive jobs", 1, "2 messages had to stay");
    says(&server, "queue move jobs.dead jobs", 0, "has dropped 2 messages");
}

#[test]
fn letters_return_in_order_from_a_target_that_was_left_and_chosen_again() {
    let server = serve();
    run_all(&server, "declare jobs;declare a;declare b");
    let client = server.client();
    for (number, target) in (1..).zip(["a", "b", "a", "b", "a"]) {
        run_all(&server, &format!("alter jobs --dead-letters {target};put jobs {number}"));
        reject_all(&client, "jobs");
        wait("it is forwarded", || messages(&client, "a") + messages(&client, "b") == number);
    }
    run_all(&server, "redrive jobs");
    assert_eq!(command(&server, "queue take jobs --count 9").well(), "1\n2\n3\n4\n5\n");
}

/// Earlier versions have moved letters without a trace, as a client does that copies one.
#[test]
fn after_a_start_a_job_finds_a_letter_whose_move_was_not_noted() {
    let folder = tempfile::tempdir().expect("a folder");
    let start = || Server::start(&["--shards=2", &format!("--data={}", folder.path().display())]);
    let server = start();
    run_all(&server, "declare jobs --track 1h;declare aside;put jobs --id a one");
    let client = server.client();
    reject_all(&client, "jobs");
    let (letters, mut copy) = (client.queue("jobs.dead").peek(1).unwrap(), Batch::default());
    let letter = letters[0].record();
    copy.push(&Vec::from_iter(letter.attributes()), letter.payload).unwrap();
    client.put_batch(client.open("aside").unwrap(), &copy).unwrap();
    client.purge(client.open("jobs.dead").unwrap()).unwrap();
    drop(server);
    let server = start();
    server.client().queue("jobs").retry_job("a").expect("found");
    assert_eq!(["jobs", "aside"].map(|it| messages(&server.client(), it)), [1, 0]);
}
