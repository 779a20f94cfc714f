//! Gives the parsers of SQS seeded mutations of valid inputs. `RUNS` and `SEED` choose others.

use super::attributes::{Defined, settable};
use super::input::Value;
use super::message::Typed;
use super::receiving::Handle;
use super::signature::Signature;
use super::{claims, name_in};
use ringway_protocol::QueueId;

const JSON: &str = r#"{"Entries":[{"Id":"a","DelaySeconds":3,"MessageBody":"x y\u00e9",
    "MessageAttributes":{"n":{"DataType":"Number.int","StringValue":"12"},
    "b":{"DataType":"Binary","BinaryValue":"AP8="}}}]}"#;
const QUERY: &str = "RequestEntry.1.Id=a&RequestEntry.1.DelaySeconds=3\
    &RequestEntry.1.MessageBody=x+y%C3%A9&RequestEntry.1.A.2.Name=n\
    &RequestEntry.1.A.2.Value.DataType=Number.int&RequestEntry.1.A.2.Value.StringValue=12\
    &RequestEntry.1.A.1.Name=b&RequestEntry.1.A.1.Value.DataType=Binary\
    &RequestEntry.1.A.1.Value.BinaryValue=AP8%3D";
const SAMPLES: [&str; 9] = [
    JSON,
    QUERY,
    "AWS4-HMAC-SHA256 Credential=K/20270131/r/sqs/aws4_request, SignedHeaders=host;x-amz-date, \
     Signature=00",
    "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=K%2F20270131%2Fr%2Fsqs%2Faws4_request\
     &X-Amz-Date=20270131T120000Z&X-Amz-Expires=60&X-Amz-SignedHeaders=host&X-Amz-Signature=00",
    "AQAAAAEAAAACAAAAAAAAAAMAAAAAAAAABAAAAAAAAAA",
    "\0\0\0\x01n\0\0\0\x06String\x01\0\0\0\x02ab",
    r#"{"deadLetterTargetArn":"arn:aws:sqs:r:0:d.fifo","maxReceiveCount":"3"}"#,
    "arn:aws:sqs:r:0:d",
    "43200",
];
const PIECES: [&str; 12] =
    ["é", "%C3%A9", "%", ".", "&", "=", "/", "[", "\"", "-", "\\ud800", "18446744073709551615"];
/// The time of the samples.
const NOW_SECONDS: u64 = 1_801_396_800;

/// Reads a batch as far as it is valid.
fn read(input: &Value<'_>) -> Option<String> {
    let (id, entry) = input.entries("").ok()?[0];
    let attributes = Typed::read_all(entry, "MessageAttributes", "A").ok()?;
    let mut trailer = Vec::new();
    attributes.iter().for_each(|attribute| attribute.encode(&mut trailer));
    assert_eq!(Typed::decode_all(&trailer).as_ref(), Some(&attributes));
    let (body, delay) =
        (entry.text("MessageBody").ok()?, entry.number("DelaySeconds", 0..=9).ok()?);
    Some(format!("{id} {body:?} {delay:?} {attributes:?}"))
}

/// Returns for each parser whether it accepts the bytes.
fn parse(bytes: &[u8]) -> [bool; 8] {
    let arena = &bumpalo::Bump::new();
    let text = &*String::from_utf8_lossy(bytes);
    let is_signed = |request: http::request::Builder| {
        let Ok(request) = request.header("x-amz-date", "20270131T120000Z").body(()) else {
            return false;
        };
        let (head, ()) = request.into_parts();
        claims(&head);
        Signature::of(&head).is_some_and(|it| {
            it.region().is_some()
                & it.canonical(&head, "a", "/").is_some()
                & it.check(&head, NOW_SECONDS).is_ok()
        })
    };
    let mut queue = Defined::new(QueueId(1), "q.fifo");
    [
        Value::of_json(bytes, arena).is_ok_and(|input| read(&input).is_some()),
        Value::of_query("", bytes, arena).is_ok_and(|input| read(&input).is_some()),
        is_signed(http::Request::post("/").header("authorization", bytes)),
        is_signed(http::Request::get(format!("/?{text}"))),
        Handle::read(text).inspect(|handle| assert_eq!(&*handle.write(), text)).is_some(),
        Typed::decode_all(bytes).is_some(),
        settable().filter(|name| queue.set(name, text).is_ok()).count() > 3,
        name_in(text).is_some(),
    ]
}

#[test]
fn both_protocols_give_the_same_parameters() {
    let arena = &bumpalo::Bump::new();
    let json = read(&Value::of_json(JSON.as_bytes(), arena).unwrap()).unwrap();
    assert_eq!(read(&Value::of_query(QUERY, b"", arena).unwrap()), Some(json));
}

#[test]
fn the_number_and_the_depth_of_parameters_are_limited() {
    let arena = &bumpalo::Bump::new();
    assert!(Value::of_json(format!("[{}0]", "0,".repeat(2_000)).as_bytes(), arena).is_err());
    assert!(Value::of_json("[".repeat(100_000).as_bytes(), arena).is_err());
    assert!(Value::of_query(&"a=1&".repeat(2_000), b"", arena).is_err());
    assert!(Value::of_query(&"a.".repeat(100_000), b"", arena).is_err());
    assert!(Value::of_query("Action=A", b"Action=B", arena).is_err());
}

#[test]
fn no_mutation_breaks_a_parser_of_sqs() {
    let variable = |name, usual| std::env::var(name).map_or(usual, |it| it.parse().unwrap());
    let (mut random, mut accepted) = (fastrand::Rng::with_seed(variable("SEED", 1)), [0; 8]);
    for _ in 0..variable("RUNS", 5_000) {
        let mut bytes = random.choice(SAMPLES).unwrap().as_bytes().to_vec();
        for _ in 0..random.usize(1..4) {
            let start = random.usize(..=bytes.len());
            let end = bytes.len().min(start + random.usize(..4));
            let piece = match random.u8(..3) {
                0 => vec![random.u8(..)],
                1 => random.choice(PIECES).unwrap().into(),
                _ => bytes[random.usize(..=start)..start].to_vec(),
            };
            bytes.splice(start..end, piece);
        }
        let results = std::panic::catch_unwind(|| parse(&bytes));
        let results = results.unwrap_or_else(|_| panic!("the input: {}", bytes.escape_ascii()));
        accepted.iter_mut().zip(results).for_each(|(count, it)| *count += u32::from(it));
    }
    assert!(!accepted.contains(&0), "some parser was not tried in depth: {accepted:?}");
}
