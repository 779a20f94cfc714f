//! [`Inbox`]: received bytes, split into frames without copying them.
//!
//! An [`Inbox`] does not know the socket, and keeps its memory, so that a busy connection does not
//! allocate.
//!
//! A long frame that is incomplete gets memory of its own, and the next reads go there. A caller
//! that keeps the frame takes that memory instead of copying it. If the caller has named a
//! [`Place`] for the end of the frame, those bytes go there instead.

use std::io::{self, IoSliceMut, Read};

use ringway_protocol::Rejection;
use ringway_protocol::copy;
use ringway_protocol::frame::{self, Frame, HEADER_BYTES, Header, Split};
use ringway_protocol::limits::FRAME_BYTES_MAX;

use super::arrived::Arrived;
use super::place::Place;

/// Initial buffer size: enough for about two thousand acknowledgements.
const INBOX_BYTES: usize = 64 << 10;
/// A buffer that a read has filled grows up to this size, so that large frames are rarely split.
const INBOX_BYTES_GROWN: usize = 256 << 10;
/// An incomplete frame of at least this size gets memory of its own; chunks of long payloads are
/// that long. Copying so much costs more than another system call.
const LONG_BYTES: usize = 48 << 10;
/// Bytes that are read after a long frame: enough for the header of the next frame, and few,
/// because they are copied later.
const BEHIND_BYTES: usize = 4 << 10;

/// Received bytes, split into frames without copying them.
///
/// Invariant: `consumed <= received <= bytes.len()`, and `bytes` has no unread data while `long` is
/// incomplete.
#[derive(Debug)]
pub struct Inbox {
    bytes: Vec<u8>,
    consumed: usize,
    received: usize,
    /// Whether the last read filled the buffer.
    cut_short: bool,
    /// A long frame, header and body, and how much of it was received; 0 if there is none.
    long: Vec<u8>,
    long_received: usize,
    /// Where the end of the long frame goes, which `long` then leaves out.
    place: Option<Place>,
    /// Whether the last frame was long and had a caller, so that the next one is probably too.
    expects_long: bool,
}

impl Default for Inbox {
    fn default() -> Self {
        Self {
            bytes: vec![0; INBOX_BYTES],
            consumed: 0,
            received: 0,
            cut_short: false,
            long: Vec::new(),
            long_received: 0,
            place: None,
            expects_long: false,
        }
    }
}

impl Inbox {
    /// Reads once from `source` and returns the number of bytes; 0 is the end of the stream.
    ///
    /// Call this when no complete frame is left. An incomplete frame moves to the front of the
    /// buffer; each byte moves at most once.
    pub fn fill(&mut self, source: &mut impl Read) -> io::Result<usize> {
        if self.long_received > 0 {
            return self.fill_long(source);
        }
        if self.consumed > 0 {
            self.bytes.copy_within(self.consumed..self.received, 0);
            self.received -= self.consumed;
            self.consumed = 0;
        }
        if self.received == self.bytes.len() {
            self.bytes.resize(self.bytes.len() * 2, 0);
        }
        let end = match self.expects_long {
            true => self.bytes.len().min(self.received + BEHIND_BYTES),
            false => self.bytes.len(),
        };
        let count = source.read(&mut self.bytes[self.received..end])?;
        self.received += count;
        assert!(self.received <= end, "a read stays within its buffer");
        (self.cut_short, self.expects_long) = (self.received == end, false);
        if self.received == self.bytes.len() && self.bytes.len() < INBOX_BYTES_GROWN {
            self.bytes.resize(self.bytes.len() * 2, 0);
        }
        Ok(count)
    }

