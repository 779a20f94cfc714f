//! The address of a server as people write it.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use percent_encoding::percent_decode_str;

use crate::options::Options;

/// The port of a server that is not configured otherwise.
const PORT: u16 = 7311;
/// The usual heartbeat with several hosts: waiting long for a silent one is useless then.
const CLUSTER_HEARTBEAT: Duration = Duration::from_secs(2);

/// Completes an address to `host:port`: the port is 7311 unless it is named, and `ringway://`,
/// spaces around it and an IPv6 address without brackets are understood. `ringways://`, which
/// stands for TLS, and a token before the host stay in the address. Commas separate the hosts of a
/// cluster.
///
/// The error is a sentence that says what to write instead.
///
/// ```
/// # use ringway_client::complete_address;
/// assert_eq!(complete_address("localhost").as_deref(), Ok("localhost:7311"));
/// assert_eq!(complete_address("ringway://[::1]:9000").as_deref(), Ok("[::1]:9000"));
/// assert!(complete_address("localhost:none").is_err());
/// ```
pub fn complete_address(text: &str) -> Result<String, String> {
    let wrong = || {
        let text = hide_token(text);
        format!("'{text}' is not an address: write HOST:PORT, such as localhost:7311")
    };
    let (scheme, address) = match text.trim().split_once("://") {
        Some((scheme, rest)) if is_plain(scheme) => ("ringway://", rest),
        Some((scheme, rest)) if is_encrypted(scheme) => ("ringways://", rest),
        Some(_) => return Err(wrong()),
        None => ("", text.trim()),
    };
    let address = address.strip_suffix('/').unwrap_or(address);
    match address.rsplit_once('@') {
        Some((token, host)) if !scheme.is_empty() => {
            hosts_and_ports(host).ok_or_else(wrong).map(|host| format!("{scheme}{token}@{host}"))
        }
        _ => {
            let host = hosts_and_ports(address).ok_or_else(wrong)?;
            Ok(if scheme == "ringways://" { scheme.to_owned() + &host } else { host })
        }
    }
}

/// Replaces the token of an address by `***`, also if the address is not valid.
///
/// ```
/// assert_eq!(ringway_client::hide_token("ringway://secret@a:1"), "ringway://***@a:1");
/// ```
pub fn hide_token(address: &str) -> String {
    let Some((before, hosts)) = address.rsplit_once('@') else { return address.to_owned() };
    let scheme = before.find("://").map_or("", |at| &before[..at + "://".len()]);
    format!("{scheme}***@{hosts}")
}

fn hosts_and_ports(hosts: &str) -> Option<String> {
    let all: Option<Vec<_>> = hosts.split(',').map(|host| host_and_port(host.trim())).collect();
    all.map(|all| all.join(","))
}

fn host_and_port(address: &str) -> Option<String> {
    if let Ok(address) = address.parse::<Ipv6Addr>() {
        return Some(format!("[{address}]:{PORT}"));
    }
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port.parse::<u16>().ok()?),
        _ => (address, PORT),
    };
    let is_name = |host: &str| {
        let odd = |c: char| c.is_whitespace() || "/:@?#[]".contains(c);
        !host.is_empty() && !host.contains(odd)
    };
    let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_host = in_brackets.map_or(is_name(host), |host| host.parse::<IpAddr>().is_ok());
    is_host.then(|| format!("{host}:{port}"))
}

/// Whether a URL with this scheme can name a server; its port serves HTTP as well.
fn is_plain(scheme: &str) -> bool {
    ["ringway", "tcp", "http"].iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

/// The same for a server with TLS.
fn is_encrypted(scheme: &str) -> bool {
    ["ringways", "tls", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

/// Splits a URL into `host:port` and what the URL says about the options. Anything else is an
/// address already. The certificates of all shards must have the name of the host that is given.
pub fn resolve_url(address: &str, mut options: Options) -> (String, Options) {
    let complete = match address.contains("://") || address.contains(',') {
        true => complete_address(address).unwrap_or_else(|_| address.to_owned()),
        false => address.to_owned(),
    };
    let mut rest = complete.as_str();
    let url = complete.split_once("://").filter(|(scheme, _)| scheme.starts_with("ringway"));
    if let Some((scheme, url)) = url {
        rest = url;
        if scheme == "ringways" {
            options.tls.get_or_insert_default();
        }
        if let Some((token, host)) = url.rsplit_once('@') {
            rest = host;
            options.token = percent_decode_str(token).decode_utf8_lossy().into_owned();
            options.token_file = None;
        }
    }
    if rest.contains(',') && options.heartbeat == Options::default().heartbeat {
        options.heartbeat = CLUSTER_HEARTBEAT;
    }
    if let Some(tls) = &mut options.tls {
        tls.name.get_or_insert_with(|| host(rest).to_owned());
    }
    // A token that is left belongs to a wrong address, which errors will show.
    (hide_token(rest), options)
}

/// The first host of an address, without port and brackets.
pub(crate) fn host(address: &str) -> &str {
    let address = address.split_once(',').map_or(address, |(first, _)| first);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::{complete_address, resolve_url};
    use crate::options::Options;

    #[test]
    fn a_url_says_how_to_connect() {
        let (address, options) = resolve_url("ringways://a%40b@[::1]", Options::default());
        let name = options.tls.and_then(|tls| tls.name);
        assert_eq!(
            (&*address, &*options.token, name.as_deref()),
            ("[::1]:7311", "a@b", Some("::1"))
        );
        for plain in ["ringway://localhost", "localhost:7311"] {
            let (address, options) = resolve_url(plain, Options::default());
            assert_eq!((&*address, &*options.token, options.tls), ("localhost:7311", "", None));
        }
    }

    #[test]
    fn a_wrong_address_does_not_show_its_token() {
        for text in ["ringway://secret@a:73111", "secret@a", "ringwy://x:secret@y@a"] {
            let (address, _) = resolve_url(text, Options::default());
            let shown = address + &complete_address(text).expect_err(text);
            assert!(!shown.contains("secret"), "{shown}");
        }
    }

    #[test]
    fn addresses_as_people_write_them() {
        for (text, complete) in [
            ("localhost", "localhost:7311"),
            (" queue.example.org:80\n", "queue.example.org:80"),
            ("127.0.0.1", "127.0.0.1:7311"),
            ("a, b:1,::1", "a:7311,b:1,[::1]:7311"),
            ("ringways://t@a,b", "ringways://t@a:7311,b:7311"),
            ("::1", "[::1]:7311"),
            ("[::1]", "[::1]:7311"),
            ("[::1]:9000", "[::1]:9000"),
            ("Ringway://localhost", "localhost:7311"),
            ("http://localhost:7311/", "localhost:7311"),
            ("https://localhost", "ringways://localhost:7311"),
            ("ringways://a%40b@[::1]:1", "ringways://a%40b@[::1]:1"),
            ("ringway://secret@localhost", "ringway://secret@localhost:7311"),
        ] {
            assert_eq!(complete_address(text).as_deref(), Ok(complete), "{text}");
        }
    }

    #[test]
    fn what_is_no_address_is_refused_with_an_example() {
        for text in [
            "",
            "a,",
            ":7311",
            "localhost:",
            "localhost:70000",
            "a b",
            "redis://localhost",
            "[x]:1",
        ] {
            let sentence = complete_address(text).expect_err(text);
            assert!(sentence.contains("such as localhost:7311"), "{sentence}");
        }
    }
}
