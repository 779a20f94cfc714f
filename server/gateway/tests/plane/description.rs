//! Compares the parameters and fields in `openapi.json` with those that the handlers accept.
//!
//! A handler refuses an unknown name with a list of the known ones. The test tries each word of
//! that refusal, and each described name.

use crate::{PATIENCE, start};
use ringway_gateway::GatewayConfig;
use ringway_shards::plane::{Plane, PlaneConfig};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

type Names = BTreeSet<String>;

/// Follows the name that is tried, so that the request is refused and does not wait.
const UNKNOWN: &str = "surplus";
/// Names that an operation knows only because it shares its parser with take or nack.
const UNUSED: [(&str, &str); 3] =
    [("follow", "wait_ms"), ("ack", "delay_ms"), ("ack", "dead_letter")];
const JSON: &str = "content-type: application/json";

#[test]
fn handlers_accept_the_described_names_and_no_others() {
    let plane =
        start(GatewayConfig::default(), PlaneConfig { shards: 1, ..PlaneConfig::default() });
    let document = send(&plane, "GET /openapi.json", JSON, "");
    let document: Value = serde_json::from_str(&document).expect("JSON");
    send(&plane, "PUT /v1/queues/queue", JSON, "");
    for (path, operations) in document["paths"].as_object().expect("paths") {
        for (method, operation) in operations.as_object().expect("operations") {
            let request = format!("{} {}", method.to_uppercase(), path.replace(['{', '}'], ""));
            check(&plane, &document, &request, operation);
        }
    }
}

fn check(plane: &Plane, document: &Value, request: &str, operation: &Value) {
    let id = operation["operationId"].as_str().expect("an id");
    let parameters = |place: &str| -> Names {
        let all = operation["parameters"].as_array().into_iter().flatten();
        let found = all.map(|it| resolve(document, it)).filter(|it| it["in"] == place);
        found.map(|it| it["name"].as_str().expect("a name").to_owned()).collect()
    };
    let body = &operation["requestBody"]["content"]["application/json"]["schema"];
    let body = resolve(document, body.pointer("/oneOf/0").unwrap_or(body));
    let fields = Names::from_iter(
        body["properties"].as_object().into_iter().flat_map(|it| it.keys().cloned()),
    );

    let query = parameters("query");
    if id == "put" {
        // A put ignores unknown parameters, so the described ones must show in its response.
        for name in &query {
            let response = send(plane, &format!("{request}?{name}=1"), JSON, r#"{"payload": ""}"#);
            assert!(response.contains(&format!("\"{name}\":")), "{name}: {response}");
        }
        let headers = fields.iter().map(|name| format!("ringway-{}", name.replace('_', "-")));
        let known =
            headers.filter(|it| !refuses(&send(plane, request, &format!("{it}: 1"), ""), it));
        assert_eq!(parameters("header"), known.collect(), "the headers of a put");
    } else if id == "instance" {
        // This ignores them too, so it must refuse a wrong value of the described ones.
        for name in &query {
            let response = send(plane, &format!("{request}?{name}=soon"), JSON, "");
            assert!(response.contains(&format!("'{name}' is")), "{name}: {response}");
        }
    } else if id == "start" || id == "startAny" {
        // A webhook may add parameters of its own.
        send(plane, "PUT /v1/workflows/workflow", JSON, "[step]\nsignal = true");
        for name in &query {
            let response = send(plane, &format!("{request}?{name}=%01"), JSON, "");
            assert!(response.contains(":400,") && response.contains(name), "{response}");
        }
    } else {
        compare(id, &query, |it| send(plane, &format!("{request}?{it}=1&{UNKNOWN}=1"), JSON, ""));
    }
    let query = Vec::from_iter(query.iter().map(|name| format!("{name}=1"))).join("&");
    if !request.starts_with("GET") {
        compare(id, &fields, |name| {
            let body = format!(r#"{{"{name}": 1, "{UNKNOWN}": 1}}"#);
            send(plane, &format!("{request}?{query}"), JSON, &body)
        });
    }
}

/// Compares described names with accepted ones. `ask` sends a name and returns the response.
fn compare(id: &str, described: &Names, ask: impl Fn(&str) -> String) {
    let refusal = ask(UNKNOWN);
    let mut accepted = Names::new();
    // A handler that does not refuse it reads no names from this part of a request.
    if refuses(&refusal, UNKNOWN) {
        let words = refusal.split(|it: char| !it.is_alphanumeric() && it != '_');
        accepted.extend(words.filter(|it| !it.is_empty()).map(str::to_lowercase));
        accepted.extend(described.iter().cloned());
        accepted.retain(|name| !UNUSED.contains(&(id, name)) && !refuses(&ask(name), name));
    }
    assert_eq!(*described, accepted, "the described and the accepted names of {id}");
}

fn refuses(response: &str, name: &str) -> bool {
    response.contains(&format!("'{name}' is unknown"))
        || response.contains(&format!("unknown field `{name}`"))
}

fn resolve<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    value["$ref"].as_str().map_or(value, |target| document.pointer(&target[1..]).expect(target))
}

/// Returns the body of the response.
fn send(plane: &Plane, request: &str, header: &str, body: &str) -> String {
    let mut socket = TcpStream::connect(plane.address()).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
    let head = format!("{request} HTTP/1.0\r\n{header}\r\ncontent-length: {}", body.len());
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).expect("sent");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect(request);
    response.split_once("\r\n\r\n").expect(request).1.to_owned()
}
