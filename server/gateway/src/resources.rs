//! What a host can run out of: room on its disk, and the time of its certificate. Also the
//! driver that it allows.

use crate::SpanCounts;
use crate::cluster::Cluster;
use crate::sqs::AllCounts;
use ringway_requests::attention::Entry;
use ringway_shards::encryption::Certificates;
use ringway_shards::machine::driver::{self, Choice};
use rustls::pki_types::ServerName;
use rustls::server::Acceptor;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

/// The pause between two measurements.
const PAUSE: Duration = Duration::from_secs(1);

/// The resources of a host. The hosts of a cluster send them to each other.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Resources {
    /// Bytes of the file system with the data directory; 0 if there is none.
    #[prost(uint64, tag = 1)]
    pub disk_size_bytes: u64,
    /// Those that can still be written.
    #[prost(uint64, tag = 2)]
    pub disk_free_bytes: u64,
    /// When the certificate in use has become valid, in seconds since 1970.
    #[prost(int64, tag = 3)]
    pub valid_from_s: i64,
    /// When it expires; 0 if there is none.
    #[prost(int64, tag = 4)]
    pub valid_until_s: i64,
    /// Whether the last attempt to load the certificates again has failed.
    #[prost(bool, tag = 5)]
    pub has_invalid_certificates: bool,
    /// The same for the users.
    #[prost(bool, tag = 6)]
    pub has_invalid_users: bool,
    /// A hash of the users in its file; 0 if it is unknown.
    #[prost(fixed64, tag = 7)]
    pub users_hash: u64,
    /// Whether it has got the signal to stop.
    #[prost(bool, tag = 8)]
    pub is_departing: bool,
}

/// A driver that shards of a host use. The hosts of a cluster send this to each other.
#[derive(Clone, PartialEq, prost::Message)]
#[non_exhaustive]
pub struct DriverInUse {
    /// `io_uring` or `epoll`.
    #[prost(string, tag = 1)]
    pub name: String,
    /// Why it was chosen.
    #[prost(string, tag = 2)]
    pub reason: String,
}

impl DriverInUse {
    /// Returns those of this host, which has two only if a shard had to fall back.
    pub fn here() -> Vec<Self> {
        let of = |it: &Choice| Self { name: it.driver.to_string(), reason: it.reason.clone() };
        driver::in_use().map(of).collect()
    }
}

/// Measures the resources in a thread of its own, so that no reader waits for a stalled disk.
#[derive(Clone, Debug, Default)]
pub struct Monitor(Arc<Mutex<Watched>>);

#[derive(Debug, Default)]
pub(crate) struct Watched {
    resources: Resources,
    /// Weak, because the host of a cluster owns a monitor.
    pub cluster: Option<Weak<dyn Cluster>>,
    pub spans: Option<Arc<SpanCounts>>,
    pub sqs: AllCounts,
    /// The last findings, which remember their start.
    entries: Vec<Entry>,
    /// See [`Monitor::revoked`].
    revoked: BTreeSet<u64>,
}

/// A counter that each host keeps for itself, and reports to the others.
#[derive(Clone, PartialEq, prost::Message)]
#[non_exhaustive]
pub struct Counter {
    /// The name of its metric.
    #[prost(string, tag = 1)]
    pub name: String,
    /// Its labels in the format of Prometheus, without braces.
    #[prost(string, tag = 2)]
    pub labels: String,
    /// Its value.
    #[prost(uint64, tag = 3)]
    pub value: u64,
}

impl Monitor {
    /// Measures now, and then each second until the process ends.
    ///
    /// # Errors
    /// If no thread can start.
    pub fn begin(self, data: Option<PathBuf>, tls: Option<Certificates>) -> io::Result<()> {
        if data.is_none() && tls.is_none() {
            return Ok(());
        }
        let mut known: Option<(Arc<ServerConfig>, (i64, i64))> = None;
        let mut measure = move || {
            if let Some(config) = tls.as_ref().map(Certificates::current)
                && known.as_ref().is_none_or(|(before, _)| !Arc::ptr_eq(before, &config))
            {
                known = validity(&config).map(|validity| (config, validity));
            }
            let disk = data.as_deref().and_then(size_and_free_bytes);
            {
                let it = &mut self.watched().resources;
                (it.disk_size_bytes, it.disk_free_bytes) = disk.unwrap_or_default();
                (it.valid_from_s, it.valid_until_s) = known.as_ref().map_or((0, 0), |it| it.1);
            }
            self.findings();
        };
        measure();
        let repeat = move || {
            loop {
                thread::sleep(PAUSE);
                measure();
            }
        };
        thread::Builder::new().name("monitor".to_owned()).spawn(repeat).map(drop)
    }

