//! A stream of long messages uses the memory of those before: after the first ones next to nothing
//! is allocated for a thousand more.

use crate::{ALLOCATOR, Client, alone, take};
use ringway_protocol::Tag;
use ringway_protocol::request::{Download, Put, Range, Upload, encode_settle};
use ringway_protocol::{
    Attribute, BlobId, Kind, LeaseId, QueueId, Records, Reply, Request, record,
};
use stats_alloc::Region;

const CHUNK: usize = 64 << 10;
const MESSAGE_BYTES: usize = 200_000;
const MESSAGES: usize = 1_000;
/// Bytes that may be allocated for a thousand messages, which have 200,000,000.
const ALLOCATED_BYTES_MAX: usize = 1 << 20;
/// Bytes of that which may be left.
const GROWTH_BYTES_MAX: usize = 64 << 10;

/// A connection that sends from memory of its own, too.
struct Peer {
    client: Client,
    out: Vec<u8>,
}

impl Peer {
    fn add(&mut self, request: Request<'_>) {
        request.encode(0, 1, &mut self.out);
    }

    fn send(&mut self) {
        self.client.say(&self.out);
        self.out.clear();
    }

    /// One message up, through the queue, down and away.
    fn pass(&mut self, queue: QueueId, content: &[u8], record: &mut Vec<u8>) {
        let mut blob = BlobId::NONE;
        for (number, bytes) in content.chunks(CHUNK).enumerate() {
            let (offset, total) = ((number * CHUNK) as u64, content.len() as u64);
            self.add(Request::Upload(Upload { queue, blob, offset, total, bytes }));
            self.send();
            blob = self.client.read(|reply| match reply {
                Reply::Uploaded { blob, .. } => blob,
                other => panic!("{other:?}"),
            });
        }
        record.clear();
        let length = content.len() as u64;
        record::write(record, &[Attribute::Blob { id: blob, length }], b"");
        let records = Records::parse(record, 1).expect("a record");
        self.add(Request::Put(Put::new(queue, records)));
        self.add(Request::Take(take(queue, 1)));
        for offset in (0..length).step_by(CHUNK) {
            let length = CHUNK as u32;
            self.add(Request::Download(Download { queue, blob, offset, length }));
        }
        self.send();
        self.client.read(|reply| assert!(matches!(reply, Reply::Put(_)), "{reply:?}"));
        let lease = self.client.read(|reply| match reply {
            Reply::Delivery(delivery) => delivery.lease,
            other => panic!("{other:?}"),
        });
        for chunk in content.chunks(CHUNK) {
            self.client.read(|reply| match reply {
                Reply::Downloaded { bytes, .. } => assert!(bytes == chunk, "as it was sent"),
                other => panic!("{other:?}"),
            });
        }
        self.settle(queue, lease);
    }

    fn settle(&mut self, queue: QueueId, lease: LeaseId) {
        let all = [Range { first: 0, count: 1 }];
        encode_settle(Kind::Ack, (queue, lease), &all, Tag::new(0, 1), &mut self.out);
        self.send();
        self.client.read(|reply| match reply {
            Reply::Settled(settled, _) => assert_eq!(settled.settled, 1),
            other => panic!("{other:?}"),
        });
    }
}

#[test]
fn a_thousand_long_messages_allocate_next_to_nothing() {
    let _alone = alone();
    let plane = crate::plane();
    let (content, mut record) = (vec![7; MESSAGE_BYTES], Vec::new());
    for shard in [0, 1] {
        let mut client = Client::connect(&plane, 0);
        let queue = client.queue_on(shard, "long");
        let mut peer = Peer { client, out: Vec::with_capacity(1 << 20) };
        (0..50).for_each(|_| peer.pass(queue, &content, &mut record));
        let region = Region::new(ALLOCATOR);
        (0..MESSAGES).for_each(|_| peer.pass(queue, &content, &mut record));
        let counted = region.change();
        let allocated = counted.bytes_allocated;
        let growth = allocated.saturating_sub(counted.bytes_deallocated);
        let is_little = allocated <= ALLOCATED_BYTES_MAX && growth <= GROWTH_BYTES_MAX;
        assert!(is_little, "to shard {shard}: {counted:?}");
    }
}
