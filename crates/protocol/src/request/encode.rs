//! A request becomes a frame.

use super::Request;
use crate::bytes::Append;
use crate::copy;
use crate::frame::{self, Header};
use crate::options::{OPTIONS_BYTES, QueueOptions};

impl Request<'_> {
    /// Appends this request as one frame.
    pub fn encode(&self, stream: u32, request: u32, out: &mut Vec<u8>) {
        let header = Header::request(self.kind(), stream, request);
        frame::write(out, header, |out| self.encode_body(out));
    }

    fn encode_body(&self, out: &mut Vec<u8>) {
        match self {
            Request::Stat { queue } => out.u64s([queue.map_or(0, |queue| queue.0)]),
            Request::Open { name } => out.extend_from_slice(name.as_bytes()),
            Request::Ping => {}
            Request::Echo(body) => copy::append(out, body),
            Request::Bindings { cursor, limit } => {
                out.u64s([*cursor]);
                out.u32s([*limit]);
            }
            Request::List { cursor, limit, prefix } => {
                out.u64s([*cursor]);
                out.u32s([*limit]);
                out.extend_from_slice(prefix.as_bytes());
            }
            Request::Purge { queue }
            | Request::Delete { queue }
            | Request::Groups { queue }
            | Request::Describe { queue } => out.u64s([queue.0]),
            Request::Extend { queue, lease, lease_ms } => {
                out.u64s([queue.0, lease.0, u64::from(*lease_ms)]);
            }
            Request::Unsubscribe { queue, subscription } => out.u64s([queue.0, subscription.0]),
            Request::Rename { queue, name } => {
                out.u64s([queue.0]);
                out.extend_from_slice(name.as_bytes());
            }
            Request::Workflow { queue, ask: json }
            | Request::Control { queue, ask: json }
            | Request::Report { queue, json } => {
                out.u64s([queue.0]);
                out.extend_from_slice(json.as_bytes());
            }
            Request::Pause { queue, puts, takes } => {
                out.u64s([queue.0, u64::from(*puts) | u64::from(*takes) << 1]);
            }
            Request::Alter { queue, options } => {
                out.u64s([queue.0]);
                options.encode(out);
            }
            Request::Remove { queue, sequences } => {
                out.u64s([queue.0]);
                sequences.encode(out);
            }
            Request::Declare { name, options } => encode_declare(name, options.as_ref(), out),
            Request::Greet(greet) => greet.encode(out),
            Request::Put(put) => put.encode(out),
            Request::Take(take) => take.encode(out),
            Request::Ack(settle) | Request::Nack(settle) => settle.encode(out),
            Request::Finish(finish) => finish.encode(out),
            Request::Credit(credit) => credit.encode(out),
            Request::Subscribe(subscribe) => subscribe.encode(out),
            Request::Group(change) => change.encode(out),
            Request::Browse(browse) => browse.encode(out),
            Request::Move(wanted) => wanted.encode(out),
            Request::Transfer(transfer) => transfer.encode(out),
            Request::Bind(binding) | Request::Unbind(binding) => binding.encode(out),
            Request::Publish(publish) => publish.encode(out),
            Request::Upload(upload) => upload.encode(out),
            Request::Download(download) => download.encode(out),
        }
    }
}

fn encode_declare(name: &str, options: Option<&QueueOptions>, out: &mut Vec<u8>) {
    // A length that does not fit is written as 0, which every server refuses.
    let name_length = u8::try_from(name.len()).unwrap_or(0);
    out.extend_from_slice(&[u8::from(options.is_some()), name_length, 0, 0]);
    match options {
        Some(options) => options.encode(out),
        None => out.extend_from_slice(&[0; OPTIONS_BYTES]),
    }
    out.extend_from_slice(name.as_bytes());
}
