//! The web page of the server. It is one document without secrets; its script asks for figures and
//! messages like any other client, with the token that its reader has entered.

use super::json::of_type;
use crate::response::Body;
use ::http::{HeaderValue, Response, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringway_shards::users::hash;
use std::sync::LazyLock;

const PAGE: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
const SCRIPT: &str = concat!(
    include_str!("page/elements.js"),
    include_str!("page/figures.js"),
    include_str!("page/charts.js"),
    include_str!("page/overview.js"),
    include_str!("page/work.js"),
    include_str!("page/queue.js"),
    include_str!("page/job.js"),
    include_str!("page/mending.js"),
    include_str!("page/schedules.js"),
    include_str!("page/workflow.js"),
    include_str!("page/page.js"),
);

/// The document, and the policy by which browsers run its own script and no other.
static DOCUMENT: LazyLock<(String, HeaderValue)> = LazyLock::new(|| {
    let digest = |text: &str| STANDARD.encode(hash(text.as_bytes()));
    let policy = format!(
        "default-src 'none'; connect-src 'self'; img-src data:; style-src 'sha256-{}'; \
         script-src 'sha256-{}'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        digest(STYLE),
        digest(SCRIPT),
    );
    let policy = policy.try_into().expect("it is plain text");
    (PAGE.replace("STYLE", STYLE).replace("SCRIPT", SCRIPT), policy)
});

/// The page as a response.
pub fn respond() -> Response<Body> {
    let (document, policy) = &*DOCUMENT;
    let body = Body::new(document.as_bytes());
    let mut response = of_type("text/html; charset=utf-8", StatusCode::OK, body);
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy.clone());
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_needs_nothing_else() {
        let (document, _) = &*DOCUMENT;
        assert!(
            document.contains(STYLE) && document.contains(SCRIPT),
            "they are in it as they are"
        );
        for outside in ["src=", "@import", "url(", "innerHTML", "insertAdjacentHTML", "eval("] {
            assert!(!document.contains(outside), "{outside}");
        }
    }
}
