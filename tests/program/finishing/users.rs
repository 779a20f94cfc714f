//! Users cannot reach each other's results, and a consumer needs only the permission to take.

use ringway_client::{BrowseOptions, Options};

use super::*;
use crate::command::run;

/// Starts a server with these users, and returns a client for each.
fn serve<const N: usize>(users: [&str; N]) -> (Server, [Client; N], tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("users.toml");
    let file = ["--users", file.to_str().expect("a path")];
    let tokens = users.map(|user| {
        let words: Vec<&str> = user.split(' ').collect();
        run(&[&["token", "create"], &words[..], &file].concat()).well().trim().to_owned()
    });
    let server = Server::start(&[&["--shards", "2"][..], &file].concat());
    let clients = tokens.map(|token| server.client_with(&Options { token, ..Options::default() }));
    (server, clients, folder)
}

fn code<T>(result: Result<T, Error>) -> Option<Code> {
    result.err().and_then(|error| error.code())
}

const A: &str =
    "a --put a --take a --administer a --take ringway-replies --administer ringway-replies";
const B: &str =
    "b --put b --take b --administer b --take ringway-replies --administer ringway-replies";

#[test]
fn a_reply_queue_belongs_to_its_user() {
    let (_server, [a, b, worker], _folder) = serve([A, B, "worker --take b"]);
    let (jobs, own) = (b.declare("b", None).expect("made"), a.declare("a", None).expect("made"));
    let name = "ringway-replies/inbox";
    let inbox = b.declare(name, None).expect("made");
    assert_ne!(a.declare(name, None).expect("made"), inbox);
    put(&b, jobs, call(name)).expect("put");
    let taken = take(&worker, "b");
    let full = text(&taken, Some(REPLY_TO));
    assert_eq!(finish(&worker, &taken, Outcome::Done(b"secret")), Ok(1));
    for other in [&a, &worker] {
        assert_eq!(code(other.open(&full)), Some(Code::Forbidden));
        assert_eq!(code(other.take(inbox, &TakeOptions::default())), Some(Code::NoSuchQueue));
        assert_eq!(code(other.pause(inbox, Paused::Takes)), Some(Code::NoSuchQueue));
        assert_eq!(code(other.delete(inbox)), Some(Code::NoSuchQueue));
        assert!(other.list("ringway-").expect("a list").iter().all(|queue| queue.name != full));
    }
    assert_eq!(code(put(&a, own, call(&full))), Some(Code::Forbidden));
    assert_eq!(text(&take(&b, name), None), "secret");
    let names = |prefix| b.list(prefix).expect("a list").into_iter().map(|queue| queue.name);
    assert_eq!([names("").collect::<Vec<_>>(), names("ringway-").collect()], [["b"], [&full]]);
}

#[test]
fn a_caller_is_told_which_permissions_it_lacks() {
    let (_server, [a, caller], _folder) = serve([A, "caller --put a"]);
    a.declare("a", None).expect("made");
    let jobs = caller.open("a").expect("it may put");
    let error = caller.request(jobs, b"job", Duration::from_secs(60)).expect_err("refused");
    assert!(error.to_string().contains("'administer' for ringway-replies"), "{error}");
}

#[test]
fn the_server_answers_only_where_the_producer_or_the_consumer_may_put() {
    let reader = "reader --put a --take b";
    let (_server, [a, b, reader, both], _folder) = serve([A, B, reader, "both --take a --put b"]);
    let jobs = a.declare("a", None).expect("made");
    b.declare("b", None).expect("made");
    for (client, to) in [(&a, "b"), (&a, "b.cash.flow"), (&reader, "b.cash.flow")] {
        assert_eq!(code(put(client, jobs, call(to))), Some(Code::Forbidden), "{to}");
    }
    put(&reader, jobs, call("b")).expect("it may take the answer");
    let taken = take(&a, "a");
    assert_eq!(finish(&a, &taken, Outcome::Done(b"x")), Err(Code::Forbidden));
    a.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected");
    take(&a, "a.dead");
    put(&reader, jobs, call("b")).expect("it may take the answer");
    assert_eq!(finish(&both, &take(&both, "a"), Outcome::Done(b"allowed")), Ok(1));
    assert_eq!(text(&take(&reader, "b"), None), "allowed");
    assert_eq!(figure(&b, "b", "messages"), 1);
}

#[test]
fn a_report_is_visible_to_those_who_may_see_its_queue() {
    let (_server, [a, b, worker], _folder) = serve([A, B, "worker --take b"]);
    a.report(a.declare("a", None).expect("made"), r#"{"queue":"b"}"#).expect("reported");
    let jobs = b.declare("b", None).expect("made");
    assert_eq!(code(worker.report(jobs, "[]")), Some(Code::InvalidOption));
    let seen = |client: &Client| -> Vec<Vec<u8>> {
        let reports = client.open("ringway-workers");
        let reports = reports.and_then(|queue| client.browse(queue, &BrowseOptions::default()));
        reports.iter().flatten().map(|report| report.record().payload.to_vec()).collect()
    };
    until("the report arrives", || {
        worker.report(jobs, r#"{"pid":7}"#).expect("reported");
        !seen(&b).is_empty()
    });
    assert!(seen(&b).iter().all(|report| report == br#"{"pid":7,"queue":"b"}"#));
    assert!(seen(&a).iter().all(|report| report == br#"{"queue":"a"}"#));
    let reports = a.open("ringway-workers").expect("found");
    assert_eq!(code(a.take(reports, &TakeOptions::default())), Some(Code::NoSuchQueue));
}
