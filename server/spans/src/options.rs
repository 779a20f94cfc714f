//! What the `OTEL_*` variables mean for the export of spans.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use ringway_client::Tls;

use super::messages::Encoding;
use super::proxy::Proxies;
use super::url::Url;
use super::variables::{Variables, pairs, text, word};

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const TRACES_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
const SAMPLER: &str = "OTEL_TRACES_SAMPLER";
const SAMPLER_ARGUMENT: &str = "OTEL_TRACES_SAMPLER_ARG";
const BATCH_SIZE: &str = "OTEL_BSP_MAX_EXPORT_BATCH_SIZE";

/// A server has more spans than the applications for which the specification has its defaults, so
/// its queue and its batches are larger, and leave earlier.
const QUEUE_SPANS: usize = 16_384;
const BATCH_SPANS: usize = 2048;
const DELAY: Duration = Duration::from_secs(1);
/// The memory of the queue is allocated at the start.
const SPANS_MAX: usize = 1_000_000;
const REQUEST_TIME: Duration = Duration::from_secs(10);
const BATCH_TIME: Duration = Duration::from_secs(30);
/// Stands for a timeout of 0, which means no limit.
const UNLIMITED: Duration = Duration::from_secs(u32::MAX as u64);

#[derive(Debug)]
pub struct Options {
    pub url: Url,
    /// All values are marked as sensitive.
    pub headers: HeaderMap,
    pub encoding: Encoding,
    pub gzip: bool,
    pub tls: Tls,
    pub proxies: Proxies,
    pub resource: BTreeMap<String, String>,
    pub sampler: Sampler,
    pub queue_spans: usize,
    pub batch_spans: usize,
    /// How long the first span of a batch waits for further ones.
    pub delay: Duration,
    /// How long one attempt may take.
    pub request_time: Duration,
    /// How long a batch is tried again.
    pub batch_time: Duration,
}

impl Options {
    /// `setting` is the URL of `--otlp`. Returns `None` if no spans are to be exported.
    pub fn read(setting: Option<Url>, variables: &mut Variables) -> Option<Self> {
        let is_disabled = variables.read("OTEL_SDK_DISABLED", |value| {
            word(value, &[("true", true), ("false", false)]).ok_or("write true or false")
        });
        let exports = exports(variables);
        let sampler = sampler(variables);
        let switches = [
            (is_disabled == Some(true), "OTEL_SDK_DISABLED"),
            (exports == Some(false), "OTEL_TRACES_EXPORTER"),
            (sampler.share == 0.0, SAMPLER),
        ];
        if let Some((_, name)) = switches.iter().find(|(is_off, _)| *is_off) {
            if setting.is_some() {
                variables.ignore("--otlp", format_args!("{name} turns the export of spans off"));
            }
            return None;
        }
        accept_usual(variables);
        let Some(url) = endpoint(setting, exports == Some(true), variables) else {
            variables.ignore_rest(&format!("neither --otlp nor {ENDPOINT} names a collector"));
            return None;
        };
        let queue_spans = variables.read("OTEL_BSP_MAX_QUEUE_SIZE", spans).unwrap_or(QUEUE_SPANS);
        let batch_spans = variables.read(BATCH_SIZE, spans);
        if batch_spans.is_some_and(|batch_spans| batch_spans > queue_spans) {
            variables.warnings.push(format!("{BATCH_SIZE} is lowered to OTEL_BSP_MAX_QUEUE_SIZE"));
        }
        let batch_time = variables.read("OTEL_BSP_EXPORT_TIMEOUT", timeout);
        let request_time = variables.read_option("TIMEOUT", timeout).unwrap_or(REQUEST_TIME);
        let options = Self {
            headers: variables.read_option("HEADERS", headers).unwrap_or_default(),
            encoding: variables.read_option("PROTOCOL", encoding).unwrap_or(Encoding::Json),
            gzip: variables.read_option("COMPRESSION", gzip).unwrap_or(false),
            tls: tls(&url, variables),
            proxies: Proxies::read(variables),
            url,
            resource: resource(variables),
            sampler,
            queue_spans,
            batch_spans: batch_spans.unwrap_or(BATCH_SPANS).min(queue_spans),
            delay: variables.read("OTEL_BSP_SCHEDULE_DELAY", duration).unwrap_or(DELAY),
            request_time: request_time.min(batch_time.unwrap_or(UNLIMITED)),
            batch_time: batch_time.unwrap_or(BATCH_TIME),
        };
        variables.ignore_rest("the server supports the variables in docs/observability.md");
        Some(options)
    }
}

/// Selects from the traces that their producers have sampled.
#[derive(Clone, Copy, Debug)]
pub struct Sampler {
    share: f64,
}

impl Sampler {
    /// Decides by the lower half of the id, so all hosts keep the same traces.
    pub fn keeps(self, trace: u128) -> bool {
        u128::from(trace as u64) < (self.share * 2_f64.powi(64)) as u128
    }
}

