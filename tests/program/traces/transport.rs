//! How spans reach their collector: headers, encodings, TLS, proxies and redirects.

use std::io::Read;

use serde_json::json;

use super::collector::Collector;
use super::{put_traced, serve};
use crate::command::{free_address, run};

#[test]
fn the_standard_variables_describe_the_requests() {
    let collector = Collector::start(&[]);
    let variables = [
        ("~TRACES_ENDPOINT", &*format!("{}/own", collector.url)),
        ("~HEADERS", "x-key=a%2Cb, x-tenant = 7"),
        ("OTEL_SERVICE_NAME", "queues"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other,zone=a%20b"),
        ("OTEL_SPAN_LINK_COUNT_LIMIT", "1"),
        ("HTTPS_PROXY", &free_address()),
    ];
    let mut server = serve(&variables, &[]);
    server.next_line_with("OTEL_SPAN_LINK_COUNT_LIMIT is ignored");
    put_traced(&server.client(), "jobs", 1);
    let request = collector.request();
    assert_eq!(request.line, "POST /own");
    assert_eq!([&request.headers["x-key"], &request.headers["x-tenant"]], ["a,b", "7"]);
    let text = |key, value| json!({ "key": key, "value": { "stringValue": value } });
    let resource = &request.document()["resourceSpans"][0]["resource"]["attributes"];
    assert_eq!(*resource, json!([text("service.name", "queues"), text("zone", "a b")]));
}

#[test]
fn spans_can_be_sent_as_compressed_protocol_buffers() {
    // A partial success with one rejected span.
    let collector = Collector::start(&["200 OK|\n\x07\x08\x01\x12\x03old"]);
    let variables = [("~PROTOCOL", "http/protobuf"), ("~COMPRESSION", "gzip")];
    let mut server = serve(&variables, &["--otlp", &collector.url]);
    put_traced(&server.client(), "jobs", 1);
    let (request, mut body) = (collector.request(), Vec::new());
    assert_eq!(request.headers["content-type"], "application/x-protobuf");
    assert_eq!(request.headers["content-encoding"], "gzip");
    flate2::read::GzDecoder::new(&request.body[..]).read_to_end(&mut body).expect("gzip");
    assert!(String::from_utf8_lossy(&body).contains("\x2a\x08put jobs"), "{body:?}");
    assert!(server.next_line_with("1 spans are lost").contains("rejects them: old"));
}

#[test]
fn https_checks_the_collector_directly_and_through_a_proxy() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name| folder.path().join(name).display().to_string();
    run(&["cert", "dev", &path("")]).well();
    let collector = Collector::start_at("127.0.0.1:0", &[], Some(folder.path()));
    let url = collector.url.replace("http:", "https:");
    let (ca, cert, key) = (path("ca.pem"), path("client.pem"), path("client-key.pem"));
    let start = |more: &[(&str, &str)]| {
        let own = [("~ENDPOINT", &*url), ("~CLIENT_CERTIFICATE", &cert), ("~CLIENT_KEY", &key)];
        let server = serve(&[&own, more].concat(), &[]);
        put_traced(&server.client(), "jobs", 1);
        server
    };
    let line = start(&[]).next_line_with("another attempt");
    assert!(line.contains("OTEL_EXPORTER_OTLP_CERTIFICATE"), "{line}");
    // The second variable replaces the authorities of the host.
    let _servers = ["~TRACES_CERTIFICATE", "SSL_CERT_FILE"].map(|name| start(&[(name, &ca)]));
    assert_eq!(collector.spans(2).len(), 2);

    let proxy = Collector::start_at("127.0.0.1:0", &[], Some(folder.path()));
    let login = proxy.url.replace("//", "//me:p%40ss@");
    let _server = start(&[("~CERTIFICATE", &ca), ("https_proxy", &login)]);
    let (tunnel, request) = (proxy.request(), proxy.request());
    assert_eq!(tunnel.line, url.replace("https://", "CONNECT "));
    assert_eq!(tunnel.headers["proxy-authorization"], "Basic bWU6cEBzcw==");
    assert_eq!(request.line, "POST /v1/traces");
    assert!(!request.headers.contains_key("proxy-authorization"));
}

#[test]
fn a_proxy_gets_plain_requests_without_a_tunnel() {
    let (proxy, url) = (Collector::start(&[]), format!("http://{}", free_address()));
    let server = serve(&[("HTTP_PROXY", &proxy.url)], &["--otlp", &url]);
    put_traced(&server.client(), "jobs", 1);
    assert_eq!(proxy.request().line, format!("POST {url}/v1/traces"));
}

#[test]
fn redirects_keep_the_spans_and_pass_no_key_to_another_server() {
    let other = Collector::start(&[]);
    let away = format!("308 Moved\r\nlocation: {}/v1/traces", other.url);
    let near = "302 Moved\r\nlocation: /near";
    let collector = Collector::start(&[&[near, &away][..], &[near; 6]].concat());
    let url = collector.url.replace("//", "//me:p%40ss@");
    let mut server = serve(&[("~HEADERS", "x-key=1")], &["--otlp", &url]);
    put_traced(&server.client(), "jobs", 1);
    let (first, second, third) = (collector.request(), collector.request(), other.request());
    assert_eq!((&*second.line, &*second.headers["x-key"]), ("POST /near", "1"));
    assert_eq!(second.headers["authorization"], "Basic bWU6cEBzcw==");
    assert_eq!(first.body, third.body);
    assert!(!third.headers.contains_key("x-key") && !third.headers.contains_key("authorization"));
    put_traced(&server.client(), "jobs", 1);
    server.next_line_with("redirects more than 5 times");
}

#[test]
fn a_proxy_with_an_https_address_is_reached_over_tls() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name| folder.path().join(name).display().to_string();
    run(&["cert", "dev", &path("")]).well();
    let (ca, cert, key) = (path("ca.pem"), path("client.pem"), path("client-key.pem"));
    let files = [("~CERTIFICATE", &*ca), ("~CLIENT_CERTIFICATE", &cert), ("~CLIENT_KEY", &key)];
    let (proxy, address) =
        (Collector::start_at("127.0.0.1:0", &[], Some(folder.path())), free_address());
    let secure = proxy.url.replace("http:", "https:");
    let start = |files: &[(&str, &str)], scheme: &str| {
        let variables = [files, &[("all_proxy", &secure)]].concat();
        let server = serve(&variables, &["--otlp", &format!("{scheme}://{address}")]);
        put_traced(&server.client(), "jobs", 1);
        server
    };
    let untrusted = start(&[], "http").next_line_with("another attempt");
    assert!(untrusted.contains("TLS failed"), "{untrusted}");
    let plain = start(&files, "http");
    assert_eq!(proxy.request().line, format!("POST http://{address}/v1/traces"));
    drop(plain);
    let _server = start(&files, "https");
    assert_eq!(proxy.request().line, format!("CONNECT {address}"));
    assert_eq!(proxy.request().line, "POST /v1/traces");
}
