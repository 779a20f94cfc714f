//! Hostile bytes for the parsers. No input may panic, allocate beyond its bound, or be accepted and
//! then written differently.
//!
//! The test replays a corpus and seeded mutations of it. `guided/` searches for new inputs with
//! libFuzzer, which needs its own compiler flags and therefore its own workspace.

mod changes;
pub mod corpus;
mod frame;
mod greeting;
mod log;
mod pattern;
mod records;
mod reply;
mod request;

use ringway_protocol::frame::{Frame, HEADER_BYTES, Header};

/// Parses an input, and panics if a rule is broken.
pub type Check = fn(&[u8]);

/// The parsers of untrusted bytes, by name.
pub const TARGETS: [(&str, Check); 7] = [
    ("log", log::check),
    ("frame", frame::check),
    ("request", request::check),
    ("reply", reply::check),
    ("records", records::check),
    ("greeting", greeting::check),
    ("pattern", pattern::check),
];

/// Returns one of [`TARGETS`], or the target `changes`.
pub fn target(name: &str) -> Option<Check> {
    let mut all = TARGETS.into_iter().chain([("changes", changes::check as Check)]);
    all.find_map(|(known, check)| (known == name).then_some(check))
}

/// Reads an input as one frame. The first 16 bytes are the header, whose length is corrected, so
/// that the fuzzer does not have to find it. The target `frame` tests lengths.
fn one_frame(input: &[u8]) -> Option<Frame<'_>> {
    let (head, body) = input.split_first_chunk::<HEADER_BYTES>()?;
    let length = u32::try_from(body.len()).ok()?;
    // Frames with flags are refused before decoding.
    let header = Header { length, flags: 0, ..Header::decode(head) };
    Some(Frame { header, body })
}

/// The bytes of a frame, header and body.
fn bytes_of(frame: Frame<'_>) -> Vec<u8> {
    [&frame.header.encode(), frame.body].concat()
}

/// Runs `decode`, and panics if it allocates more bytes than allowed.
fn bounded<T>(bytes_max: usize, decode: impl FnOnce() -> T) -> T {
    let mut decoded = None;
    let info = allocation_counter::measure(|| decoded = Some(decode()));
    assert!(info.bytes_total <= bytes_max as u64, "allocated {info:?}, allowed {bytes_max}");
    decoded.expect("the closure was run")
}

/// Bytes that decoding a reply may allocate. Entries of listings and addresses of shards become
/// values, which are larger than their encoding, and growing a list doubles its memory. A welcome
/// has three lists of up to 256 addresses, and an empty address is one byte on the wire.
fn reply_bytes_max(body: &[u8]) -> usize {
    8 * body.len() + 3 * 2 * size_of::<[String; 256]>()
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use fastrand::Rng;

    use super::*;

    /// Mutated inputs for each target.
    const MUTATIONS: usize = 20_000;

    fn mutated(inputs: &[Vec<u8>], chance: &mut Rng) -> Vec<u8> {
        let mut input = inputs[chance.usize(..inputs.len())].clone();
        for _ in 0..chance.u8(1..4) {
            let at = chance.usize(..=input.len());
            match (chance.u8(..6), input.get_mut(at)) {
                (0, Some(byte)) => *byte ^= 1 << chance.u8(..8),
                (1, Some(byte)) => *byte = [0, 1, 0x7f, 0xff][chance.usize(..4)],
                (2, Some(_)) => drop(input.remove(at)),
                (3, _) => input.truncate(at),
                (4, _) => {
                    let other = &inputs[chance.usize(..inputs.len())];
                    input.splice(at.., other.iter().skip(at).copied());
                }
                _ => input.insert(at, chance.u8(..)),
            }
        }
        input
    }

    /// Returns the first input that breaks a rule.
    fn failing(check: Check, inputs: &[Vec<u8>]) -> Option<Vec<u8>> {
        let mut chance = Rng::with_seed(1);
        let mutations = (0..MUTATIONS).map(|_| mutated(inputs, &mut chance));
        inputs.iter().cloned().chain(mutations).find(|input| catch_unwind(|| check(input)).is_err())
    }

    #[test]
    fn the_parsers_pass_the_corpus_and_its_mutations() {
        for (name, check) in TARGETS {
            let inputs = corpus::inputs(name);
            assert!(inputs.len() >= 10, "the corpus of {name} is missing");
            if let Some(input) = failing(check, &inputs) {
                let line: String = input.iter().map(|byte| format!("{byte:02x}")).collect();
                panic!("{name} fails; add this line to corpus/{name}.hex:\n{line}");
            }
        }
    }

    #[test]
    fn a_parser_that_trusts_a_length_is_found() {
        let trusting: Check = |input| {
            if let Some((length, rest)) = input.split_first() {
                bounded(0, || &rest[..usize::from(*length)]);
            }
        };
        assert!(failing(trusting, &[vec![2, 7, 7]]).is_some_and(|input| input != [2, 7, 7]));
    }
}
