//! Verifies AWS Signature Version 4, in the header `authorization` or in the URL.
//!
//! The secret of an access key is the token of its user. A request with a valid signature logs in
//! with that token, so permissions, limits, expiry and the audit log are those of any other client.

use super::fault::{Fault, Kind};
use super::input::pairs;
use super::output::Digits;
use super::{TARGET, host, in_steps, text};
use crate::front::PublicUrl;
use crate::queues::{Queues, Refused};
use aws_lc_rs::{digest, hmac};
use http::request::Parts;
use http::{HeaderName, header};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ringway_protocol::Code;
use ringway_shards::executor::Handle;
use ringway_shards::limits::LONG_TOKEN_BYTES;
use ringway_shards::users::is_same;
use std::borrow::Cow;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::{Arc, PoisonError, RwLock};
use xxhash_rust::xxh3::xxh3_64;

pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The id of the access key whose secret is the token with all permissions.
const TOKEN_KEY: &str = "token";
const DATE: HeaderName = HeaderName::from_static("x-amz-date");
/// Seconds by which the clock of a client may differ, and for which a URL can be valid.
const SKEW_SECONDS: u64 = 15 * 60;
const EXPIRES_SECONDS_MAX: u64 = 7 * 24 * 3600;
/// The bytes that are escaped in the canonical form of a parameter, and of a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');

/// An access key for SQS.
#[derive(Clone)]
pub struct AccessKey {
    /// The name of its user.
    pub user: String,
    /// Its secret, which must also be the token of the user.
    pub secret: String,
}

impl std::fmt::Debug for AccessKey {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("AccessKey").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The access keys of a server by their ids. Clones refer to the same keys. A connection takes the
/// lock only when its key, its region or the day has changed.
#[derive(Clone, Debug, Default)]
pub struct AccessKeys(Arc<RwLock<HashMap<String, AccessKey>>>, Option<AccessKey>);

impl AccessKeys {
    /// Adds the server's own token, if it has one, as the secret of the key `token`.
    pub fn with_token(self, token: &str) -> Self {
        let key = AccessKey { user: TOKEN_KEY.to_owned(), secret: token.to_owned() };
        Self(self.0, (!token.is_empty()).then_some(key))
    }

    /// Replaces all keys. A key stays usable on its connections until its user has been removed.
    pub fn replace(&self, mut keys: HashMap<String, AccessKey>) {
        std::mem::swap(&mut *self.0.write().unwrap_or_else(PoisonError::into_inner), &mut keys);
    }

    fn get(&self, id: &str) -> Option<AccessKey> {
        let keys = self.0.read().unwrap_or_else(PoisonError::into_inner);
        keys.get(id).or(self.1.as_ref().filter(|_| id == TOKEN_KEY)).cloned()
    }
}

/// The signature of a request. Missing parts are empty.
#[derive(Debug, Default)]
pub struct Signature<'a> {
    /// `ID/DAY/REGION/sqs/aws4_request`
    credential: Cow<'a, str>,
    signed_headers: Cow<'a, str>,
    value: Cow<'a, str>,
    time: Cow<'a, str>,
    is_in_url: bool,
    expires: Option<Cow<'a, str>>,
}

impl<'a> Signature<'a> {
    pub fn of(head: &'a Parts) -> Option<Self> {
        let mut found = Self::default();
        if let Some(fields) =
            text(head, header::AUTHORIZATION).and_then(|it| it.strip_prefix(ALGORITHM))
        {
            found.time = text(head, DATE).map_or_else(|| date_of(head), Cow::Borrowed);
            for (name, value) in fields.split(',').filter_map(|it| it.trim_ascii().split_once('='))
            {
                found.set(name, value.into());
            }
            return Some(found);
        }
        for (name, value) in pairs(head.uri.query()?).flatten() {
            match name.strip_prefix("X-Amz-").unwrap_or_default() {
                "Algorithm" => found.is_in_url = value == ALGORITHM,
                "Date" => found.time = value,
                "Expires" => found.expires = Some(value),
                name => found.set(name, value),
            }
        }
        found.is_in_url.then_some(found)
    }

    fn set(&mut self, name: &str, value: Cow<'a, str>) {
        match name {
            "Credential" => self.credential = value,
            "SignedHeaders" => self.signed_headers = value,
            "Signature" => self.value = value,
            _ => {}
        }
    }

    pub fn region(&self) -> Option<&str> {
        self.credential.rsplit('/').nth(2).filter(|region| super::input::is_plain_name(region))
    }

    /// Returns the id of the key, and the scope.
    fn id_and_scope(&self) -> (&str, &str) {
        self.credential.split_once('/').unwrap_or_default()
    }

