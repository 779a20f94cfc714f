//! Which proxy a request passes, by the variables that curl and Go have in common.

use std::net::IpAddr;

use super::url::{Origin, Url};
use super::variables::{Variables, text};

#[derive(Debug)]
pub struct Proxies {
    http: Option<Url>,
    https: Option<Url>,
    /// The value of `no_proxy`, in lower case.
    exceptions: String,
}

impl Proxies {
    pub fn read(variables: &mut Variables) -> Self {
        let [http, https, all] =
            ["http_proxy", "https_proxy", "all_proxy"].map(|name| either(variables, name, proxy));
        let exceptions = either(variables, "no_proxy", text::<String>).unwrap_or_default();
        let (http, https) = (http.or_else(|| all.clone()), https.or(all));
        Self { http, https, exceptions: exceptions.to_ascii_lowercase() }
    }

    pub fn of(&self, origin: &Origin) -> Option<&Url> {
        let proxy = if origin.is_https { self.https.as_ref() } else { self.http.as_ref() }?;
        // A proxy on another host would reach its own loopback.
        let is_out_of_reach = is_loopback(&origin.host) && !is_loopback(&proxy.origin.host);
        let is_exception = self.exceptions.split([',', ' ']).any(|entry| covers(entry, origin));
        (!is_out_of_reach && !is_exception).then_some(proxy)
    }
}

/// Reads the variable in lower case, or else the one in upper case.
fn either<T>(
    variables: &mut Variables,
    name: &str,
    parse: fn(&str) -> Result<T, &'static str>,
) -> Option<T> {
    variables.read(name, parse).or_else(|| variables.read(&name.to_ascii_uppercase(), parse))
}

fn proxy(value: &str) -> Result<Url, &'static str> {
    if value.contains("://") { Url::parse(value) } else { Url::parse(&format!("http://{value}")) }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Returns true if an entry of `no_proxy` names this server.
fn covers(entry: &str, origin: &Origin) -> bool {
    let port = format!(":{}", origin.port);
    let is_address = entry.parse::<IpAddr>().is_ok();
    let entry = entry.strip_suffix(&port).filter(|_| !is_address).unwrap_or(entry);
    if entry == "*" {
        return true;
    }
    if let Ok(address) = origin.host.parse() {
        return is_in_network(address, entry).unwrap_or(false);
    }
    let domain = entry.trim_start_matches('*').trim_matches('.');
    let rest = origin.host.trim_end_matches('.').strip_suffix(domain);
    !domain.is_empty() && rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// `network` is an address, with or without the length of a prefix.
fn is_in_network(address: IpAddr, network: &str) -> Option<bool> {
    let (first, prefix) = network.split_once('/').unwrap_or((network, "128"));
    let same_bits = match (address, first.trim_matches(['[', ']']).parse().ok()?) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(same_bits >= prefix.parse::<u32>().ok()?.min(if address.is_ipv4() { 32 } else { 128 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_depends_on_the_scheme_and_the_exceptions() {
        for (line, url, expected) in [
            ("HTTPS_PROXY=p", "http://a", ""),
            ("http_proxy=p", "https://a", ""),
            ("HTTP_PROXY=q;http_proxy=p:1", "http://a", "p"),
            ("HTTP_PROXY=q;http_proxy=", "http://a", "q"),
            ("ALL_PROXY=q;https_proxy=p", "https://a", "p"),
            ("ALL_PROXY=q;https_proxy=p", "http://a", "q"),
            ("all_proxy=p", "http://localhost", ""),
            ("all_proxy=localhost", "http://[::1]", "localhost"),
            ("all_proxy=p;NO_PROXY=*", "http://10.0.0.1", ""),
            ("all_proxy=p;no_proxy=x, B.org", "http://a.b.org", ""),
            ("all_proxy=p;no_proxy=.b.org", "http://b.org", ""),
            ("all_proxy=p;no_proxy=b.org,", "http://ab.org", "p"),
            ("all_proxy=p;no_proxy=a:4318", "http://a:4318", ""),
            ("all_proxy=p;no_proxy=a:4318", "http://a", "p"),
            ("all_proxy=p;no_proxy=10.0.0.0/9", "http://10.127.0.1", ""),
            ("all_proxy=p;no_proxy=10.0.0.0/9,0.1", "http://10.128.0.1", "p"),
            ("all_proxy=p;no_proxy=10.0.0.1", "http://10.0.0.1", ""),
            ("all_proxy=p;no_proxy=fd00::80", "http://[fd00::80]", ""),
            ("all_proxy=p;no_proxy=[fd00::1]:80", "http://[fd00::1]", ""),
        ] {
            let set = line.split(';').filter_map(|entry| entry.split_once('='));
            let mut variables = Variables::new(set.map(|(name, it)| (name.into(), it.into())));
            let proxies = Proxies::read(&mut variables);
            let proxy = proxies.of(&Url::parse(url).expect(url).origin);
            assert_eq!(proxy.map_or("", |proxy| &proxy.origin.host), expected, "{line} {url}");
        }
    }
}
