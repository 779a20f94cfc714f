//! Single puts that arrive together are stored as one batch, which clients must not notice.

use crate::peer::{Peer, batch, plane};
use ringway_protocol::request::Put;
use ringway_protocol::{Code, FullPolicy, QueueOptions, Records, Reply, Request};

/// The sequence of a put after that of the first one, or the code of its refusal.
type Outcome = Result<u64, Code>;

/// Puts messages of many lengths to a new queue, and now and then one to another queue. Returns the
/// outcomes, and what the queue holds afterwards.
fn outcomes(options: QueueOptions, together: bool) -> (Vec<Outcome>, Vec<Vec<u8>>) {
    let plane = plane(1);
    let mut peer = Peer::connect(plane.address());
    let declared = peer.ask(Request::Declare { name: "jobs", options: Some(options) });
    let Reply::Declared { queue, .. } = declared.reply() else { panic!("{declared:?}") };
    let (other, first) = (peer.declare("other"), peer.put(queue, &[b"first"]));
    let (mut bytes, mut replies) = (Vec::new(), Vec::new());
    for number in 0..600_u32 {
        let length = if number % 97 == 96 { 2_000 } else { number as usize % 50 };
        let record = batch(&[&vec![number as u8; length]]);
        let records = Records::parse(&record, 1).expect("a record");
        let to = if number % 211 == 210 { other } else { queue };
        Request::Put(Put::new(to, records)).encode(number % 3, number, &mut bytes);
        if !together {
            peer.say(&std::mem::take(&mut bytes));
            replies.push(peer.next());
        }
    }
    peer.say(&bytes);
    replies.extend((replies.len()..600).map(|_| peer.next()));
    let mut outcomes = Vec::new();
    for (number, received) in (0..).zip(replies) {
        assert_eq!((received.header.stream, received.header.request), (number % 3, number));
        outcomes.push(match received.reply() {
            Reply::Put(receipt) if receipt.count == 1 => {
                Ok(receipt.first_sequence.wrapping_sub(first))
            }
            _ => Err(received.code()),
        });
    }
    (outcomes, peer.drain(queue))
}

#[test]
fn puts_have_the_same_results_together_as_one_after_the_other() {
    let usual = QueueOptions::default();
    let drops = QueueOptions { full_policy: FullPolicy::DropOldest, ..usual };
    for (options, is_refused) in [
        (usual, false),
        (QueueOptions { messages_max: 150, ..usual }, true),
        (QueueOptions { messages_max: 150, ..drops }, false),
        (QueueOptions { ttl_ms: 600_000, dedup_ms: 600_000, ..usual }, false),
    ] {
        let alone = outcomes(options, false);
        assert_eq!(alone.0.contains(&Err(Code::QueueFull)), is_refused, "{options:?}");
        assert!(outcomes(options, true) == alone, "{options:?}");
    }
}
