//! What stands between the clients and the gateway: load balancers, proxies and connection pools.

use http::{HeaderMap, HeaderName, Uri};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// Longer than load balancers keep their connections, so that they close them first. That of Google
/// Cloud takes ten minutes.
pub const IDLE_MS: u64 = 620_000;
/// The account in the URLs and ARNs of queues, unless the operator names another.
pub const ACCOUNT: &str = "000000000000";

/// How clients reach the gateway.
#[derive(Clone, Debug)]
pub struct Front {
    proxies: Vec<IpNet>,
    pub(crate) url: Option<PublicUrl>,
    pub(crate) account: String,
    /// Whether SQS accepts encryption and policies although they have no effect.
    pub accepts_unenforced: bool,
    /// Milliseconds for which a connection of HTTP/1 may be idle between two requests.
    pub idle_ms: u64,
    /// The same before the first request of any connection.
    pub unused_ms: u64,
}

/// The URL under which clients of SQS know the server.
#[derive(Clone, Debug)]
pub(crate) struct PublicUrl {
    /// All of it, and its path, without a slash at the end.
    pub whole: String,
    pub path: String,
    pub host: String,
}

impl Default for Front {
    fn default() -> Self {
        let account = ACCOUNT.to_owned();
        Self {
            proxies: Vec::new(),
            url: None,
            account,
            accepts_unenforced: false,
            idle_ms: IDLE_MS,
            unused_ms: 0,
        }
    }
}

impl Front {
    /// Reads the addresses and networks of the proxies, with commas or spaces between them.
    ///
    /// # Errors
    /// Returns the first word that is neither.
    pub fn set_proxies<'a>(&mut self, text: &'a str) -> Result<(), &'a str> {
        let read =
            |word: &'a str| word.parse().or(word.parse::<IpAddr>().map(IpNet::from).or(Err(word)));
        let words = text.split(|it: char| it == ',' || it.is_whitespace());
        self.proxies = words.filter(|it| !it.is_empty()).map(read).collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Sets the URL with which those of queues begin. Returns false if it cannot be one.
    pub fn set_url(&mut self, text: &str) -> bool {
        let whole = text.trim().trim_end_matches('/');
        let uri = whole.parse::<Uri>().ok().filter(|_| !whole.contains(['?', '#', '@']));
        let uri = uri.filter(|it| matches!(it.scheme_str(), Some("http" | "https")));
        self.url = uri.and_then(|uri| {
            let (host, path) = (uri.authority()?.to_string(), uri.path().trim_end_matches('/'));
            Some(PublicUrl { whole: whole.to_owned(), path: path.to_owned(), host })
        });
        self.url.is_some() || whole.is_empty()
    }

    /// Sets the account. Returns false unless it has twelve digits.
    pub fn set_account(&mut self, text: &str) -> bool {
        self.account = text.trim().replace('-', "");
        is_account(&self.account)
    }

    pub(crate) fn is_proxy(&self, address: IpAddr) -> bool {
        self.proxies.iter().any(|net| net.contains(&address.to_canonical()))
    }

    /// Returns the client of a request that a proxy has sent: the last address that is no proxy's.
    /// Those before it are the client's own claims.
    pub(crate) fn client(&self, headers: &HeaderMap) -> Option<IpAddr> {
        let lines = headers.get_all(FORWARDED_FOR).iter().rev();
        let mut client = None;
        for word in lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
            let word = str::from_utf8(word).unwrap_or_default().trim();
            let with_port = || word.parse::<SocketAddr>().ok().map(|it| it.ip());
            let Some(address) = word.parse().ok().or_else(with_port) else { break };
            client = Some(address);
            if !self.is_proxy(address) {
                break;
            }
        }
        client
    }
}

pub(crate) fn is_account(text: &str) -> bool {
    text.len() == ACCOUNT.len() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether the host is about to stop. It still serves, but tells load balancers to go elsewhere.
#[derive(Clone, Debug, Default)]
pub struct Departure(Arc<AtomicBool>);

impl Departure {
    /// Lets `/readyz` fail from now on.
    pub fn begin(&self) {
        self.0.store(true, Relaxed);
    }

    /// Returns true after [`Departure::begin`].
    pub fn has_begun(&self) -> bool {
        self.0.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_cannot_name_its_own_address() {
        let mut front = Front::default();
        assert_eq!(front.set_proxies("10.0.0.1, proxy"), Err("proxy"));
        front.set_proxies("10.0.0.0/8, ::1").expect("a network and an address");
        for (lines, expected) in [
            (&["1.1.1.1, 2.2.2.2", "10.1.1.1"][..], Some("2.2.2.2")),
            (&["1.1.1.1,[fd00::1]:80"], Some("fd00::1")),
            (&["1.1.1.1, unknown, 10.1.1.1"], Some("10.1.1.1")),
            (&["1.1.1.1, "], None),
            (&[], None),
        ] {
            let headers = lines.iter().map(|line| (FORWARDED_FOR, line.parse().unwrap())).collect();
            assert_eq!(front.client(&headers).map(|it| it.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn a_public_url_has_a_scheme_and_a_host() {
        let mut front = Front::default();
        assert!(front.set_url(" https://a.example:8443/sqs/ "));
        let PublicUrl { whole, path, host } = front.url.clone().expect("it is set");
        assert_eq!(
            [&*whole, &path, &host],
            ["https://a.example:8443/sqs", "/sqs", "a.example:8443"]
        );
        assert!(
            ["a.example", "ftp://a", "http://a?b", "http://u@a"]
                .iter()
                .all(|it| !front.set_url(it))
        );
    }
}