fn sampler(variables: &mut Variables) -> Sampler {
    let name = variables.read(SAMPLER, text::<String>).unwrap_or_default().to_ascii_lowercase();
    let share = match &*name {
        // Each span of the server has a parent, so the sampler for roots is never asked.
        _ if name.is_empty() || name.starts_with("parentbased_") => {
            variables.discard(SAMPLER_ARGUMENT);
            1.0
        }
        "always_off" => 0.0,
        "traceidratio" => {
            let share = variables.read(SAMPLER_ARGUMENT, |value| {
                let share = value.parse().ok().filter(|share| (0.0..=1.0).contains(share));
                share.ok_or("write a number from 0 to 1")
            });
            let limit = "selects only from the traces that their producers have sampled";
            variables.warnings.push(format!("{SAMPLER} {limit}"));
            share.unwrap_or(1.0)
        }
        _ => {
            variables.ignore(SAMPLER, "the server records the traces that producers have sampled");
            1.0
        }
    };
    Sampler { share }
}

/// Returns whether `OTEL_TRACES_EXPORTER` asks for OTLP or for no export.
fn exports(variables: &mut Variables) -> Option<bool> {
    let name = "OTEL_TRACES_EXPORTER";
    let list: String = variables.read(name, text)?;
    let meaning = |entry: &str| word(entry.trim(), &[("otlp", true), ("none", false)]);
    let meanings: Vec<_> = list.split(',').map(meaning).collect();
    if meanings.contains(&None) {
        variables.warnings.push(format!("{name}: exporters other than otlp and none are ignored"));
    }
    meanings.into_iter().flatten().max()
}

/// Accepts values that describe what the server does anyway.
fn accept_usual(variables: &mut Variables) {
    for name in ["OTEL_METRICS_EXPORTER", "OTEL_LOGS_EXPORTER"] {
        let other = "the server exports only spans; it has /metrics, and logs to standard error";
        variables.read(name, |value| word(value, &[("none", ())]).ok_or(other));
    }
    variables.read("OTEL_PROPAGATORS", |list| {
        let usual = |entry: &str| word(entry.trim(), &[("tracecontext", ()), ("baggage", ())]);
        list.split(',').try_for_each(usual).ok_or("the server reads only the header traceparent")
    });
}

fn endpoint(setting: Option<Url>, is_wanted: bool, variables: &mut Variables) -> Option<Url> {
    if let Some(url) = setting {
        for name in [TRACES_ENDPOINT, ENDPOINT] {
            if variables.discard(name) {
                variables.ignore(name, "--otlp names the collector");
            }
        }
        return Some(if url.is_for_traces() { url } else { url.join_traces() });
    }
    // If a URL is wrong, the spans and their headers do not go to another collector instead.
    if variables.is_set(TRACES_ENDPOINT) {
        variables.discard(ENDPOINT);
        variables.read(TRACES_ENDPOINT, Url::parse)
    } else if variables.is_set(ENDPOINT) {
        variables.read(ENDPOINT, Url::parse).map(Url::join_traces)
    } else {
        is_wanted.then(|| Url::parse("http://localhost:4318/v1/traces").expect("it is valid"))
    }
}

fn tls(url: &Url, variables: &mut Variables) -> Tls {
    let [ca, cert, key] = ["CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"]
        .map(|option| variables.read_option(option, text));
    let tls = Tls { ca, cert, key, name: None };
    if tls != Tls::default() {
        let names = "OTEL_EXPORTER_OTLP_CERTIFICATE, _CLIENT_CERTIFICATE or _CLIENT_KEY";
        if !url.origin.is_https {
            variables.warnings.push(format!("{names} is set, but {url} has no TLS: write https"));
        } else if let Err(why) = tls.configuration() {
            variables.warnings.push(format!("no spans can be sent until {names} is usable: {why}"));
        }
    }
    tls
}

fn resource(variables: &mut Variables) -> BTreeMap<String, String> {
    let service = |name: String| ("service.name".to_owned(), name);
    let mut resource = BTreeMap::from([service("ringway".to_owned())]);
    resource.extend(variables.read("OTEL_RESOURCE_ATTRIBUTES", pairs).unwrap_or_default());
    resource.extend(variables.read("OTEL_SERVICE_NAME", text).map(service));
    resource
}

fn headers(list: &str) -> Result<HeaderMap, &'static str> {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs(list)? {
        let name = HeaderName::try_from(name).map_err(|_| "a key is no name of a header")?;
        let mut value =
            HeaderValue::try_from(value).map_err(|_| "a value has a control character")?;
        if ["content-length", "content-encoding", "transfer-encoding"].contains(&name.as_str()) {
            return Err("the server sets the length and the encoding of requests itself");
        }
        value.set_sensitive(true);
        headers.try_append(name, value).map_err(|_| "it has too many headers")?;
    }
    Ok(headers)
}

fn encoding(value: &str) -> Result<Encoding, &'static str> {
    word(value, &[("http/json", Encoding::Json), ("http/protobuf", Encoding::Protobuf)]).ok_or(
        "the server speaks http/protobuf and http/json, but not grpc, so name the collector's \
         port for HTTP, usually 4318",
    )
}

fn gzip(value: &str) -> Result<bool, &'static str> {
    word(value, &[("gzip", true), ("none", false)]).ok_or("write gzip or none")
}

