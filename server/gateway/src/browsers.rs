//! What browsers may ask for.
//!
//! A browser sends what any web page tells it to, also to servers on its own host or network. Pages
//! of other sites therefore get nothing here. A page can also give its own name this server's
//! address (DNS rebinding) and is then of the same site, so browsers are served only under names
//! that no stranger controls. Other programs are served whatever they send.

use crate::queues::Refused;
use ::http::request::Parts;
use ::http::uri::Authority;
use ::http::{HeaderMap, HeaderName, header};
use ringway_protocol::Code;
use std::net::IpAddr;

/// Says which site a request comes from. Browsers send it to this host and over TLS.
const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
/// Browsers name the purpose of requests that they send before their user has decided.
const PURPOSES: [&str; 3] = ["sec-purpose", "purpose", "x-moz"];

/// Refuses browsers whose request comes from another site, or goes to a name that is neither
/// `localhost` nor one of `names`.
pub fn admit(head: &Parts, is_own: impl Fn(&str) -> bool) -> Result<(), Refused> {
    if !is_browser(&head.headers) {
        return Ok(());
    }
    let host = authority(head);
    let name = host.as_ref().map(Authority::host).unwrap_or_default();
    let is_known = |name: &str| {
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || name.eq_ignore_ascii_case("localhost")
            || is_own(name)
    };
    if !is_known(name) {
        return Err(refused(format!(
            "browsers are served under localhost, an IP address or a name of --http-names, \
             not under '{name}'"
        )));
    }
    // A proxy may have replaced the Host. The browser still knows that the page is its own.
    let origin = || of_url(text(head.headers.get(header::ORIGIN)?))?.parse::<Authority>().ok();
    let is_behind_proxy = head.headers.get(SITE).is_some_and(|site| site == "same-origin")
        && origin().is_some_and(|origin| is_known(origin.host()));
    match comes_from_here(head, host.as_ref()) {
        Some(false) if !is_behind_proxy => Err(refused("web pages of other sites are not served")),
        _ => Ok(()),
    }
}

/// Refuses browsers that do not show that a page of this server, or their user, wants messages to
/// be taken: any page can have a browser send a GET, as for an image.
pub fn admit_to_take(head: &Parts) -> Result<(), Refused> {
    if !is_browser(&head.headers) {
        return Ok(());
    }
    let host = authority(head);
    let refers_to_here = || {
        let referer = head.headers.get(header::REFERER)?.to_str().ok()?;
        Some(of_url(referer)?.eq_ignore_ascii_case(host.as_ref()?.as_str()))
    };
    let is_early = PURPOSES.iter().any(|name| head.headers.contains_key(*name));
    match comes_from_here(head, host.as_ref()).or_else(refers_to_here) {
        Some(true) if !is_early => Ok(()),
        _ => Err(refused("a browser takes messages only for its user or a page of this server")),
    }
}

fn refused(sentence: impl Into<std::borrow::Cow<'static, str>>) -> Refused {
    Refused::new(Code::Unauthorized, sentence)
}

/// Whether a browser's request comes from its user or a page of this server; `None` if it does not
/// say so. A page cannot change the headers that say it.
fn comes_from_here(head: &Parts, host: Option<&Authority>) -> Option<bool> {
    let site = head.headers.get(SITE).map(|site| ["same-origin", "none"].contains(&text(site)));
    let origin = head.headers.get(header::ORIGIN).map(|origin| {
        let origin = of_url(text(origin));
        origin.zip(host).is_some_and(|(origin, host)| origin.eq_ignore_ascii_case(host.as_str()))
    });
    match (site, origin) {
        (None, None) => None,
        (site, origin) => Some(site.unwrap_or(true) && origin.unwrap_or(true)),
    }
}

/// Whether a request has headers that every browser sends. Over plain HTTP to another name than
/// `localhost` these are few, and a page can change the value of each, but not leave it out.
pub fn is_browser(headers: &HeaderMap) -> bool {
    let has_word =
        |name: HeaderName, word| headers.get(name).is_some_and(|value| text(value).contains(word));
    if headers.contains_key(SITE) || headers.contains_key(header::ORIGIN) {
        return true;
    }
    // The `fetch` of Node.js and of Deno has a language as well. The first also has a mode without
    // a site, the second an encoding that browsers offer to `localhost` and over TLS alone.
    let is_runtime = || headers.contains_key(MODE) || has_word(header::ACCEPT_ENCODING, "br");
    has_word(header::USER_AGENT, "Gecko")
        || headers.contains_key(header::ACCEPT_LANGUAGE) && !is_runtime()
}

