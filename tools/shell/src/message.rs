//! The attributes of a message as flags, for all commands that put one.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::str::FromStr;

use clap::Args;
use ringway_client::NewMessage;
use ringway_command::units::{Span, count_within};
use ringway_protocol::limits::DURATION_MS_MAX;

use super::moment::Moment;

/// The flags that say how messages are queued; they count for every message of the command.
#[derive(Args, Default)]
pub struct MessageArguments {
    /// Messages with one key are delivered one at a time, in order
    #[arg(long, value_name = "KEY")]
    key: Option<OsString>,

    /// The tenants of a queue take turns, and each can be limited
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,

    /// How long until they become ready
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true, conflicts_with = "at",
        value_parser = Span::within(0, DURATION_MS_MAX))]
    delay: Option<Span>,

    /// When they become ready, in UTC: 2026-11-21T10:00:00Z
    #[arg(long, value_name = "TIME")]
    at: Option<Moment>,

    /// How long until they expire
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, DURATION_MS_MAX))]
    ttl: Option<Span>,

    /// 0 to 7; 7 goes first
    #[arg(long, value_name = "PRIORITY", value_parser = count_within::<u8>(0..=7))]
    priority: Option<u8>,

    /// Names one message: a repeat within ten minutes, or the queue's --dedup, is stored once
    #[arg(long, value_name = "ID")]
    pub dedup_id: Option<String>,

    /// Drop the message if its id is known, even if the earlier message differs
    #[arg(long)]
    keep_earlier: bool,

    /// A named value for the consumer; may be given again
    #[arg(long, value_name = "NAME=VALUE")]
    header: Vec<HeaderText>,
}

/// A header as people write it: `NAME=VALUE`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HeaderText {
    /// The text before the first `=`.
    pub name: String,
    /// The text after it.
    pub value: String,
}

impl FromStr for HeaderText {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                Ok(Self { name: name.to_owned(), value: value.to_owned() })
            }
            _ => Err(format!("'{text}' is not a header: write NAME=VALUE")),
        }
    }
}

impl MessageArguments {
    /// A message with this payload and all that the flags ask for.
    pub fn message<'a>(&'a self, payload: &'a [u8]) -> NewMessage<'a> {
        let mut message = NewMessage::new(payload).priority(self.priority.unwrap_or(0));
        if let Some(key) = &self.key {
            message = message.key(key.as_bytes());
        }
        if let Some(Span(delay)) = self.delay {
            message = message.delay(delay);
        }
        if let Some(Moment(time)) = self.at {
            message = message.at(time);
        }
        if let Some(Span(time)) = self.ttl {
            message = message.time_to_live(time);
        }
        if let Some(id) = &self.dedup_id {
            message = message.deduplication_id(id);
        }
        if self.keep_earlier {
            message = message.keep_earlier();
        }
        for HeaderText { name, value } in &self.header {
            message = message.header(name.as_str(), value);
        }
        if let Some(tenant) = &self.tenant {
            message = message.tenant(tenant);
        }
        message
    }
}