fn spans(value: &str) -> Result<usize, &'static str> {
    let count = value.parse().ok().filter(|count| (1..=SPANS_MAX).contains(count));
    count.ok_or("write a number from 1 to 1000000")
}

fn duration(value: &str) -> Result<Duration, &'static str> {
    let ms: u32 = value.parse().map_err(|_| "write a number of milliseconds, without a unit")?;
    Ok(Duration::from_millis(ms.into()))
}

fn timeout(value: &str) -> Result<Duration, &'static str> {
    duration(value).map(|time| if time.is_zero() { UNLIMITED } else { time })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the options and the warnings for variables, in which `~` is the exporter's prefix.
    fn read(setting: &str, line: &str) -> (Option<Options>, String) {
        let line = line.replace('~', "OTEL_EXPORTER_OTLP_");
        let set = line.split(' ').filter_map(|entry| entry.split_once('='));
        let mut variables = Variables::new(set.map(|(name, value)| (name.into(), value.into())));
        (Options::read(Url::parse(setting).ok(), &mut variables), variables.warnings.join(". "))
    }

    #[test]
    fn the_collector_is_found_as_specified() {
        for (setting, line, url, warning) in [
            ("", "~ENDPOINT=", "", ""),
            ("", "~ENDPOINT=http://a/b/", "http://a/b/v1/traces", ""),
            ("", "~ENDPOINT=http://a ~TRACES_ENDPOINT=http://b", "http://b/", ""),
            ("", "~ENDPOINT=http://a ~TRACES_ENDPOINT=b:1", "", "TRACES_ENDPOINT is ignored"),
            ("", "OTEL_TRACES_EXPORTER=OTLP", "http://localhost:4318/v1/traces", ""),
            ("", "OTEL_SERVICE_NAME=a", "", "OTEL_SERVICE_NAME is ignored"),
            ("", "~ENDPOINT=http://a OTEL_TRACES_EXPORTER=none", "", ""),
            ("", "~ENDPOINT=http://a OTEL_TRACES_SAMPLER=always_off", "", ""),
            ("http://s", "~ENDPOINT=http://a", "http://s/v1/traces", "--otlp names"),
            ("http://s/v1/traces", "", "http://s/v1/traces", ""),
            ("http://s", "OTEL_SDK_DISABLED=True", "", "OTEL_SDK_DISABLED turns"),
        ] {
            let (options, warnings) = read(setting, line);
            assert_eq!(options.map(|options| options.url), Url::parse(url).ok(), "{line}");
            assert!(warnings.contains(warning), "{line}: {warnings}");
            assert_eq!(warnings.is_empty(), warning.is_empty(), "{line}: {warnings}");
        }
    }

    #[test]
    fn a_variable_that_is_not_honoured_is_named_without_its_value() {
        let lines = "~PROTOCOL=grpc ~TRACES_COMPRESSION=zstd ~TIMEOUT=10s ~HEADERS=secret \
            ~TRACES_HEADERS=a=secret%0A ~HEADERS=content-length=1 ~INSECURE=true ~CERTIFICATE=a \
            OTEL_SDK_DISABLED=1 OTEL_TRACES_EXPORTER=zipkin OTEL_TRACES_SAMPLER=always_on \
            OTEL_RESOURCE_ATTRIBUTES=a=%ff OTEL_BSP_MAX_QUEUE_SIZE=0 OTEL_PROPAGATORS=b3 \
            OTEL_BSP_MAX_EXPORT_BATCH_SIZE=99999 OTEL_METRICS_EXPORTER=otlp OTEL_CONFIG_FILE=a \
            http_proxy=socks5://me:secret@a";
        for line in lines.split_whitespace() {
            let (options, warnings) = read("http://s", line);
            let name = line.trim_start_matches('~').split('=').next().expect("a name");
            assert!(options.is_some() && warnings.contains(name), "{line}: {warnings}");
            assert!(!warnings.contains("secret"), "{warnings}");
        }
    }

    #[test]
    fn variables_for_traces_go_before_general_ones() {
        let line = "~TIMEOUT=1 ~TRACES_TIMEOUT=0 ~HEADERS=a=1 ~TRACES_HEADERS=b=x%20y==, \
            OTEL_TRACES_SAMPLER=parentbased_always_off OTEL_LOGS_EXPORTER=none";
        let (options, warnings) = read("http://s", line);
        let options = options.expect("spans are exported");
        assert_eq!((options.request_time, &*warnings), (UNLIMITED, ""));
        assert!(options.headers.len() == 1 && options.headers["b"] == "x y==");
        assert!(options.sampler.keeps(u128::MAX));
    }

    #[test]
    fn a_ratio_selects_traces_by_their_id() {
        let line = "OTEL_TRACES_SAMPLER=traceidratio OTEL_TRACES_SAMPLER_ARG=0.25";
        let sampler = read("http://s", line).0.expect("spans are exported").sampler;
        assert!(sampler.keeps((1 << 100) + (1 << 62) - 1) && !sampler.keeps(1 << 62));
    }
}