    /// Reads once: the rest of a long frame, and a little of the data after it.
    fn fill_long(&mut self, source: &mut impl Read) -> io::Result<usize> {
        debug_assert!(self.consumed == self.received, "all before the long frame is read");
        (self.consumed, self.received) = (0, 0);
        let lacking = self.long_bytes() - self.long_received;
        let mut payload = self.place.as_ref().map(|place| (place.payload.lock(), &place.range));
        let placed = match &mut payload {
            // The caller only takes its memory back early if it has given up this connection.
            Some((memory, range)) => {
                memory.get_mut(range.start..range.end).ok_or(io::ErrorKind::ConnectionAborted)?
            }
            None => &mut [],
        };
        let own = self.long_received.min(self.long.len());
        let behind = &mut self.bytes[..BEHIND_BYTES];
        let room = [&mut self.long[own..], &mut placed[self.long_received - own..], behind];
        let count = source.read_vectored(&mut room.map(IoSliceMut::new))?;
        assert!(count <= lacking + BEHIND_BYTES, "a read stays within its buffers");
        self.long_received += count.min(lacking);
        self.received = count.saturating_sub(lacking);
        self.cut_short = count >= lacking;
        Ok(count)
    }

    /// Bytes of the long frame.
    fn long_bytes(&self) -> usize {
        self.long.len() + self.place.as_ref().map_or(0, |place| place.range.len())
    }

    /// Whether the last read took all available data, since it left room in the buffer.
    #[inline]
    pub fn drained(&self) -> bool {
        !self.cut_short
    }

    /// The next complete frame, or `None` if more bytes are needed.
    #[inline]
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, Rejection> {
        Ok(self.next(None::<fn(Header) -> _>)?.map(Arrived::into_frame))
    }