    /// Checks everything that needs neither the key nor the body.
    pub fn check(&self, head: &Parts, now_seconds: u64) -> Result<(), &'static str> {
        let signed = seconds_of(&self.time).ok_or("X-Amz-Date is missing or not valid.")?;
        let region = self.id_and_scope().1.strip_prefix(&self.time[..8]);
        let region = region.and_then(|it| it.strip_prefix('/')?.strip_suffix("/sqs/aws4_request"));
        if region.is_none_or(|region| region.contains('/')) {
            return Err(
                "Credential should be scoped to the day of X-Amz-Date and the service 'sqs'.",
            );
        }
        let names = || self.signed_headers.split(';');
        let has = |wanted: HeaderName| names().any(|name| name == wanted.as_str());
        let lacks_target = head.headers.contains_key(TARGET) && !has(TARGET);
        if !names().is_sorted_by(|one, next| one < next) || !has(header::HOST) || lacks_target {
            return Err("SignedHeaders must be in order, and include host and x-amz-target.");
        }
        let lasts = self.expires.as_ref().map_or(Some(SKEW_SECONDS), |it| it.parse().ok());
        let lasts = lasts
            .filter(|it| *it <= EXPIRES_SECONDS_MAX)
            .ok_or("X-Amz-Expires is at most 604800.")?;
        if now_seconds > signed + lasts {
            return Err("Signature expired: check the clocks of the client and the server.");
        }
        if signed > now_seconds + SKEW_SECONDS {
            return Err(
                "Signature not yet current: check the clocks of the client and the server.",
            );
        }
        Ok(())
    }

    /// Returns the canonical request for a host and a path without the hash of its body, or `None`
    /// if a signed header is missing or the query cannot be read.
    pub fn canonical(&self, head: &Parts, host: &str, path: &str) -> Option<Vec<u8>> {
        let mut out = String::with_capacity(512);
        out.extend([head.method.as_str(), "\n"]);
        out.extend(utf8_percent_encode(path, ESCAPED_IN_PATH).chain(["\n"]));
        let mut query = Vec::new();
        for pair in pairs(head.uri.query().unwrap_or_default()) {
            let (name, value) = pair.ok()?;
            if !(self.is_in_url && name == "X-Amz-Signature") {
                query.push([name, value].map(|it| utf8_percent_encode(&it, ESCAPED).to_string()));
            }
        }
        query.sort_unstable();
        for (at, [name, value]) in query.iter().enumerate() {
            out.extend([if at > 0 { "&" } else { "" }, name, "=", value]);
        }
        for name in self.signed_headers.split(';') {
            out.extend(["\n", name, ":"]);
            if name == "host" {
                out.push_str(host);
                continue;
            }
            let values = head.headers.get_all(HeaderName::from_lowercase(name.as_bytes()).ok()?);
            for value in values {
                let words = str::from_utf8(value.as_bytes()).ok()?.split_ascii_whitespace();
                out.extend(words.flat_map(|word| [" ", word]).skip(1).chain([","]));
            }
            out.pop().filter(|last| *last == ',')?;
        }
        out.extend(["\n\n", &self.signed_headers, "\n"]);
        Some(out.into_bytes())
    }
}

/// The form of `X-Amz-Date`.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// Returns the time in the header `Date` as `X-Amz-Date` would have it.
fn date_of(head: &Parts) -> Cow<'_, str> {
    let date = text(head, header::DATE).unwrap_or_default();
    let of_http = httpdate::parse_http_date(&date.replace("-0000", "GMT").replace("+0000", "GMT"));
    let time = of_http.ok().and_then(|time| Timestamp::try_from(time).ok());
    time.map_or(date.into(), |time| time.strftime(TIME_FORMAT).to_string().into())
}

/// Returns the hosts and paths that the client may have signed. SDKs remove empty segments and dots
/// from the path, and a proxy may have changed what the public URL has.
fn targets<'a>(
    head: &'a Parts,
    public: Option<&'a PublicUrl>,
) -> impl Iterator<Item = (&'a str, Cow<'a, str>)> {
    let (host, path) = (host(head), head.uri.path());
    let others = std::iter::once_with(move || {
        let mut all = vec![(host, normalized(path))];
        if let Some(PublicUrl { host, path: prefix, .. }) = public {
            all.extend([(&**host, normalized(path)), (host, normalized(&[prefix, path].concat()))]);
            all.extend((path == "/").then(|| (&**host, normalized(prefix))));
        }
        all.into_iter().map(|(host, path)| (host, path.into()))
    });
    [(host, path.into())].into_iter().chain(others.flatten())
}

fn normalized(path: &str) -> String {
    let mut kept = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(kept.pop()),
            _ => kept.push(segment),
        }
    }
    let end = if path.ends_with('/') && !kept.is_empty() { "/" } else { "" };
    format!("/{}{end}", kept.join("/"))
}

/// Reads a time such as `20270131T120000Z`.
fn seconds_of(time: &str) -> Option<u64> {
    let read = DateTime::strptime(TIME_FORMAT, time).ok().filter(|_| time.len() == 16)?;
    Offset::UTC.to_timestamp(read).ok()?.as_second().try_into().ok()
}

