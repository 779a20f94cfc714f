//! Generates `openapi.json`. Only tests compile this module, so that a build of the server does not
//! need utoipa. A test fails if the file is out of date, and `make options` writes it.
//!
//! Generators of clients derive names and signatures from operation ids, names of schemas, and the
//! order of parameters and fields. Keep them, and add new parameters and fields at the end.
//!
//! `routes` compares the description with the router, and `tests/plane/description.rs` with the
//! parameters and fields that the handlers accept.

mod endpoint;
mod jobs;
mod messages;
mod operating;
mod queues;
mod routes;
mod schema;
mod server;
mod workflows;

use endpoint::{ANY_MEDIA_TYPE, Endpoint};
use serde::Serialize;
use serde_json::ser::{PrettyFormatter, Serializer};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{ComponentsBuilder, Info, License, OpenApi, Paths, Server};

#[test]
fn the_file_is_up_to_date() {
    let mut json = Serializer::with_formatter(Vec::new(), PrettyFormatter::with_indent(b" "));
    document().serialize(&mut json).expect("all keys are texts");
    let text = String::from_utf8(json.into_inner()).expect("JSON is text");
    let text = text.replace(ANY_MEDIA_TYPE, "*/*") + "\n";
    if text != super::DESCRIPTION {
        let may_write = std::env::var_os("WRITE_DERIVED").is_some();
        assert!(may_write, "openapi.json is out of date: run make options");
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/http/openapi.json");
        std::fs::write(path, text).expect(path);
    }
}

fn document() -> OpenApi {
    let mut license = License::new(env!("CARGO_PKG_LICENSE"));
    license.identifier = Some(license.name.clone());
    let mut about = Info::new("Ringway", "1");
    about.description = Some("Lease queues over HTTP. docs/http.md shows each request.".into());
    about.license = Some(license);

    let mut document = OpenApi::new(about, Paths::new());
    for Endpoint { method, path, operation } in endpoints() {
        document.paths.add_path_operation(path, vec![method], operation);
    }
    let mut components = ComponentsBuilder::new()
        .security_scheme("token", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    for add in [
        server::components,
        queues::components,
        messages::components,
        workflows::components,
        jobs::components,
    ] {
        components = add(components);
    }
    document.components = Some(components.build());
    document.servers = Some(vec![Server::new("/")]);
    // The empty requirement is for servers without users.
    let token = SecurityRequirement::new("token", [""; 0]);
    document.security = Some(vec![SecurityRequirement::default(), token]);
    document
}

fn endpoints() -> impl Iterator<Item = Endpoint> {
    let areas = [
        server::endpoints(),
        queues::endpoints(),
        messages::endpoints(),
        queues::maintenance_endpoints(),
        workflows::endpoints(),
        server::cluster_endpoints(),
        jobs::endpoints(),
        jobs::schedule_endpoints(),
        operating::endpoints(),
    ];
    areas.into_iter().flatten()
}