/// The host and port that a request names.
fn authority(head: &Parts) -> Option<Authority> {
    match head.uri.authority() {
        Some(authority) => Some(authority.clone()),
        None => text(head.headers.get(header::HOST)?).parse().ok(),
    }
}

/// The host and port of a URL.
fn of_url(url: &str) -> Option<&str> {
    let (_, rest) = url.split_once("://")?;
    rest.split('/').next()
}

fn text(value: &::http::HeaderValue) -> &str {
    value.to_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::http::Request;

    const CHROME: &str = "user-agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 \
        (KHTML, like Gecko) Chrome/156.0.0.0 Safari/537.36\naccept-language: en-US,en;q=0.9";
    const LOCAL: &str = "accept-encoding: gzip, deflate, br, zstd";
    const ELSEWHERE: &str = "accept-encoding: gzip, deflate";

    /// Whether a request with these lines as headers is served, and whether it may take messages.
    fn check(host: &str, lines: &[&str]) -> (bool, bool) {
        let mut request = Request::builder().uri("/").header("host", host);
        for line in lines.iter().flat_map(|lines| lines.lines()) {
            let (name, value) = line.split_once(": ").expect("a header");
            request = request.header(name, value);
        }
        let head = request.body(()).expect("a request").into_parts().0;
        let names = ["queue.example.com".to_owned()];
        let is_own = |name: &str| names.iter().any(|it| it.eq_ignore_ascii_case(name));
        (admit(&head, is_own).is_ok(), admit(&head, is_own).and(admit_to_take(&head)).is_ok())
    }

    #[test]
    fn pages_of_other_sites_get_nothing() {
        let site = |site| [CHROME, LOCAL, site];
        for host in ["127.0.0.1:7311", "localhost:7311", "[::1]:7311"] {
            assert_eq!(check(host, &site("sec-fetch-site: cross-site")), (false, false));
            assert_eq!(check(host, &site("sec-fetch-site: same-site")), (false, false));
            assert_eq!(check(host, &site("origin: null")), (false, false));
            assert_eq!(check(host, &site("origin: http://localhost:3000")), (false, false));
            assert_eq!(check(host, &site("sec-fetch-site: none")), (true, true));
            let own = format!("origin: http://{host}");
            assert_eq!(check(host, &[CHROME, LOCAL, &own]), (true, true));
        }
        let early = "sec-fetch-site: none\nsec-purpose: prefetch;prerender";
        assert_eq!(check("localhost", &site(early)), (true, false));
    }

    #[test]
    fn browsers_are_served_under_names_that_no_stranger_controls() {
        let forged = "user-agent: curl/8.5.0\naccept-language: *\naccept: */*";
        for browser in [CHROME, forged, "accept-language: "] {
            for host in ["evil.example:7311", "localhost.evil.example", "127.0.0.1.evil.example"] {
                assert_eq!(check(host, &[browser, ELSEWHERE]), (false, false), "{browser} {host}");
            }
            // To other hosts browsers do not say where a GET comes from, unless a page of the same
            // site is behind it: an image of any page looks like this.
            for host in ["192.168.1.5:7311", "Queue.Example.com"] {
                assert_eq!(check(host, &[browser, ELSEWHERE]), (true, false), "{browser} {host}");
                let here = format!("referer: http://{host}/openapi.json");
                assert_eq!(check(host, &[browser, ELSEWHERE, &here]), (true, true));
            }
        }
    }

    #[test]
    fn other_programs_are_served_whatever_they_send() {
        for program in [
            "user-agent: curl/8.5.0\naccept: */*",
            "user-agent: python-requests/2.34.2\naccept-encoding: gzip, deflate\naccept: */*",
            "user-agent: Mozilla/5.0 (Windows NT 10.0; Microsoft Windows; en-US) PowerShell/7.4.1",
            "user-agent: node\naccept-language: *\nsec-fetch-mode: cors\n\
             accept-encoding: gzip, deflate",
            "user-agent: Deno/2.1.4\naccept-language: *\naccept-encoding: gzip,br",
        ] {
            for host in ["ringway.internal:7311", "localhost:7311", "a_b", ""] {
                assert_eq!(check(host, &[program]), (true, true), "{program} {host}");
            }
        }
    }
}
