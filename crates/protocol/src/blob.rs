//! What is longer than a message may be: it travels in chunks, and a small message names it.
//!
//! ```text
//!  upload     | queue u64 | blob u64 | offset u64 | total u64 | up to 65,536 bytes ... |
//!             reply: | blob u64 | length u64 |
//!  download   | queue u64 | blob u64 | offset u64 | length u32 | 0 u32 |
//!             reply: | total u64 | bytes ... |
//! ```

use crate::bytes::{Append, Reader};
use crate::code::{Code, Rejection};
use crate::copy;
use crate::frame::Tag;
use crate::frame::{self, Header, Kind};
use crate::id::{BlobId, QueueId};
use crate::limits::{CHUNK_BYTES_MAX, DOWNLOAD_BYTES_MAX};
use crate::request::queue_id;

/// Bytes of an upload's body before its chunk.
const FIELDS_BYTES: usize = 4 * size_of::<u64>();

/// A chunk on its way to the shard of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Upload<'a> {
    /// The queue to which the message will be put that names the blob.
    pub queue: QueueId,
    /// The blob that the chunk continues; [`BlobId::NONE`] begins a new one.
    pub blob: BlobId,
    /// Where in the blob the chunk begins.
    pub offset: u64,
    /// Bytes that the blob will have; 0 if that is not known yet.
    pub total: u64,
    /// The chunk: up to 65,536 bytes.
    pub bytes: &'a [u8],
}

impl<'a> Upload<'a> {
    pub(crate) fn decode(reader: &mut Reader<'a>) -> Result<Self, Rejection> {
        let (queue, blob) = (queue_id(reader)?, BlobId(reader.u64()?));
        let (offset, total, bytes) = (reader.u64()?, reader.u64()?, reader.rest());
        if bytes.len() > CHUNK_BYTES_MAX {
            return Err(Rejection::new(Code::TooLarge, "a chunk is longer than 64 KiB"));
        }
        Ok(Self { queue, blob, offset, total, bytes })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.u64s(self.fields());
        copy::append(out, self.bytes);
    }

    /// Appends the beginning of its frame, for a chunk of so many bytes that must follow.
    pub fn begin(&self, bytes: usize, Tag { stream, request }: Tag, out: &mut Vec<u8>) {
        let mut header = Header::request(Kind::Upload, stream, request);
        header.length = (FIELDS_BYTES + bytes) as u32;
        out.extend_from_slice(&header.encode());
        self.encode(out);
    }

    fn fields(&self) -> [u64; 4] {
        [self.queue.0, self.blob.0, self.offset, self.total]
    }
}

/// Asks for some bytes of a blob.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Download {
    /// The queue from which the message came that names the blob.
    pub queue: QueueId,
    /// The blob.
    pub blob: BlobId,
    /// From which byte on.
    pub offset: u64,
    /// Most bytes; 1 to 1,048,000.
    pub length: u32,
}

impl Download {
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Rejection> {
        let (queue, blob) = (queue_id(reader)?, blob_id(reader)?);
        let (offset, length) = (reader.u64()?, reader.u32()?);
        reader.reserved(4)?;
        if length == 0 || length > DOWNLOAD_BYTES_MAX {
            let sentence = "a download asks for 1 to 1,048,000 bytes";
            return Err(Rejection::new(Code::InvalidOption, sentence));
        }
        Ok(Self { queue, blob, offset, length })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.u64s([self.queue.0, self.blob.0, self.offset, self.length.into()]);
    }
}

/// A blob's id where one is named.
pub(crate) fn blob_id(reader: &mut Reader<'_>) -> Result<BlobId, Rejection> {
    match reader.u64()? {
        0 => Err(Rejection::malformed("a blob's id is never 0")),
        id => Ok(BlobId(id)),
    }
}

/// Appends the reply to an upload: the blob, and how many bytes of it are held now.
pub fn uploaded(out: &mut Vec<u8>, Tag { stream, request }: Tag, blob: BlobId, length: u64) {
    frame::write(out, Header::reply(Kind::Upload, Code::Ok, stream, request), |out| {
        out.u64s([blob.0, length]);
    });
}

/// Appends the reply to a download up to its bytes, of which as many must follow as are announced.
pub fn downloaded_prefix(
    out: &mut Vec<u8>,
    Tag { stream, request }: Tag,
    total: u64,
    bytes: usize,
) {
    let mut header = Header::reply(Kind::Download, Code::Ok, stream, request);
    header.length = (size_of::<u64>() + bytes) as u32;
    out.extend_from_slice(&header.encode());
    out.u64s([total]);
}
