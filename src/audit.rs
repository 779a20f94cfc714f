//! The audit log: a line of JSON for each login, refusal and change of a queue.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::mpsc::Receiver;
use std::time::SystemTime;

use ringway_protocol::{Code, Kind, Rejection};
use ringway_shards::storage::private;
use ringway_shards::users::{Audit, Event, Happened};
use serde::Serialize;

/// Events that are written together.
const BATCH: usize = 1024;

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    event: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    user: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    queue: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    to: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    /// Events that were dropped before this one, because the disk was too slow.
    #[serde(skip_serializing_if = "Option::is_none")]
    lost: Option<u64>,
}

/// The log of a server.
pub struct Log {
    path: PathBuf,
    events: Receiver<Event>,
    /// Where the shards send events.
    pub audit: Audit,
}

impl Log {
    /// Opens the file. Events wait until [`Log::begin`].
    pub fn open(path: &Path) -> io::Result<Self> {
        append(path, &[])?;
        let (audit, events) = Audit::new();
        Ok(Self { path: path.to_owned(), events, audit })
    }

    /// Writes events from now on, in a thread of its own.
    pub fn begin(self) -> io::Result<()> {
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || write(self))?;
        Ok(())
    }
}

fn write(Log { path, events, audit }: Log) {
    let mut has_failed = false;
    while let Ok(first) = events.recv() {
        let mut text = Vec::new();
        let more = events.try_iter().take(BATCH - 1);
        let mut lost = Some(audit.take_lost()).filter(|lost| *lost > 0);
        for event in std::iter::once(first).chain(more) {
            let line = line(&event, lost.take());
            let line = serde_json::to_string(&line).expect("plain values");
            text.extend_from_slice(crate::terminal::json(line).as_bytes());
            text.push(b'\n');
        }
        match append(&path, &text) {
            Ok(()) => has_failed = false,
            Err(error) if !std::mem::replace(&mut has_failed, true) => {
                log::error!("cannot write the audit log {}: {error}", path.display());
            }
            Err(_) => {}
        }
    }
}

/// Opens the file each time, so that it can be moved away while the server runs.
fn append(path: &Path, text: &[u8]) -> io::Result<()> {
    static WARNING: Once = Once::new();
    let mut file = private::options().append(true).open(path)?;
    if !is_inherited(path, &file)
        && let Err(error) = private::restrict(&file)
    {
        let path = path.display();
        WARNING.call_once(|| {
            log::warn!("other users can read {path} ({error}): give it to this user with `chown`")
        });
    }
    file.write_all(text)
}

/// Returns true for a name like `/dev/stdout`. The program that has opened its file sets the mode.
fn is_inherited(path: &Path, file: &File) -> bool {
    let id = |metadata: io::Result<fs::Metadata>| metadata.ok().map(|it| (it.dev(), it.ino()));
    let is_stream = |name| id(fs::metadata(name)) == id(file.metadata());
    path.starts_with("/dev/fd")
        || path.starts_with("/proc")
        || path.is_symlink() && ["/dev/stdout", "/dev/stderr"].into_iter().any(is_stream)
}

fn line(event: &Event, lost: Option<u64>) -> Line<'_> {
    let name = |kind: Kind| Some(format!("{kind:?}").to_lowercase());
    let (what, request, refusal): (_, _, Option<Rejection>) = match event.what {
        Happened::Login => ("login", None, None),
        Happened::LoginRefused(why) => ("login-refused", None, Some(why)),
        Happened::Request(kind) => ("request", name(kind), None),
        Happened::Control(change) => ("request", Some(change.to_owned()), None),
        Happened::Refused(kind, why) => {
            (if why.code == Code::Forbidden { "refused" } else { "failed" }, name(kind), Some(why))
        }
        Happened::Cluster(change, why) => {
            (why.map_or("request", |_| "refused"), Some(format!("cluster-{change}")), why)
        }
    };
    let (queue, to) = event.queue.split_once(' ').unwrap_or((&event.queue, ""));
    Line {
        time: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
        event: what,
        user: &event.user,
        address: event.address.map(|address| address.to_canonical().to_string()),
        request,
        queue,
        to,
        reason: refusal.map(|why| why.sentence),
        lost,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_users_stays_text() {
        let user = "a\"}\n{\"event\":\"login".into();
        let queue = "x\u{1b}[2J".into();
        let event = Event { what: Happened::Login, user, address: None, queue };
        let text = serde_json::to_string(&line(&event, Some(3))).expect("plain values");
        assert_eq!(text.lines().count(), 1);
        let read: serde_json::Value = serde_json::from_str(&text).expect("one value");
        assert_eq!((&read["event"], &read["user"]), (&"login".into(), &(&*event.user).into()));
        assert!(!text.contains('\u{1b}') && read["lost"] == 3);
    }
}
