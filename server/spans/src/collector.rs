//! One attempt to send a batch, and what OTLP says about its response.

use std::time::{Duration, SystemTime};

use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::Response;
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};

use super::connection::{Cause, Connection};
use super::options::Options;
use super::url::Url;

const USER_AGENT: &str = concat!("Ringway-OTLP-Exporter-Rust/", env!("CARGO_PKG_VERSION"));
const REDIRECTS_MAX: usize = 5;
/// The limit that OTLP recommends.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// A wrong clock or header must not stop the export for days.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// Characters of a collector's message that are logged.
const MESSAGE_CHARACTERS_MAX: usize = 300;
/// Shorter values are no secrets, and would be found in ordinary words.
const SECRET_BYTES_MIN: usize = 4;

/// The result of an attempt. `why` is for the log, and has no secrets.
pub enum Verdict {
    /// The batch must not be sent again. `rejected` is [`u64::MAX`] if all its spans are lost.
    Final { rejected: u64, why: String },
    /// The batch may be sent again, but not earlier than the collector has asked.
    Retry { after: Duration, why: String },
}

pub struct Collector<'a> {
    options: &'a Options,
    /// Stays open between requests.
    connection: Option<Connection>,
}

impl<'a> Collector<'a> {
    pub fn new(options: &'a Options) -> Self {
        Self { options, connection: None }
    }

    pub async fn send(&mut self, body: &Bytes) -> Verdict {
        let Options { url, request_time, proxies, .. } = self.options;
        let mut url = url.clone();
        let verdict = tokio::time::timeout(*request_time, self.follow(&mut url, body)).await;
        let why = match verdict {
            Ok(Ok(verdict)) => return verdict,
            Ok(Err(why)) => match why.source() {
                Some(source) => format!("{why}: {source}"),
                None => why.to_string(),
            },
            Err(_) => format!("no response within {}", humantime::format_duration(*request_time)),
        };
        self.connection = None;
        let proxy = proxies.of(&url.origin).map(|it| format!(" through the proxy {}", it.origin));
        let why = format!("{url}{}: {why}", proxy.unwrap_or_default());
        Verdict::Retry { after: Duration::ZERO, why }
    }

    /// Posts to `url`, which changes with each redirect.
    async fn follow(&mut self, url: &mut Url, body: &Bytes) -> Result<Verdict, Cause> {
        let lost = |why| Ok(Verdict::Final { rejected: u64::MAX, why });
        for _ in 0..=REDIRECTS_MAX {
            let (head, content) = self.post(url, body).await?.into_parts();
            let content = match Limited::new(content, RESPONSE_BYTES_MAX).collect().await {
                Ok(content) => content.to_bytes(),
                Err(why) => {
                    self.connection = None;
                    if why.is::<LengthLimitError>() {
                        return lost(format!("the response of {url} is longer than 4 MiB"));
                    }
                    // The status has arrived, and decides.
                    Bytes::new()
                }
            };
            let response = Response::from_parts(head, content);
            // 303 asks for a GET, which would carry no spans.
            if !matches!(response.status().as_u16(), 301 | 302 | 307 | 308) {
                return Ok(self.judge(url, &response));
            }
            match text(&response, header::LOCATION).and_then(|location| url.follow(location)) {
                Some(next) if next.origin.is_https || !url.origin.is_https => *url = next,
                Some(next) => return lost(format!("{url} redirects to {next}, which has no TLS")),
                None => return lost(format!("{url} redirects without a valid location")),
            }
        }
        lost(format!("{} redirects more than {REDIRECTS_MAX} times", self.options.url))
    }

    async fn post(&mut self, url: &Url, body: &Bytes) -> Result<Response<Incoming>, Cause> {
        let Options { proxies, tls, .. } = self.options;
        let headers = self.headers(url);
        // The collector may have closed an idle connection, which is no failure.
        if let Some(open) = self.connection.as_mut().filter(|open| open.origin == url.origin)
            && let Ok(response) = open.post(url, headers.clone(), body.clone()).await
        {
            return Ok(response);
        }
        let opened = Connection::open(&url.origin, proxies.of(&url.origin), tls).await?;
        self.connection.insert(opened).post(url, headers, body.clone()).await
    }

