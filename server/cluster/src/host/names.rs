//! Resolves the names of other hosts, and remembers their addresses for an outage of the DNS.
//!
//! All connections of a host share one lookup for each name. It has a thread of its own, since it
//! can hang, and a runtime that ends would wait for its blocking tasks.

use crate::limits::{LOOKUP_PAUSE, LOOKUP_WAIT, NAMES_MAX};
use ringway_shards::machine::panics::vital;
use std::collections::BTreeMap;
use std::io::{self, Error};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::watch;
use tokio::time::timeout_at;

type Found = io::Result<Vec<SocketAddr>>;

/// What a host knows of each `host:port`, in lower case.
#[derive(Clone, Debug, Default)]
pub struct Names(Arc<Mutex<BTreeMap<String, watch::Sender<Name>>>>);

#[derive(Debug)]
struct Name {
    /// The result of the last lookup that has succeeded.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup has failed.
    error: Option<String>,
    is_looked_up: bool,
    /// The end of the wait for the current lookup, or else the earliest time of the next one.
    until: Instant,
}

impl Names {
    /// Returns the addresses of a host, or its last ones if the lookup fails or is slow.
    pub async fn find(&self, address: &str) -> Found {
        match address.parse() {
            Ok(address) => Ok(vec![address]),
            Err(_) => self.find_with(address, |it| it.to_socket_addrs().map(Vec::from_iter)).await,
        }
    }

    async fn find_with(
        &self,
        address: &str,
        look_up: impl FnOnce(&str) -> Found + Send + 'static,
    ) -> Found {
        let entry = self.entry(address);
        let begins = entry.send_if_modified(|name| {
            let is_due = !name.is_looked_up && name.until <= Instant::now();
            if is_due {
                (name.is_looked_up, name.until) = (true, Instant::now() + LOOKUP_WAIT);
            }
            is_due
        });
        if begins {
            let (names, own, name) = (self.clone(), entry.clone(), address.to_owned());
            let run = move || vital(|| names.note(&name, &own, look_up(&name)));
            if let Err(error) = std::thread::Builder::new().name("lookup".into()).spawn(run) {
                self.note(address, &entry, Err(error));
            }
        }
        let (mut changes, until) = (entry.subscribe(), entry.borrow().until);
        // After a timeout, the last addresses count.
        _ = timeout_at(until.into(), changes.wait_for(|name| !name.is_looked_up)).await;
        let name = changes.wait_for(|name| !name.is_looked_up || !name.addresses.is_empty()).await;
        match &*name.map_err(Error::other)? {
            Name { addresses, error: Some(why), .. } if addresses.is_empty() => {
                Err(Error::other(why.clone()))
            }
            name => Ok(name.addresses.clone()),
        }
    }

    fn entry(&self, address: &str) -> watch::Sender<Name> {
        let (mut all, address) = (self.all(), address.to_ascii_lowercase());
        if all.len() == NAMES_MAX && !all.contains_key(&address) {
            // Names that have never resolved go first, so that misspelt ones displace no member.
            let rank = |name: &Name| (!name.addresses.is_empty(), name.until);
            let oldest = all.iter().min_by_key(|(_, name)| rank(&name.borrow()));
            let oldest = oldest.expect("it is full").0.clone();
            all.remove(&oldest);
        }
        let new =
            Name { addresses: Vec::new(), error: None, is_looked_up: false, until: Instant::now() };
        all.entry(address).or_insert_with(|| watch::Sender::new(new)).clone()
    }

    /// Ends a lookup.
    fn note(&self, address: &str, entry: &watch::Sender<Name>, found: Found) {
        if let Ok(found) = &found {
            // A container that stops loses its name, and another one may get its address.
            let is_stale =
                |it: &&watch::Sender<Name>| !it.same_channel(entry) && it.borrow().error.is_some();
            for other in self.all().values().filter(is_stale) {
                other.send_modify(|name| name.addresses.retain(|it| !found.contains(it)));
            }
        }
        entry.send_modify(|name| {
            let pause = if found.is_ok() { LOOKUP_WAIT } else { LOOKUP_PAUSE };
            (name.is_looked_up, name.until) = (false, Instant::now() + pause);
            match found {
                Ok(found) => (name.addresses, name.error) = (found, None),
                Err(why) => {
                    if name.error.replace(why.to_string()).is_none() && !name.addresses.is_empty() {
                        log::warn!("{address} does not resolve, so its last address stays: {why}");
                    }
                }
            }
        });
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, watch::Sender<Name>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: u8) -> Vec<SocketAddr> {
        vec![([127, 0, 0, host], 1).into()]
    }

    /// Completes a lookup with this result, and lets the next one begin at once.
    fn resolve(names: &Names, name: &str, host: Option<u8>) {
        names.note(name, &names.entry(name), host.map(at).ok_or(Error::other("down")));
        names.entry(name).send_modify(|name| name.until = Instant::now());
    }

    async fn in_outage(names: &Names, name: &str) -> Option<Vec<SocketAddr>> {
        names.find_with(name, |_| Err(Error::other("down"))).await.ok()
    }

    #[tokio::test]
    async fn a_name_keeps_its_address_until_another_name_has_it() {
        let names = Names::default();
        resolve(&names, "a:1", Some(1));
        (0..2 * NAMES_MAX).for_each(|number| resolve(&names, &format!("{number}:1"), None));
        assert_eq!(names.all().len(), NAMES_MAX);
        resolve(&names, "a:1", None);
        assert_eq!(in_outage(&names, "A:1").await, Some(at(1)));
        resolve(&names, "b:1", Some(1));
        assert_eq!(in_outage(&names, "a:1").await, None);
    }

    #[tokio::test]
    async fn connections_pass_a_lookup_that_hangs_and_get_its_late_result() {
        let (names, (answer, answered)) = (Names::default(), std::sync::mpsc::channel());
        resolve(&names, "a:1", Some(1));
        let found = names.find_with("a:1", move |_| answered.recv().map_err(Error::other)).await;
        assert_eq!(found.ok(), Some(at(1)));
        assert_eq!(names.find_with("a:1", |_| Ok(at(3))).await.ok(), Some(at(1)));
        answer.send(at(2)).expect("the lookup waits");
        names.entry("a:1").subscribe().wait_for(|it| !it.is_looked_up).await.expect("it stays");
        assert_eq!(in_outage(&names, "a:1").await, Some(at(2)));
    }
}
