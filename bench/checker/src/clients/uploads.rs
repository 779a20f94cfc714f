//! A client that uploads blobs in chunks, and compares what their messages deliver.

use ringway_protocol::request::{Download, Upload};
use ringway_protocol::{Attribute, BlobId, QueueId, Records, Reply, Request};

use super::script::{Script, Turn};
use super::take;
use crate::parcel;

const QUEUE: [&str; 1] = ["uploads"];
/// Blobs that it compares, their bytes, and those of a chunk.
const BLOBS: u64 = 4;
const BLOB_BYTES: usize = 70_000;
const CHUNK_BYTES: usize = 30_000;

/// The state of the script. After a refusal or a lost reply it begins the next blob.
#[derive(Debug, Default)]
pub struct Uploads {
    queue: Option<QueueId>,
    /// The number of the current blob, and how many were compared.
    number: u64,
    compared: u64,
}

impl Uploads {
    fn upload(&self, queue: QueueId, blob: BlobId, offset: u64, turn: &mut Turn<'_, '_>) {
        let whole = parcel::payload(self.number, BLOB_BYTES);
        let total = whole.len() as u64;
        if let Some(bytes) = whole[offset as usize..].chunks(CHUNK_BYTES).next() {
            return turn.ask(Request::Upload(Upload { queue, blob, offset, total, bytes }));
        }
        turn.put(queue, &[Attribute::Blob { id: blob, length: total }], b"");
    }
}

impl Script for Uploads {
    fn queues(&self) -> &'static [&'static str] {
        &QUEUE
    }

    fn is_done(&self) -> bool {
        self.compared == BLOBS
    }

    fn ask(&mut self, turn: &mut Turn<'_, '_>) {
        self.number += 1;
        match self.queue {
            Some(queue) => self.upload(queue, BlobId::NONE, 0, turn),
            None => turn.ask(Request::Declare { name: QUEUE[0], options: None }),
        }
    }

    fn learn(&mut self, reply: Reply<'_>, turn: &mut Turn<'_, '_>) {
        match (self.queue, reply) {
            (_, Reply::Declared { queue, .. }) => self.queue = Some(queue),
            (Some(queue), Reply::Uploaded { blob, length }) => {
                self.upload(queue, blob, length, turn)
            }
            (Some(queue), Reply::Put(_)) => turn.ask(Request::Take(take(queue, 1))),
            (Some(queue), Reply::Delivery(delivery)) => {
                let mut records = delivery.records.iter().flat_map(Records::iter);
                if let Some((blob, length)) = records.find_map(|record| record.blob()) {
                    let length = length as u32;
                    turn.ask(Request::Download(Download { queue, blob, offset: 0, length }));
                }
            }
            (_, Reply::Downloaded { total, bytes }) => {
                let is_intact = bytes.len() as u64 == total && parcel::read(bytes).is_some();
                turn.expect(is_intact, || "a blob has changed".to_owned());
                self.compared += 1;
            }
            _ => turn.rest(),
        }
    }
}
