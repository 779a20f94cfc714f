//! The URL of a collector or a proxy. It may contain secrets, which are never displayed.

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::Uri;
use hyper::header::HeaderValue;
use percent_encoding::percent_decode_str;

/// The path for spans, below the URL of a collector.
const TRACES: &str = "/v1/traces";

#[derive(Clone, PartialEq, Eq)]
pub struct Url {
    pub origin: Origin,
    /// `USER:PASSWORD`, decoded.
    pub login: Option<String>,
    path: String,
    /// Empty, or with its question mark.
    pub query: String,
}

/// The server that a URL names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    pub is_https: bool,
    /// In lower case, and without the brackets of an IPv6 address.
    pub host: String,
    pub port: u16,
}

impl Url {
    /// The error does not repeat the text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let wrong = "this is no URL that begins with http:// or https://";
        let uri: Uri = text.trim().parse().map_err(|_| wrong)?;
        let (is_https, usual_port) = match uri.scheme_str() {
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            _ => return Err(wrong),
        };
        let authority = uri.authority().filter(|it| !it.host().is_empty()).ok_or(wrong)?;
        let (login, address) =
            authority.as_str().rsplit_once('@').unwrap_or(("", authority.as_str()));
        let port = match address.strip_prefix(authority.host()) {
            Some("" | ":") => usual_port,
            _ => authority.port_u16().ok_or("the port of this URL is no number up to 65535")?,
        };
        let host = authority.host().trim_matches(['[', ']']).to_ascii_lowercase();
        let colon = if login.contains(':') { "" } else { ":" };
        let login = (!login.is_empty())
            .then(|| format!("{}{colon}", percent_decode_str(login).decode_utf8_lossy()));
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        Ok(Self { origin: Origin { is_https, host, port }, login, path: uri.path().into(), query })
    }

    pub fn is_for_traces(&self) -> bool {
        self.path.trim_end_matches('/').ends_with(TRACES)
    }

    /// Appends the path for spans.
    pub fn join_traces(self) -> Self {
        Self { path: format!("{}{TRACES}", self.path.trim_end_matches('/')), ..self }
    }

    /// Returns the URL that the header `Location` of a response from this URL names.
    pub fn follow(&self, location: &str) -> Option<Self> {
        let (origin, scheme) = (&self.origin, self.origin.scheme());
        let has_scheme = location.split(['/', '?']).next().is_some_and(|it| it.contains(':'));
        let absolute = match location.as_bytes() {
            _ if has_scheme => location.to_owned(),
            [b'/', b'/', ..] => format!("{scheme}:{location}"),
            [b'/', ..] => format!("{origin}{location}"),
            [b'?', ..] => format!("{origin}{}{location}", self.path),
            _ => format!("{origin}{}/{location}", self.path.rsplit_once('/')?.0),
        };
        Self::parse(&absolute).ok()
    }

    /// Returns the path and the query.
    pub fn target(&self) -> String {
        format!("{}{}", self.path, self.query)
    }

    /// Returns the login as the value of a header.
    pub fn basic(&self) -> Option<HeaderValue> {
        let value = format!("Basic {}", BASE64_STANDARD.encode(self.login.as_ref()?));
        let mut value = HeaderValue::try_from(value).expect("Base64 is printable");
        value.set_sensitive(true);
        Some(value)
    }
}

impl Origin {
    fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// Returns `HOST:PORT`.
    pub fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Returns the address without the usual port of the scheme.
    pub fn authority(&self) -> String {
        let address = self.address();
        address.strip_suffix(if self.is_https { ":443" } else { ":80" }).unwrap_or(&address).into()
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}", self.scheme(), self.authority())
    }
}

/// Leaves out the login and the query, and unusual paths: some services have their key there.
impl fmt::Display for Url {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = match &*self.path {
            "/" | TRACES => &self.path,
            path if path.ends_with(TRACES) => "/.../v1/traces",
            _ => "/...",
        };
        write!(formatter, "{}{path}", self.origin)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_displayed() {
        let url = Url::parse("HTTPS://me:p%40ss@[::1]/key/?key=1").expect("a URL").join_traces();
        assert_eq!(url.to_string(), "https://[::1]/.../v1/traces");
        assert_eq!(url.target(), "/key/v1/traces?key=1");
        assert_eq!((url.origin.port, url.login.as_deref()), (443, Some("me:p@ss")));
        for wrong in ["", "host:4318", "grpc://host", "http://", "http://a:70000", "http://a:b/c@d"]
        {
            assert!(Url::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_location_may_be_relative() {
        let url = Url::parse("http://a:1/b/c?d").expect("a URL");
        for (location, next) in [
            ("https://x/y", "https://x/y"),
            ("//x/y", "http://x/y"),
            ("/y?z=http://q", "http://a:1/y?z=http://q"),
            ("y", "http://a:1/b/y"),
            ("?y", "http://a:1/b/c?y"),
        ] {
            assert_eq!(url.follow(location), Url::parse(next).ok(), "{location}");
        }
        assert_eq!(url.follow("ftp://x/y"), None);
    }
}
