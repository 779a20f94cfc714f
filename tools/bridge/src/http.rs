//! What a program with bridges shows over HTTP, and `ringway-bridge ls`, which reads it.

use std::convert::Infallible;
use std::fmt::Write;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use ringway_command::failure::{Failure, Outcome};
use ringway_command::logging::notice;
use ringway_command::output::{one_line, print_document, print_rows};
use ringway_command::text::several;
use tokio::net::TcpListener;

use crate::settings::Http;
use crate::status::{Report, Status};

/// How long a client may take for its request.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);
/// The time over which `ls` measures rates.
const MEASURED: Duration = Duration::from_secs(1);

/// A metric: its name, whether it only grows, what it means, and its value for a bridge.
type Metric = (&'static str, bool, &'static str, fn(&Report) -> Option<f64>);

const METRICS: &[Metric] = &[
    ("copied_total", true, "Messages that were written.", |it| Some(it.copied as f64)),
    ("repeated_total", true, "Messages that the target had already.", |it| {
        Some(it.repeated as f64)
    }),
    (
        "rejected_total",
        true,
        "Messages that the target never accepts, which became dead letters.",
        |it| Some(it.rejected as f64),
    ),
    ("errors_total", true, "Errors after which the bridge tried again.", |it| {
        Some(it.errors as f64)
    }),
    ("lag", false, "Messages that wait at the source.", |it| it.lag.map(|lag| lag as f64)),
    ("oldest_seconds", false, "Age of the oldest of them.", |it| it.oldest_seconds.or(Some(0.0))),
    ("stalled", false, "1 if the bridge has had work for 30 s without any progress.", |it| {
        Some(f64::from(u8::from(it.is_stalled)))
    }),
];

/// Answers requests in the background.
pub async fn serve(place: &Http, bridges: Vec<Arc<Status>>) -> Outcome {
    let (address, is_exact) = match place {
        Http::Nowhere => return Ok(()),
        Http::Usual(address) => (address, false),
        Http::Exactly(address) => (address, true),
    };
    let listener = match TcpListener::bind(address).await {
        Err(error) if !is_exact && error.kind() == ErrorKind::AddrInUse => {
            TcpListener::bind("127.0.0.1:0").await
        }
        bound => bound,
    };
    let unable = |error: io::Error| {
        let sentence = format!("cannot serve HTTP on {address}: {error}");
        let remedy = "choose another address with --http, or \"none\"";
        // A port can become free, and an address or its name can appear later.
        match error.kind() {
            ErrorKind::InvalidInput | ErrorKind::PermissionDenied => {
                Failure::usage(sentence, remedy)
            }
            _ => Failure::failed(sentence, remedy),
        }
    };
    let listener = listener.map_err(unable)?;
    let bound = listener.local_addr().map_err(unable)?;
    notice(format_args!("/readyz and /metrics are on http://{bound}"));
    if bound.to_string() != *address {
        notice(format_args!("port in use: `ringway-bridge ls` needs --http {bound} here"));
    }
    tokio::spawn(async move {
        let bridges: Arc<[_]> = bridges.into();
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let bridges = Arc::clone(&bridges);
            let answer = service_fn(move |request: Request<Incoming>| {
                let answer = answer(request.uri().path(), &bridges);
                async { Ok::<_, Infallible>(answer) }
            });
            let mut server = http1::Builder::new();
            server.timer(TokioTimer::new()).header_read_timeout(REQUEST_WITHIN);
            tokio::spawn(server.serve_connection(TokioIo::new(stream), answer));
        }
    });
    Ok(())
}

