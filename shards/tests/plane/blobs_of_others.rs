//! Users who may take from other queues cannot read a long message, although its blob has a number
//! that can be guessed.

use crate::blobs::{content, is_there, put, take_one, upload};
use crate::peer::{Peer, name_on};
use ringway_protocol::request::{Publish, Upload};
use ringway_protocol::{Attribute, Code, QueueId, Records, Reply, Request, record};
use ringway_shards::plane::{Plane, PlaneConfig};
use ringway_shards::users::{Permissions, Scope, User, hash};

const LENGTH: usize = 70_000;

/// A plane whose users each have queues below their own name. `reader` may also take from the
/// queues of `owner`.
fn guarded() -> Plane {
    let scopes = |names: &[&str]| names.iter().map(|name| Scope::new(name).unwrap()).collect();
    let user = |name: &str, taken: &[&str]| User {
        name: name.to_owned(),
        token: Some(hash(name.as_bytes())),
        permissions: Permissions {
            put: scopes(&[name, "shared"]),
            take: scopes(taken),
            administer: scopes(&[name]),
            operate: false,
        },
        ..User::default()
    };
    let users = vec![
        user("owner", &["owner"]),
        user("other", &["other"]),
        user("reader", &["reader", "owner"]),
    ];
    let config = PlaneConfig { shards: 2, users: Some(users), ..PlaneConfig::default() };
    Plane::start(config).expect("this host can run it")
}

fn connect(plane: &Plane, user: &str) -> Peer {
    Peer::silent(plane.address()).greeted_as(user.as_bytes(), Some(0))
}

#[test]
fn only_who_may_take_a_long_message_can_read_it() {
    for shard in 0..2 {
        let plane = guarded();
        let declare = |peer: &mut Peer, stem: &str| -> QueueId {
            peer.declare(&name_on(shard, 2, &format!("{stem}/queue")))
        };
        let [mut owner, mut other, mut reader] =
            ["owner", "other", "reader"].map(|user| connect(&plane, user));
        let (own, foreign) = (declare(&mut owner, "owner"), declare(&mut other, "other"));
        let copies = declare(&mut reader, "reader");
        let blob = upload(&mut owner, own, &content(LENGTH));
        let length = LENGTH as u64;
        // Before a message refers to it, and after that.
        for _ in 0..2 {
            assert!(!is_there(&mut other, foreign, blob));
            assert_eq!(put(&mut other, foreign, blob, length).code(), Code::NoSuchBlob);
            let more = Upload { queue: foreign, blob, offset: length, total: 0, bytes: b"more" };
            assert_eq!(other.ask(Request::Upload(more)).code(), Code::NoSuchBlob);
            assert!(is_there(&mut owner, own, blob));
            assert!(is_there(&mut reader, own, blob));
            assert_eq!(put(&mut owner, own, blob, length).code(), Code::Ok);
        }
        // Who may read it can send it on, and then it can be read there, too.
        assert_eq!(put(&mut reader, copies, blob, length).code(), Code::Ok);
        assert_eq!(take_one(&mut reader, copies).1, blob);
    }
}

#[test]
fn a_publish_cannot_copy_a_long_message_of_others() {
    use ringway_protocol::Pattern;
    use ringway_protocol::request::Binding;
    let plane = guarded();
    let [mut owner, mut other] = ["owner", "other"].map(|user| connect(&plane, user));
    let own = owner.declare(&name_on(0, 2, "owner/queue"));
    let foreign = other.declare(&name_on(0, 2, "other/queue"));
    let pattern = Pattern::new("other.*").expect("a valid pattern");
    let bound = other.ask(Request::Bind(Binding { queue: foreign, pattern }));
    assert_eq!(bound.code(), Code::Ok);
    let theirs = upload(&mut owner, own, &content(LENGTH));
    assert_eq!(put(&mut owner, own, theirs, LENGTH as u64).code(), Code::Ok);
    let mine = upload(&mut other, foreign, &content(LENGTH));
    for (blob, stored) in [(theirs, 0), (mine, 1)] {
        let mut message = Vec::new();
        record::write(&mut message, &[Attribute::Blob { id: blob, length: LENGTH as u64 }], b"");
        let records = Records::parse(&message, 1).expect("a record");
        let received = other.ask(Request::Publish(Publish { name: "other.news", records }));
        let Reply::Published(published) = received.reply() else { panic!("{received:?}") };
        assert_eq!((published.matched, published.stored), (1, stored));
    }
}