    /// Notes whether the changed files of the certificates could be loaded.
    pub fn note_certificates(&self, are_valid: bool) {
        self.watched().resources.has_invalid_certificates = !are_valid;
    }

    /// Notes whether the changed file of the users could be loaded.
    pub fn note_users(&self, are_valid: bool) {
        self.watched().resources.has_invalid_users = !are_valid;
    }

    /// Notes the hash by which hosts compare their users.
    pub fn note_users_hash(&self, hash: u64) {
        self.watched().resources.users_hash = hash;
    }

    /// Notes that the server is about to stop, although it may still serve for a while.
    pub fn note_departure(&self) {
        self.watched().resources.is_departing = true;
    }

    /// Notes revocations that this host or its cluster knows of.
    pub fn note_revoked(&self, tokens: impl IntoIterator<Item = u64>) {
        self.watched().revoked.extend(tokens);
    }

    /// Returns the first bytes of the hash of each revoked token. No token leaves this set.
    pub fn revoked(&self) -> BTreeSet<u64> {
        self.watched().revoked.clone()
    }

    /// Returns the last measurement.
    pub fn read(&self) -> Resources {
        self.watched().resources
    }

    /// Returns the counters of this process that no shard has.
    pub fn counters(&self) -> Vec<Counter> {
        let (spans, sqs) = {
            let watched = self.watched();
            (watched.spans.clone(), watched.sqs.clone())
        };
        crate::http::metrics::counters::read(spans.as_deref(), &sqs)
    }

    /// Returns what needs attention beside the shards.
    pub(crate) fn findings(&self) -> Vec<Entry> {
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let cluster = self.watched().cluster.as_ref().and_then(Weak::upgrade);
        let mut entries =
            crate::findings::of(self.read(), cluster.map(|it| it.survey()).as_deref(), now_ms);
        let known = &mut self.watched().entries;
        for entry in &mut entries {
            let same =
                known.iter().find(|it| (it.cause, &it.subject) == (entry.cause, &entry.subject));
            entry.since_ms = same.map_or(now_ms, |same| same.since_ms);
        }
        known.clone_from(&entries);
        entries
    }

    /// Returns how many more hosts may fail, if this one is a member of a cluster.
    pub(crate) fn spare_hosts(&self) -> Option<i32> {
        let cluster = self.watched().cluster.as_ref().and_then(Weak::upgrade);
        let status = &cluster?.survey().status;
        (!status.members.is_empty()).then_some(status.spare_hosts)
    }

    pub(crate) fn watched(&self) -> MutexGuard<'_, Watched> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn size_and_free_bytes(folder: &Path) -> Option<(u64, u64)> {
    let disk = rustix::fs::fstatvfs(File::open(folder).ok()?).ok()?;
    Some((disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize))
}

/// Returns the validity of the certificate that clients get, which the file may no longer have.
/// rustls shows it only for the first message of a handshake, so this writes one into memory.
fn validity(server: &ServerConfig) -> Option<(i64, i64)> {
    let client = ClientConfig::builder_with_provider(server.crypto_provider().clone());
    let client = client.with_safe_default_protocol_versions().ok()?;
    let client = client.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let name = ServerName::try_from("localhost").ok()?;
    let (mut hello, mut acceptor) = (Vec::new(), Acceptor::default());
    ClientConnection::new(Arc::new(client), name).ok()?.write_tls(&mut hello).ok()?;
    acceptor.read_tls(&mut &hello[..]).ok()?;
    let chain = server.cert_resolver.resolve(acceptor.accept().ok()??.client_hello())?;
    let (_, certificate) = x509_parser::parse_x509_certificate(chain.cert.first()?).ok()?;
    let validity = certificate.validity();
    Some((validity.not_before.timestamp(), validity.not_after.timestamp()))
}
