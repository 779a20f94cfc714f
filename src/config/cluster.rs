//! The settings of a cluster's host.

use std::path::Path;

use ringway_cluster::host::{Credentials, HostConfig};
use ringway_cluster::limits::{MEMBERS_MAX, SECRET_BYTES_MIN, ZONE_BYTES_MAX};
use ringway_gateway::Gateway;
use ringway_shards::plane::PlaneConfig;
use ringway_shards::storage::files::FileSizes;

use super::addresses::resolve;
use crate::cluster::member_address;
use crate::failure::Failure;
use crate::settings::Settings;
use crate::text;

const MAKE_SECRET: &str = "give all hosts the same file with --cluster-secret-file; \
    `head -c 32 /dev/urandom | base64` makes a secret";

/// Returns `None` for a single host.
pub fn check(
    settings: &Settings,
    plane: &PlaneConfig,
    gateway: Gateway,
) -> Result<Option<HostConfig>, Failure> {
    let wrong =
        |sentence: &str, remedy| Failure::usage(format!("cluster_listen: {sentence}"), remedy);
    if settings.cluster_listen.is_empty() {
        return match settings
            .cluster_secret_file
            .as_ref()
            .or(settings.cluster_earlier_secret_file.as_ref())
        {
            Some(_) => Err(wrong("there is a secret for a cluster, but no address", "add one")),
            None if settings.cluster_hosts.trim().is_empty() => Ok(None),
            None => Err(wrong("there are cluster_hosts, but this host has no address", "add one")),
        };
    }
    if settings.data.is_none() {
        return Err(wrong(
            "a host of a cluster needs a data directory",
            "give --data DIR in place of --in-memory",
        ));
    }
    if !settings.http {
        let remedy = "leave http on; --http-listen can keep it on loopback";
        return Err(wrong("`ringway cluster` needs HTTP", remedy));
    }
    let example = "write the address at which the other hosts reach this one";
    let address = member_address(&settings.cluster_listen).map_err(|why| wrong(&why, example))?;
    let listen = resolve("cluster_listen", &address)?;
    let name = match (listen.ip().is_unspecified(), &plane.advertise) {
        (false, _) => address.rsplit_once(':').unwrap_or_default().0.to_owned(),
        (true, Some(name)) => name.clone(),
        (true, None) => {
            return Err(wrong(
                "other hosts cannot connect to it",
                "name this host with --advertise",
            ));
        }
    };
    let earlier =
        secret("cluster_earlier_secret_file", settings.cluster_earlier_secret_file.as_deref())?;
    let secret = secret("cluster_secret_file", settings.cluster_secret_file.as_deref())?;
    if secret.is_empty() && !earlier.is_empty() {
        return Err(wrong("there is an earlier secret, but no new one", MAKE_SECRET));
    }
    let is_reached = !listen.ip().is_loopback();
    let checks_clients =
        !plane.token.is_empty() || plane.users.is_some() || settings.client_ca.is_some();
    if secret.is_empty() && (checks_clients || (is_reached && !settings.insecure)) {
        return Err(wrong(
            "without a secret, any program could join and read all queues",
            MAKE_SECRET,
        ));
    }
    if is_reached && plane.certificates.is_none() && !settings.insecure {
        let remedy = "add --cert and --key, or accept that with --insecure";
        return Err(wrong("messages between hosts would not be encrypted", remedy));
    }
    let mut credentials = Credentials::new(secret.as_bytes(), plane.certificates.clone());
    if !earlier.is_empty() {
        credentials = credentials.with_earlier(earlier.as_bytes());
    }
    let hosts = hosts(&settings.cluster_hosts, &format!("{name}:{}", listen.port()))?;
    let (zone, sizes) = (zone(&settings.cluster_zone)?, FileSizes::default());
    Ok(Some(HostConfig { listen, name, hosts, zone, credentials, sizes, gateway }))
}

/// Reads the name of a zone, whose case does not count.
fn zone(name: &str) -> Result<String, Failure> {
    let (name, is_plain) =
        (name.trim(), |it: char| it.is_ascii_alphanumeric() || "._-/".contains(it));
    if name.len() > ZONE_BYTES_MAX || !name.chars().all(is_plain) {
        let remedy = format!("use up to {ZONE_BYTES_MAX} letters, digits, '.', '_', '-' or '/'");
        return Err(Failure::usage("cluster_zone: this is no name of a zone", remedy));
    }
    Ok(name.to_ascii_lowercase())
}

/// Reads the list of hosts, whose order and case do not count. Their names need not resolve yet.
fn hosts(list: &str, own: &str) -> Result<Vec<String>, Failure> {
    let wrong = |sentence: String| {
        let remedy = "list each host once, as its --cluster-listen names it, or its --advertise if \
                      it listens on 0.0.0.0";
        Failure::usage(format!("cluster_hosts: {sentence}"), remedy)
    };
    let list = list.to_ascii_lowercase();
    let entries = list.split([',', ' ', '\n']).filter(|entry| !entry.is_empty());
    let mut hosts = entries.map(member_address).collect::<Result<Vec<_>, _>>().map_err(wrong)?;
    hosts.sort();
    if let Some(pair) = hosts.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(wrong(format!("{} is listed twice", pair[0])));
    }
    if let Some(host) = hosts.iter().find(|host| host.ends_with(":0")) {
        return Err(wrong(format!("{host} has no fixed port")));
    }
    if hosts.len() > MEMBERS_MAX {
        return Err(wrong(format!("a cluster has at most {MEMBERS_MAX} members")));
    }
    if !hosts.is_empty() && !hosts.contains(&own.to_ascii_lowercase()) {
        return Err(wrong(format!("this host, {own}, is not in the list")));
    }
    Ok(hosts)
}

/// Returns true if other hosts can reach the cluster's port although TLS or the secret is missing.
pub fn is_exposed(host: &HostConfig, settings: &Settings) -> bool {
    let is_secured = settings.cert.is_some() && settings.cluster_secret_file.is_some();
    !host.listen.ip().is_loopback() && !is_secured
}

/// Line endings and spaces do not count, so the file may be copied with any editor.
fn secret(setting: &str, path: Option<&Path>) -> Result<String, Failure> {
    let Some(path) = path else { return Ok(String::new()) };
    let wrong =
        |why: String| Failure::usage(format!("{setting}: {}: {why}", path.display()), MAKE_SECRET);
    let text = text::read(path).map_err(|error| wrong(error.to_string()))?;
    let secret: String = text.split_whitespace().collect();
    if secret.len() < SECRET_BYTES_MIN {
        return Err(wrong(format!("the secret has fewer than {SECRET_BYTES_MIN} characters")));
    }
    Ok(secret)
}
