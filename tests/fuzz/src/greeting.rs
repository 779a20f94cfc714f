//! The first message of an unknown peer, and the server's answer.

use ringway_protocol::greeting::{Greet, Welcome};

use crate::{bounded, reply_bytes_max};

pub fn check(input: &[u8]) {
    let mut written = Vec::new();
    if let Ok(greet) = bounded(0, || Greet::decode(input)) {
        assert!(greet.token.len() <= 1024);
        assert!(greet.agree().is_ok_and(|version| (1..=6).contains(&version)));
        greet.encode(&mut written);
        assert_eq!(written, input, "{greet:?}");
    }
    written.clear();
    if let Ok(welcome) = bounded(reply_bytes_max(input), || Welcome::decode(input)) {
        assert!(usize::from(welcome.shard) < welcome.shards);
        welcome.encode(&mut written);
        assert_eq!(Welcome::decode(&written), Ok(welcome));
    }
}
