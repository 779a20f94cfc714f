//! Replies: decoding allocates in proportion to the input, and encoding an accepted reply again
//! gives the same bytes.

use ringway_protocol::frame::REPLY;
use ringway_protocol::reply::{Delivery, Receipt, Settlement};
use ringway_protocol::{Kind, Reply};

use crate::{bounded, bytes_of, one_frame, reply_bytes_max};

pub fn check(input: &[u8]) {
    let Some(frame) = one_frame(input) else { return };
    let allowed = reply_bytes_max(frame.body);
    let decoded = bounded(allowed, || Reply::decode(frame));
    if let Some(receipt) = Receipt::of_plain(frame) {
        assert!(matches!(decoded, Ok(Reply::Put(it)) if it == receipt));
    }
    if let Some(delivery) = Delivery::of_single(frame) {
        assert!(matches!(decoded, Ok(Reply::Delivery(it)) if it == delivery));
    }
    if let Some(settlement) = Settlement::of_complete(frame) {
        assert!(matches!(decoded, Ok(Reply::Settled(it, _)) if it == settlement));
    }
    let Ok(reply) = decoded else { return };
    let kind = Kind::from_number(frame.header.kind & !REPLY).expect("its reply was accepted");
    let mut written = Vec::new();
    reply.encode(kind, frame.header.tag(), &mut written);
    // A welcome has texts that are ignored.
    assert!(matches!(reply, Reply::Welcome(_)) || written == bytes_of(frame), "{reply:?}");
    match reply {
        Reply::Figures(figures) => {
            assert!(figures.rows().flatten().count() * 8 <= frame.body.len());
        }
        Reply::Put(receipt) | Reply::Transferred(_, receipt) => {
            let counts = receipt.runs().map(|run| u64::from(run.count));
            assert_eq!(counts.sum::<u64>(), u64::from(receipt.count));
        }
        Reply::Groups(groups) => {
            let figures: usize = groups.iter().map(|entry| entry.figures().len()).sum();
            assert!(figures * 8 <= frame.body.len());
            assert_eq!(groups.iter().count(), groups.count() as usize);
        }
        Reply::Browsed(page) => assert_eq!(page.iter().count(), page.count() as usize),
        Reply::Bindings(page) => assert_eq!(page.iter().count(), page.count() as usize),
        _ => {}
    }
}