fn answer(path: &str, bridges: &[Arc<Status>]) -> Response<Full<Bytes>> {
    let reports: Vec<Report> = bridges.iter().map(|bridge| bridge.report()).collect();
    let (status, kind, text) = match path {
        "/readyz" => {
            let stalled: Vec<_> = reports.iter().filter(|report| report.is_stalled).collect();
            let line = |report: &&Report| {
                let why = report.last_error.as_deref().unwrap_or("no progress");
                format!("{}: {why}\n", report.name)
            };
            match stalled.is_empty() {
                true => (StatusCode::OK, "text/plain", "ready\n".to_owned()),
                false => {
                    let text = stalled.iter().map(line).collect();
                    (StatusCode::SERVICE_UNAVAILABLE, "text/plain", text)
                }
            }
        }
        "/metrics" => (StatusCode::OK, "text/plain; version=0.0.4", metrics(&reports)),
        "/bridges" => {
            let text = serde_json::to_string(&reports).expect("reports are valid JSON");
            (StatusCode::OK, "application/json", text)
        }
        _ => {
            let text = "there are /readyz, /metrics and /bridges\n".to_owned();
            (StatusCode::NOT_FOUND, "text/plain", text)
        }
    };
    let response = Response::builder().status(status).header("content-type", kind);
    response.body(Full::new(text.into())).expect("the headers are valid")
}

/// The text format of Prometheus. Names of bridges may have any character.
fn metrics(reports: &[Report]) -> String {
    let mut text = String::new();
    for (name, only_grows, help, value) in METRICS {
        let kind = if *only_grows { "counter" } else { "gauge" };
        let _ = writeln!(text, "# HELP ringway_bridge_{name} {help}");
        let _ = writeln!(text, "# TYPE ringway_bridge_{name} {kind}");
        for report in reports {
            if let Some(value) = value(report) {
                let bridge = report.name.replace('\\', "\\\\").replace('"', "\\\"");
                let bridge = bridge.replace('\n', "\\n");
                let _ = writeln!(text, "ringway_bridge_{name}{{bridge=\"{bridge}\"}} {value}");
            }
        }
    }
    text
}

/// Prints the bridges of a program. Fails if one of them is stalled.
pub fn list(address: &str, as_json: bool) -> Outcome {
    let before = fetch(address)?;
    thread::sleep(MEASURED);
    let after = fetch(address)?;
    let rate = |report: &Report| {
        let before = before.iter().find(|it| it.name == report.name).map_or(0, |it| it.copied);
        report.copied.saturating_sub(before) as f64 / MEASURED.as_secs_f64()
    };
    if as_json {
        let document = after.iter().map(|report| {
            let mut value = serde_json::to_value(report).expect("a report is valid JSON");
            value["copied_per_second"] = rate(report).into();
            value
        });
        print_document(&document.collect())?;
    } else {
        let heading =
            ["bridge", "from", "to", "state", "per second", "lag", "oldest s", "last error"];
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let rows = after.iter().map(|report| {
            let error = report.last_error.as_ref().zip(report.last_error_seconds);
            let error = error.map(|(text, age)| format!("{age:.0} s ago: {text}"));
            vec![
                one_line(report.name.as_bytes()),
                one_line(report.from.as_bytes()),
                one_line(report.to.as_bytes()),
                if report.is_stalled { "stalled" } else { "running" }.to_owned(),
                format!("{:.0}", rate(report)),
                or_dash(report.lag.map(|lag| lag.to_string())),
                or_dash(report.oldest_seconds.map(|age| format!("{age:.1}"))),
                one_line(or_dash(error).as_bytes()),
            ]
        });
        print_rows(&heading, 4, rows)?;
    }
    match after.iter().filter(|report| report.is_stalled).count() as u64 {
        0 => Ok(()),
        count => {
            let sentence = format!("{} stalled", several(count, "bridge"));
            let remedy = "see the last error, or whether one side does not answer";
            Err(Failure::failed(sentence, remedy))
        }
    }
}

fn fetch(address: &str) -> Result<Vec<Report>, Failure> {
    let url = format!("http://{address}/bridges");
    let agent = ureq::Agent::config_builder().timeout_global(Some(REQUEST_WITHIN)).build();
    let answer = ureq::Agent::new_with_config(agent).get(url).call();
    let text =
        answer.and_then(|mut answer| answer.body_mut().read_to_string()).map_err(|error| {
            let sentence = format!("no bridge answers on {address}: {error}");
            Failure::failed(sentence, "start one, or name its address with --http")
        })?;
    serde_json::from_str(&text).map_err(|_| {
        let sentence = format!("{address} is no ringway-bridge");
        Failure::failed(sentence, "name the address of one with --http")
    })
}