/// Decides about a request before its body is read. Returns the key with which its signature has to
/// be verified, or `None` if it needs none.
pub fn admit(
    queues: &mut Queues,
    head: &Parts,
    signature: Option<&Signature<'_>>,
) -> Result<Option<Rc<Signer>>, Fault> {
    queues.session.turned_away().map_or(Ok(()), |why| Err(Refused::from(why)))?;
    if queues.session.is_open() && queues.shard.config.token.is_empty() {
        return Ok(None);
    }
    let Some(signature) = signature else {
        return queues.log_in(&head.headers).map(|()| None).map_err(|why| match why.code {
            Code::Unauthorized => {
                Kind::AccessDenied.with("Sign the request with Signature Version 4.")
            }
            _ => why.into(),
        });
    };
    let now_seconds = queues.session.executor().now().wall_ms / 1_000;
    signature.check(head, now_seconds).map_err(|why| Kind::Signature.with(why))?;
    let last = queues.signer.borrow().clone();
    if let Some(signer) = last.filter(|signer| signer.credential == signature.credential) {
        return Ok(Some(signer));
    }
    let Some(key) = queues.shard.sqs.keys.get(signature.id_and_scope().0) else {
        let sentence = "The access key is unknown: `ringway token create --access-key` makes one. \
                        The server's own token is the secret of the key `token`.";
        return Err(refuse(queues, signature, false, Kind::UnknownKey.with(sentence)));
    };
    let signer = Some(Rc::new(Signer::new(key, signature)));
    queues.signer.replace(signer.clone());
    Ok(signer)
}

/// Counts a request like one with a wrong token, which also tells the audit log. Only a guess of a
/// secret that is short enough can lock anybody out.
fn refuse(queues: &Queues, signature: &Signature<'_>, is_guess: bool, fault: Fault) -> Fault {
    queues.signer.take();
    let no_token = match is_guess {
        true => format!("\0{:x}", xxh3_64(signature.value.as_bytes())),
        false => format!("\0{:LONG_TOKEN_BYTES$}", signature.id_and_scope().0),
    };
    match queues.session.clone().log_in(no_token.as_bytes()) {
        Err(why) if is_guess && why.code != Code::Unauthorized => Refused::of_login(why).into(),
        _ => fault,
    }
}

/// An access key for one day and region.
pub struct Signer {
    credential: String,
    key: AccessKey,
    derived: hmac::Key,
}

impl Signer {
    fn new(key: AccessKey, signature: &Signature<'_>) -> Self {
        let of = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let first = of(format!("AWS4{}", key.secret).as_bytes());
        let scope = signature.id_and_scope().1.split('/');
        let derived = scope.fold(first, |key, part| of(hmac::sign(&key, part.as_bytes()).as_ref()));
        Self { credential: signature.credential.to_string(), key, derived }
    }

    pub fn user(&self) -> &str {
        &self.key.user
    }

    /// Makes the user of this key the user of the request, if the signature is right.
    pub(super) async fn log_in(
        &self,
        queues: &mut Queues,
        signature: &Signature<'_>,
        head: &Parts,
        body: &[u8],
    ) -> Result<(), Fault> {
        let hash = sha256(body, queues.session.executor()).await;
        let targets = targets(head, queues.shard.front.url.as_ref());
        let mut requests =
            targets.filter_map(|(host, path)| signature.canonical(head, host, &path));
        let is_right = requests.any(|request| {
            self.has_signed(signature, &request, &hash)
                || body.is_empty() && self.has_signed(signature, &request, "UNSIGNED-PAYLOAD")
        });
        drop(requests);
        if !is_right {
            let is_guess = self.key.secret.len() < LONG_TOKEN_BYTES;
            let sentence = "The request signature we calculated does not match the signature you \
                            provided. Check the secret, and that no proxy changes the request.";
            return Err(refuse(queues, signature, is_guess, Kind::Signature.with(sentence)));
        }
        queues
            .session
            .log_in(self.key.secret.as_bytes())
            .map_err(|why| Refused::of_login(why).into())
    }

    fn has_signed(&self, signature: &Signature<'_>, request: &[u8], body_hash: &str) -> bool {
        let request = digest::digest(&digest::SHA256, &[request, body_hash.as_bytes()].concat());
        let request = Digits::<64>::hex(request.as_ref());
        let signed = [ALGORITHM, &signature.time, signature.id_and_scope().1, &request].join("\n");
        let right = Digits::<64>::hex(hmac::sign(&self.derived, signed.as_bytes()).as_ref());
        is_same(right.as_bytes(), signature.value.as_bytes())
    }
}

pub async fn sha256(bytes: &[u8], executor: &Handle) -> Digits<64> {
    let mut hash = digest::Context::new(&digest::SHA256);
    in_steps(bytes, executor, |step| hash.update(step)).await;
    Digits::hex(hash.finish().as_ref())
}
