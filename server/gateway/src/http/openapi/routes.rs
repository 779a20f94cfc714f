//! Compares the described methods and paths with those that the router accepts.
//!
//! The router has no list of its paths. So the test tries each string literal of the router's files
//! after each beginning of a described path.

use crate::http::route::Route;
use std::collections::BTreeSet;

const ROUTER: [&str; 5] = [
    include_str!("../operating.rs"),
    include_str!("../route.rs"),
    include_str!("../cluster.rs"),
    include_str!("../jobs.rs"),
    include_str!("../workflows.rs"),
];
/// Stands for each parameter of a path.
const NAME: &str = "NAME";

#[test]
fn the_description_has_every_route_and_no_other() {
    let (mut described, mut prefixes, mut ids) =
        (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for endpoint in super::endpoints() {
        let parts = endpoint.path.split('/');
        let parts = Vec::from_iter(parts.map(|it| if it.starts_with('{') { NAME } else { it }));
        prefixes.extend((1..=parts.len()).map(|length| parts[..length].join("/")));
        let method = serde_json::to_value(endpoint.method).expect("a word");
        let (method, path) = (method.as_str().expect("a word").to_uppercase(), parts.join("/"));
        assert!(is_route(&method, &path), "the router lacks {method} {path}");
        assert!(ids.insert(endpoint.operation.operation_id), "{method} {path} needs its own id");
        assert!(described.insert(format!("{method} {path}")), "{method} {path} is there twice");
    }
    let is_path = |text: &&str| text.chars().all(|it| it.is_alphanumeric() || "/._-".contains(it));
    let literals = ROUTER.iter().flat_map(|source| source.split('"')).filter(is_path);
    let words = literals.map(|it| it.trim_matches('/')).filter(|it| !it.is_empty());
    let mut paths = prefixes.clone();
    for word in words.chain([NAME]) {
        for prefix in &prefixes {
            paths.extend([format!("{prefix}/{word}"), format!("{prefix}/{word}/{NAME}")]);
        }
    }
    // HEAD and OPTIONS follow from these methods, and are not described.
    for method in ["GET", "PUT", "POST", "DELETE", "PATCH"] {
        for path in paths.iter().filter(|path| is_route(method, path)) {
            assert!(described.contains(&format!("{method} {path}")), "describe {method} {path}");
        }
    }
}

/// Returns true if the router accepts a request without reading a fixed part of the path as a name.
/// Names may have slashes, so `GET /v1/queues/NAME/anything` is accepted, but is no further route.
fn is_route(method: &str, path: &str) -> bool {
    match Route::of(&method.parse().expect("a method"), path) {
        Ok(Route::Cluster(_)) => true,
        Ok(route) => {
            format!("{route:?}").split('"').skip(1).step_by(2).all(|it| ["", NAME].contains(&it))
        }
        Err(_) => false,
    }
}
