//! Reads the headers of a message of Kafka.
//!
//! A broker stores any bytes as the name of a header, and the accessors of `rdkafka` panic at a
//! name that is not UTF-8.

use std::panic::{self, AssertUnwindSafe};

use rdkafka::message::{BorrowedMessage, Headers, Message as _};

use crate::message::Message;

/// Adds all headers. One whose name cannot be read makes the message a dead letter.
pub fn read(from: &BorrowedMessage<'_>, to: &mut Message) {
    let Some(headers) = from.headers() else { return };
    for index in 0..headers.count() {
        match panic::catch_unwind(AssertUnwindSafe(|| headers.get(index))) {
            Ok(header) => to.add_kafka_header(header.key, header.value.unwrap_or_default()),
            Err(_) => to.defect = Some("Kafka: the name of a header is not UTF-8"),
        }
    }
}

/// Keeps these panics out of the log, where the dead letter is reported.
pub fn silence_panics() {
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        let file = panic.location().map_or("", |location| location.file());
        if !(file.contains("rdkafka") && file.ends_with("message.rs")) {
            usual(panic);
        }
    }));
}
