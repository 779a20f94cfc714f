//! Refuses the parts of a request that its route does not read. A filter that is ignored would let
//! a request delete or move more messages than its client has named.

use super::fields::{Object, is_same};
use super::jobs::Action as Control;
use super::message::{self, ContentType};
use super::problem::Problem;
use super::route::{Action, Route};
use super::text;
use super::workflows::Action as Flow;
use ::http::request::Parts;

/// Checks the query, the headers and the body of a request.
pub fn refuse(route: &Route, head: &Parts, body: &[u8]) -> Result<(), Problem> {
    let mut names = text::pairs(head.uri.query().unwrap_or_default()).map(|(name, _)| name);
    // Returns early for the requests that read their query or change nothing.
    let whole = match route {
        Route::Act(_, Action::Put) => {
            // Senders of webhooks add parameters of their own, so only those of a message count.
            if let Some(name) = names.find(|name| is_field(name)) {
                return Err(unknown(&name, "write it in the JSON, or as a header ringway-NAME"));
            }
            return match ContentType::of(&head.headers) {
                ContentType::Raw => Ok(()),
                _ => attributes(head),
            };
        }
        Route::Workflow(_, Flow::Start(_)) => {
            let is_read = |name: &str| is_same(name, "tenant") || is_same(name, "priority");
            return match names.find(|name| is_field(name) && !is_read(name)) {
                Some(name) if is_same(&name, "id") => {
                    Err(unknown(&name, "write PUT .../instances/ID"))
                }
                Some(name) => {
                    Err(unknown(&name, "an instance has an id, an input, a tenant and a priority"))
                }
                None => Ok(()),
            };
        }
        Route::Workflow(_, Flow::Show(_)) => {
            return match names.find(|name| is_same(name, "wait")) {
                Some(name) => Err(unknown(&name, "write wait_ms")),
                None => Ok(()),
            };
        }
        Route::Act(_, Action::Take | Action::Follow) => return attributes(head),
        Route::Control(_, Control::Configure | Control::Set) => return attributes(head),
        Route::Control(..) if head.method.is_safe() => return Ok(()),
        Route::Control(..) => Some("this request reads only its query"),
        Route::Act(_, Action::Inspect)
        | Route::Workflow(_, Flow::List | Flow::Definition | Flow::Instances)
        | Route::Cluster(None) => return Ok(()),
        Route::Act(_, Action::Purge) => {
            Some("this request drops all ready messages, and POST .../remove a single one")
        }
        Route::Act(_, Action::Delete) => {
            Some("this request deletes the queue and all its messages")
        }
        Route::Act(_, Action::Redrive) => {
            Some("this request moves all dead letters, and POST .../replay a single one")
        }
        Route::Workflow(_, Flow::Cancel(_)) => Some("this request cancels the whole instance"),
        Route::Workflow(_, Flow::Retry(..)) => Some("for one step write .../retry/STEP"),
        Route::Cluster(Some("init" | "balance")) => Some("this request has no options"),
        Route::Act(..)
        | Route::Workflow(..)
        | Route::Cluster(_)
        | Route::Declare(_)
        | Route::Find(_) => None,
        _ => return Ok(()),
    };
    let is_read = |name: &str| match route {
        Route::Workflow(_, Flow::Cancel(_)) => is_same(name, "stop"),
        Route::Declare(_) | Route::Find(_) => is_same(name, "update"),
        _ => false,
    };
    if let Some(name) =
        names.find(|name| !is_read(name)).filter(|_| !matches!(route, Route::Control(..)))
    {
        return Err(unknown(&name, whole.unwrap_or("this request reads only its body")));
    }
    attributes(head)?;
    let Some(hint) = whole else { return Ok(()) };
    let is_condition = |name: &str| name.starts_with("if-") || name == "range";
    // `If-Match: *` only asks that the target exists.
    let mut headers = head.headers.iter().filter(|it| it.0 != "if-match" || it.1 != "*");
    if let Some((name, _)) = headers.find(|(name, _)| is_condition(name.as_str())) {
        return Err(unknown(name.as_str(), hint));
    }
    let text = text::decode(body)?;
    if matches!(text.trim(), "" | "null") {
        return Ok(());
    }
    let object = Object::of(&text, "{}");
    let object = object.map_err(|_| Problem::wrong(format!("the body must be empty: {hint}")))?;
    // Also a field that is null: a program has meant to name something.
    object.fields().first().map_or(Ok(()), |field| Err(unknown(field.name(), hint)))
}

/// Returns true for the name of a field of a message, also without its unit.
fn is_field(name: &str) -> bool {
    let mut fields = message::FIELDS.iter().chain(&["dedup_id"]);
    fields.any(|it| is_same(name, it) || is_same(name, it.trim_end_matches("_ms")))
}

/// Refuses the headers that describe a raw message.
fn attributes(head: &Parts) -> Result<(), Problem> {
    let is_attribute = |name: &str| {
        let field = name.strip_prefix(message::PREFIX).unwrap_or_default();
        field.starts_with("header-") || message::FIELDS.iter().any(|it| is_same(field, it))
    };
    match head.headers.keys().find(|name| is_attribute(name.as_str())) {
        Some(name) => {
            Err(unknown(name.as_str(), "only the put of a raw message reads this header"))
        }
        None => Ok(()),
    }
}

fn unknown(name: &str, hint: &str) -> Problem {
    Problem::wrong(format!("'{name}' is unknown here, so nothing was done: {hint}"))
}
