//! Which privileges `ringway serve` keeps after its start, when root or a service manager has given
//! it some.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ringway_shards::machine::capabilities::Capabilities;
use ringway_shards::storage::folder::SETTINGS;

use crate::settings::Settings;

/// Returns the capabilities that a server with these settings needs while it runs: none, unless it
/// has to use files of others.
pub fn needed(settings: &Settings) -> Capabilities {
    let Settings { cert, key, client_ca, users, audit_log, data, port_file, .. } = settings;
    let files = [cert, key, client_ca, users, audit_log, data, port_file];
    let user = rustix::process::geteuid().as_raw();
    let stored = data.as_ref().and_then(|data| fs::metadata(data.join(SETTINGS)).ok());
    if stored.is_some_and(|stored| stored.uid() != user) {
        return Capabilities::DATA_OF_OTHERS;
    }
    let is_of_others = |path: &Path| {
        let places = [Some(path), path.parent().filter(|parent| !parent.as_os_str().is_empty())];
        let found = places.into_iter().flatten().filter_map(|place| fs::metadata(place).ok());
        { found }.any(|found| found.uid() != user)
    };
    match files.into_iter().flatten().any(|path| is_of_others(path)) {
        true => Capabilities::FILES_OF_OTHERS,
        false => Capabilities::NONE,
    }
}