    /// The next complete frame. One with memory of its own lends that to the caller. `place_for`
    /// is asked for a long frame that has begun; such a frame then lacks the bytes in its place.
    #[inline]
    pub(crate) fn next_arrived(
        &mut self,
        place_for: impl FnOnce(Header) -> Option<Place>,
    ) -> Result<Option<Arrived<'_>>, Rejection> {
        self.next(Some(place_for))
    }

    #[inline]
    fn next(
        &mut self,
        place_for: Option<impl FnOnce(Header) -> Option<Place>>,
    ) -> Result<Option<Arrived<'_>>, Rejection> {
        if self.long_received > 0 {
            if self.long_received < self.long_bytes() {
                return Ok(None);
            }
            (self.long_received, self.place, self.expects_long) = (0, None, place_for.is_some());
            return Ok(Some(Arrived::Apart(&mut self.long)));
        }
        let begun = &self.bytes[self.consumed..self.received];
        match frame::split(begun, FRAME_BYTES_MAX)? {
            Split::Frame(frame) => {
                self.consumed += HEADER_BYTES + frame.body.len();
                self.expects_long = frame.body.len() >= LONG_BYTES && place_for.is_some();
                debug_assert!(self.consumed <= self.received);
                Ok(Some(Arrived::Here(frame)))
            }
            Split::NeedMore(total) if total >= LONG_BYTES => {
                let header = begun.first_chunk().map(Header::decode);
                self.place = place_for.zip(header).and_then(|(find, header)| find(header));
                let own = total - self.place.as_ref().map_or(0, |place| place.range.len());
                let (start, placed) = begun.split_at(own.min(begun.len()));
                // Keeps the old content, which is overwritten, so that memory is zeroed only once.
                self.long.resize(own, 0);
                copy::over(&mut self.long, start);
                if let Some(Place { payload, range, .. }) = &self.place
                    && let Some(memory) = payload.lock().get_mut(range.clone())
                {
                    copy::over(memory, placed);
                }
                (self.long_received, self.consumed) = (begun.len(), self.received);
                Ok(None)
            }
            Split::NeedMore(_) => Ok(None),
        }
    }

    /// Passes on the valid frames in the buffer until `take` refuses one. This is quicker than
    /// [`Inbox::next_frame`], whose result the processor has to assemble in memory.
    #[inline(always)]
    pub(crate) fn take_frames(&mut self, mut take: impl FnMut(Frame<'_>) -> bool) {
        let mut rest = self.unread();
        while self.long_received == 0
            && let Some((head, after)) = rest.split_first_chunk()
            && let header @ Header { flags: 0, .. } = Header::decode(head)
            && let Some((body, after)) = after.split_at_checked(header.length as usize)
            && take(Frame { header, body })
        {
            rest = after;
        }
        self.consumed = self.received - rest.len();
    }

    /// Received bytes that do not belong to a returned frame.
    pub(crate) fn unread(&self) -> &[u8] {
        &self.bytes[self.consumed..self.received]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::place::Payload;
    use ringway_protocol::Tag;
    use ringway_protocol::frame::Kind;
    use ringway_protocol::reply;

    /// A source that returns at most `piece` bytes for each read.
    struct Pieces<'a>(&'a [u8], usize);

    impl Read for Pieces<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let count = self.1.min(self.0.len()).min(buffer.len());
            buffer[..count].copy_from_slice(&self.0[..count]);
            self.0 = &self.0[count..];
            Ok(count)
        }
    }

    #[test]
    fn frames_come_out_whole_whatever_the_size_of_the_reads() {
        let bodies = [0, 1, 31, 4096, 70_000, 300_000, FRAME_BYTES_MAX, 5];
        let mut bytes = Vec::new();
        for (number, length) in bodies.iter().enumerate() {
            let header = Header::reply(Kind::Echo, ringway_protocol::Code::Ok, 0, number as u32);
            frame::write(&mut bytes, header, |out| out.resize(out.len() + length, number as u8));
        }
        for piece in [1usize, 7, 16, 17, 1000, 65_536, usize::MAX] {
            let (mut inbox, mut source) = (Inbox::default(), Pieces(&bytes, piece));
            let mut seen = Vec::new();
            while inbox.fill(&mut source).unwrap() > 0 {
                while let Some(frame) = inbox.next_frame().unwrap() {
                    assert!(frame.body.iter().all(|byte| *byte == seen.len() as u8));
                    assert_eq!(frame.header.request as usize, seen.len());
                    seen.push(frame.body.len());
                }
            }
            assert_eq!(seen, bodies, "in reads of {piece}");
        }
    }

    #[test]
    fn chunks_go_to_their_places_whatever_the_size_of_the_reads() {
        const CHUNK: usize = 60_000;
        let sent: Vec<u8> = (0..4 * CHUNK).map(|at| (at % 251) as u8).collect();
        let mut bytes = Vec::new();
        for (number, chunk) in sent.chunks(CHUNK).enumerate() {
            let header = Header::request(Kind::Download, 0, number as u32);
            frame::write(&mut bytes, header, |out| out.extend([b"a prefix", chunk].concat()));
        }
        for piece in [1usize, 17, 23, 25, 1000, CHUNK + 24, 65_536, usize::MAX] {
            let payload = Payload::new(vec![0; sent.len()]);
            let range = |it: Header| it.request as usize * CHUNK..(it.request as usize + 1) * CHUNK;
            let place =
                |it| Some(Place { payload: payload.clone(), range: range(it), prefix_bytes: 8 });
            let (mut inbox, mut source, mut placed) = (Inbox::default(), Pieces(&bytes, piece), 0);
            while inbox.fill(&mut source).unwrap() > 0 {
                while let Some(arrived) = inbox.next_arrived(place).unwrap() {
                    let Frame { header, body } = arrived.frame();
                    let chunk = body.strip_prefix(b"a prefix").unwrap();
                    copy::over(&mut payload.lock()[range(header)], chunk);
                    placed += usize::from(chunk.is_empty());
                }
            }
            assert!(*payload.lock() == sent && placed >= 3, "{placed} in reads of {piece}");
        }
    }

    #[test]
    fn small_replies_in_the_steady_state_keep_the_buffer() {
        let mut inbox = Inbox::default();
        let mut replies = Vec::new();
        for number in 0..64 {
            reply::put(&mut replies, Tag::new(0, number), 1, 1, ringway_protocol::Level::Memory);
        }
        let mut capacity = None;
        for round in 0..100 {
            inbox.fill(&mut Pieces(&replies, usize::MAX)).unwrap();
            while inbox.next_frame().unwrap().is_some() {}
            let now = inbox.bytes.capacity();
            assert!(round == 0 || capacity == Some(now));
            capacity = Some(now);
        }
    }
}