    fn headers(&self, url: &Url) -> HeaderMap {
        let (options, mut headers) = (self.options, HeaderMap::new());
        headers.insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
        // A redirect to another server does not get the keys of the collector.
        if url.origin == options.url.origin {
            headers.extend(options.url.basic().map(|login| (header::AUTHORIZATION, login)));
            headers.extend(options.headers.clone());
        }
        let content_type = HeaderValue::from_static(options.encoding.content_type());
        headers.insert(header::CONTENT_TYPE, content_type);
        if options.gzip {
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        headers
    }

    fn judge(&self, url: &Url, response: &Response<Bytes>) -> Verdict {
        let (status, body, encoding) = (response.status(), response.body(), self.options.encoding);
        let has_type = |wanted: &str| {
            text(response, header::CONTENT_TYPE).is_some_and(|it| it.starts_with(wanted))
        };
        if status.is_success() {
            let (rejected, why) = match encoding.read_success(body) {
                Some((0, message)) if message.is_empty() => (0, message),
                Some((0, message)) => (0, format!("{url} warns{}", self.quote(message))),
                Some((count, why)) => (count, format!("{url} rejects them{}", self.quote(why))),
                None if has_type("text/html") && body.trim_ascii_start().starts_with(b"<") => {
                    (u64::MAX, format!("{url} answers with a web page, so it is no collector"))
                }
                None => (0, String::new()),
            };
            return Verdict::Final { rejected, why };
        }
        let plain = || has_type("text/plain").then(|| String::from_utf8_lossy(body).into_owned());
        let message =
            self.quote(plain().or_else(|| encoding.read_failure(body)).unwrap_or_default());
        let remedy = match status.as_u16() {
            401 | 403 => "; check the key in OTEL_EXPORTER_OTLP_HEADERS",
            404 | 405 => "; check the port and the path of the URL",
            407 => "; write USER:PASSWORD@ into the URL of the proxy",
            413 => "; lower OTEL_BSP_MAX_EXPORT_BATCH_SIZE",
            415 => "; check OTEL_EXPORTER_OTLP_PROTOCOL, whose usual value is http/protobuf",
            _ => "",
        };
        let why = format!("{url} answers {status}{message}{remedy}");
        if !matches!(status.as_u16(), 429 | 502 | 503 | 504) {
            return Verdict::Final { rejected: u64::MAX, why };
        }
        Verdict::Retry {
            after: retry_after(response).unwrap_or_default().min(RETRY_AFTER_MAX),
            why,
        }
    }

    /// Prepares a message of the collector for the log. It may repeat parts of the request.
    fn quote(&self, mut message: String) -> String {
        let Options { url, headers, proxies, .. } = self.options;
        let logins = [Some(url), proxies.of(&url.origin)].into_iter().flatten();
        let values = headers.values().cloned().chain(logins.clone().filter_map(Url::basic));
        let texts: Vec<_> = values
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
            .chain(logins.filter_map(|url| url.login.clone()))
            .chain([url.target().replace("/v1/traces", "")])
            .collect();
        let parts = texts.iter().flat_map(|text| text.split([' ', ':', '/', '?', '&', '=']));
        for secret in parts.filter(|part| part.len() >= SECRET_BYTES_MIN) {
            message = message.replace(secret, "***");
        }
        let shown = message.trim().chars().take(MESSAGE_CHARACTERS_MAX);
        let shown: String = shown.map(|it| if it.is_control() { ' ' } else { it }).collect();
        if shown.is_empty() { shown } else { format!(": {shown}") }
    }
}

/// Reads the header `Retry-After`, which has a number of seconds or a date.
fn retry_after(response: &Response<Bytes>) -> Option<Duration> {
    let value = text(response, header::RETRY_AFTER)?;
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).ok()
}

fn text(response: &Response<Bytes>, name: HeaderName) -> Option<&str> {
    response.headers().get(name)?.to_str().ok()
}
