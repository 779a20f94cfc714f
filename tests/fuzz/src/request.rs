//! Requests: decoding allocates nothing, and encoding an accepted request again gives the same
//! bytes. The short way for single puts accepts only what the usual one accepts.

use ringway_protocol::Request;
use ringway_protocol::request::{Put, Range, Settle, SingleAck, SinglePut, SingleTake};

use crate::{bounded, bytes_of, one_frame};

/// Limits that the server relies on after decoding.
fn within_limits(request: &Request<'_>) {
    let settles = |settle: &Settle<'_>| {
        let named: u64 = settle.ranges.iter().map(|range| u64::from(range.count)).sum();
        assert!((1..=4096).contains(&named) && settle.ranges.len() <= 2048);
    };
    match request {
        Request::Ack(settle) | Request::Nack(settle) => settles(settle),
        Request::Finish(finish) => {
            let Range { first, count } = finish.range;
            assert!((1..=4096).contains(&count) && first.checked_add(count).is_some());
        }
        Request::Transfer(transfer) => {
            settles(&transfer.settle);
            assert_eq!(transfer.settle.delay_ms, 0);
        }
        Request::Put(Put { producer: Some(producer), records, .. }) => {
            assert!(producer.sequence.checked_add(u64::from(records.count())).is_some());
        }
        Request::Subscribe(subscribe) => {
            assert!((1..=65_536).contains(&subscribe.messages));
            assert!((1..=8 << 20).contains(&subscribe.credit_bytes()));
            assert!((1..=4096).contains(&subscribe.delivery_messages()));
        }
        Request::Credit(credit) => assert!(credit.messages <= 65_536 && credit.subscription.0 > 0),
        Request::Browse(browse) => assert!((1..=1024).contains(&browse.limit)),
        Request::Remove { sequences, .. } => {
            assert!((1..=1024).contains(&sequences.iter().len()));
        }
        Request::Move(wanted) => {
            assert!((1..=1024).contains(&wanted.limit) && wanted.to != Some(wanted.from));
        }
        Request::Bind(binding) | Request::Unbind(binding) => {
            let pattern = binding.pattern;
            assert!(!pattern.is_literal() || pattern.matches(pattern.as_str()));
        }
        Request::Declare { options: Some(options), .. } | Request::Alter { options, .. } => {
            assert_eq!(options.check(), Ok(()));
        }
        _ => {}
    }
}

pub fn check(input: &[u8]) {
    let Some(frame) = one_frame(input) else { return };
    let (decoded, bytes) = (bounded(0, || Request::decode(frame)), bytes_of(frame));
    if let Some((single, rest)) = SinglePut::split(&bytes) {
        let Ok(Request::Put(put)) = decoded else { panic!("{single:?} is {decoded:?}") };
        assert_eq!((single.queue, single.record), (put.queue, put.records.as_bytes()));
        assert!(rest.is_empty() && put.producer.is_none() && put.records.count() == 1);
    }
    if let Some(single) = SingleTake::first(&bytes) {
        assert_eq!(single.decode().map(Request::Take), decoded.ok());
    }
    if let Some(single) = SingleAck::first(&bytes) {
        let Ok(Request::Ack(ack)) = decoded else { panic!("{single:?} is {decoded:?}") };
        assert_eq!((single.queue, single.lease), (ack.queue, ack.lease));
        assert!(ack.ranges.iter().map(|range| (range.first, range.count)).eq([(0, 1)]));
    }
    let Ok(request) = decoded else { return };
    let mut written = Vec::new();
    request.encode(frame.header.stream, frame.header.request, &mut written);
    assert_eq!(written, bytes, "{request:?}");
    bounded(0, || within_limits(&request));
}
