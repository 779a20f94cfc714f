//! The file of the users of a server: what `ringway token` writes, and `ringway serve` reads again
//! whenever it changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use ringway_gateway::{AccessKey, AccessKeys};
use ringway_shards::queue::Quotas;
use ringway_shards::users::{Limits, Permissions, Registry, Scope, TokenHash, User, hash};
use serde::{Deserialize, Serialize};

use crate::units::Size;
use crate::{text, values};

const HASH: &str = "sha256:";
/// The table of the file that is no user. It lists revoked tokens, so that a cluster can tell a
/// revocation from a file that is incomplete for a moment.
pub const REVOKED: &str = "revoked tokens";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Bytes of the longest name of a user.
const NAME_BYTES_MAX: usize = 100;
/// Bytes of the shortest secret of an access key.
const SECRET_BYTES_MIN: usize = 32;

/// One user in the file.
#[derive(Clone, Serialize, Deserialize, Debug)]
#[serde(default, deny_unknown_fields)]
pub struct Entry {
    /// The hash of the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The hash of the token before the last rotation, until that is revoked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier_token: Option<String>,
    /// The id of an access key for SQS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_key: Option<String>,
    /// Its secret, which is the token too. A signature cannot be verified with a hash of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Whether a client certificate with the user's name is used instead of a token.
    #[serde(skip_serializing_if = "is_default")]
    pub certificate: bool,
    /// Tells a user with a certificate from revoked ones of its name.
    #[serde(skip_serializing_if = "is_default")]
    pub generation: u32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub put: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub take: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub administer: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub watch: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub operate: bool,
    /// A time, or the last day on which the token is valid; both in UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub messages_per_second: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub bytes_per_second: Size,
    #[serde(skip_serializing_if = "is_zero")]
    pub stored_bytes: Size,
    #[serde(skip_serializing_if = "is_default")]
    pub connections: u32,
    /// Only in the table [`REVOKED`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hashes: Vec<String>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn is_zero(size: &Size) -> bool {
    size.0 == 0
}

impl Default for Entry {
    fn default() -> Self {
        Self {
            token: None,
            earlier_token: None,
            generation: 0,
            hashes: Vec::new(),
            access_key: None,
            secret: None,
            certificate: false,
            put: Vec::new(),
            take: Vec::new(),
            administer: Vec::new(),
            watch: Vec::new(),
            operate: false,
            expires: None,
            messages_per_second: 0,
            bytes_per_second: Size(0),
            stored_bytes: Size(0),
            connections: 0,
        }
    }
}

impl Entry {
    /// The time after which the user is unknown; `None` for never.
    pub fn expires_at(&self) -> Result<Option<SystemTime>, String> {
        self.expires.as_deref().map(time).transpose().map_err(|why| format!("expires: {why}"))
    }

    /// The hash by which the token, the secret or the certificate of the user is revoked.
    pub fn credential(&self, name: &str) -> Result<TokenHash, String> {
        match (&self.token, &self.secret) {
            (Some(token), _) => read_hash(token),
            (_, Some(secret)) => Ok(hash(secret.as_bytes())),
            _ => Ok(hash(format!("certificate {} {name}", self.generation).as_bytes())),
        }
    }

    /// The user as the server needs it.
    pub fn user(&self, name: &str) -> Result<User, String> {
        check_name(name)?;
        if name == REVOKED || !self.hashes.is_empty() {
            return Err(format!("the table '{REVOKED}' is no user, and only it has 'hashes'"));
        }
        let token = self.token.as_deref().map(read_hash).transpose()?;
        let is_id = |id: &str| !id.is_empty() && id.bytes().all(|it| it.is_ascii_alphanumeric());
        let token = match (&self.access_key, &self.secret, token) {
            (None, None, token) => token,
            (Some(id), Some(secret), None) if is_id(id) && secret.len() >= SECRET_BYTES_MIN => {
                Some(hash(secret.as_bytes()))
            }
            _ => {
                return Err(format!(
                    "an access_key has letters and digits, a secret of at least \
                     {SECRET_BYTES_MIN} bytes, and no token"
                ));
            }
        };
        if token.is_some() == self.certificate {
            return Err("needs either a token or 'certificate = true'".to_owned());
        }
        let scopes = |scopes: &[String]| -> Result<Vec<Scope>, String> {
            let read = |text: &String| {
                Scope::new(text).map_err(|why| format!("'{text}': {}", why.sentence))
            };
            scopes.iter().map(read).collect()
        };
        Ok(User {
            name: name.to_owned(),
            token,
            permissions: Permissions {
                put: scopes(&self.put)?,
                take: [
                    scopes(&self.take)?,
                    scopes(&self.watch)?.into_iter().map(Scope::watch_only).collect(),
                ]
                .concat(),
                administer: scopes(&self.administer)?,
                operate: self.operate,
            },
            limits: Limits {
                messages_per_second: self.messages_per_second,
                bytes_per_second: self.bytes_per_second.0,
                stored_bytes: self.stored_bytes.0,
                connections: self.connections,
            },
        })
    }
}

/// Names appear in logs and tables.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name.trim() == name && !name.chars().any(char::is_control);
    if is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Ok(());
    }
    Err(format!("a user's name has 1 to {NAME_BYTES_MAX} bytes, and no spaces around it"))
}

/// The hash of a token as it stands in the file.
pub fn write_hash(hash: &TokenHash) -> String {
    let digits = hash.iter().map(|byte| format!("{byte:02x}"));
    format!("{HASH}{}", digits.collect::<String>())
}

fn read_hash(text: &str) -> Result<TokenHash, String> {
    let wrong = || "the token is no hash: `ringway token create` makes one".to_owned();
    let digits = text.strip_prefix(HASH).filter(|digits| digits.len() == 64 && digits.is_ascii());
    let digits = digits.ok_or_else(wrong)?;
    let mut hash = TokenHash::default();
    for (byte, at) in hash.iter_mut().zip((0..).step_by(2)) {
        *byte = u8::from_str_radix(&digits[at..at + 2], 16).map_err(|_| wrong())?;
    }
    Ok(hash)
}

/// Reads a time such as `2027-01-31T12:00:00Z`, or a day such as `2027-01-31`, all of which is
/// included.
pub fn time(text: &str) -> Result<SystemTime, String> {
    let whole_day = format!("{text}T00:00:00Z");
    let day = humantime::parse_rfc3339(&whole_day).map(|day| day + DAY);
    day.or_else(|_| values::moment(text)).map_err(|why| format!("{why}, or a day like 2027-01-31"))
}

/// The content of a file.
#[derive(Default)]
pub struct Listed {
    pub users: BTreeMap<String, Entry>,
    pub revoked: BTreeSet<TokenHash>,
}

/// Reads a file. The error is a sentence that names it.
pub fn read(path: &Path) -> Result<Listed, String> {
    let shown = path.display();
    let text = text::read(path).map_err(|error| format!("cannot read {shown}: {error}"))?;
    let mut users: BTreeMap<String, Entry> =
        values::file::read(&text).map_err(|why| format!("{shown}, {why}"))?;
    let hashes = users.remove(REVOKED).unwrap_or_default().hashes;
    let revoked = hashes.iter().map(|hash| read_hash(hash)).collect::<Result<_, _>>();
    Ok(Listed { users, revoked: revoked.map_err(|why| format!("{shown}: '{REVOKED}': {why}"))? })
}

/// Shortens a hash to what the hosts of a cluster tell each other.
fn short(hash: &TokenHash) -> u64 {
    u64::from_le_bytes(*hash.first_chunk().expect("a hash is longer"))
}

/// The users of a file for a server that runs.
#[derive(Debug)]
pub struct Users {
    path: PathBuf,
    /// The state of the file when it was read.
    seen: Option<State>,
    /// When the next user expires.
    next: Option<SystemTime>,
    keys: AccessKeys,
    /// The users of the last valid file, once for each [credential](Entry::credential).
    valid: Vec<(u64, User)>,
    /// The revocations of that file.
    pub revoked: BTreeSet<u64>,
    /// The same on all hosts whose files have the same users.
    pub hash: u64,
}

/// What differs between two versions of a file.
type State = (u64, i64, i64, u64);

fn state(path: &Path) -> Option<State> {
    let found = fs::metadata(path).ok()?;
    Some((found.ino(), found.mtime(), found.mtime_nsec(), found.size()))
}

impl Users {
    pub fn new(path: PathBuf) -> Self {
        let (seen, next, keys, valid, revoked, hash) = Default::default();
        Self { path, seen, next, keys, valid, revoked, hash }
    }

    /// Returns the access keys, which change whenever the file is read.
    pub fn access_keys(&self) -> AccessKeys {
        self.keys.clone()
    }

    /// Returns true if the file has changed, or a user has expired.
    pub fn have_changed(&self) -> bool {
        state(&self.path) != self.seen || self.next.is_some_and(|next| next <= SystemTime::now())
    }

    /// Reads the users whose time has not run out.
    pub fn read(&mut self) -> Result<Vec<User>, String> {
        self.seen = state(&self.path);
        let (now, mut valid, mut keys) = (SystemTime::now(), Vec::new(), HashMap::new());
        self.next = None;
        let Listed { users, revoked } = read(&self.path)?;
        let content = serde_json::to_vec(&users).expect("plain values");
        for (name, entry) in users {
            let wrong = |error| format!("{}: user '{name}': {error}", self.path.display());
            let user = entry.user(&name).map_err(wrong)?;
            let expires_at = entry.expires_at().map_err(wrong)?;
            if expires_at.is_none_or(|at| at > now) {
                self.next = self.next.into_iter().chain(expires_at).min();
                if let Some(earlier) = entry.earlier_token.as_deref().map(read_hash) {
                    let earlier = earlier.map_err(wrong)?;
                    valid.push((short(&earlier), User { token: Some(earlier), ..user.clone() }));
                }
                valid.push((short(&entry.credential(&name).map_err(wrong)?), user));
                if let Some((id, secret)) = entry.access_key.zip(entry.secret)
                    && keys.insert(id, AccessKey { user: name.clone(), secret }).is_some()
                {
                    return Err(wrong("another user has this access_key".to_owned()));
                }
            }
        }
        let quotas = Quotas::new(&[], 1).expect("there is no quota");
        let (shown, users) =
            (self.path.display(), Vec::from_iter(valid.iter().map(|it| it.1.clone())));
        Registry::new(Some(&users), quotas).map_err(|why| format!("{shown}: {}", why.sentence))?;
        if !keys.is_empty() && fs::metadata(&self.path).is_ok_and(|it| it.mode() & 0o004 != 0) {
            log::warn!("all users of this host can read the secrets in {shown}: use chmod o-r");
        }
        self.keys.replace(keys);
        (self.valid, self.hash) = (valid, short(&hash(&content)));
        self.revoked = revoked.iter().map(short).collect();
        Ok(self.without(&BTreeSet::new()))
    }

    /// Returns the users that were last read, if neither the file nor others have revoked them.
    pub fn without(&self, revoked: &BTreeSet<u64>) -> Vec<User> {
        let counts =
            |credential| !self.revoked.contains(credential) && !revoked.contains(credential);
        self.valid.iter().filter(|it| counts(&it.0)).map(|it| it.1.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(text: &str) -> Result<Vec<User>, String> {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        fs::write(file.path(), text).expect("written");
        Users::new(file.path().to_owned()).read()
    }

    #[test]
    fn users_are_read_as_people_write_them() {
        let worker = "[worker]\r\ncertificate = true\r\nput = ['orders']\r\n";
        let limits = "bytes_per_second = '1MiB'\r\nexpires = 2999-01-31\r\n";
        let other = "['o.k']\ncertificate = true\nexpires = '2999-01-31 10:00:00'\n";
        let users = users(&[worker, limits, other].concat()).expect("two users");
        let limits: Vec<_> = users.iter().map(|user| user.limits.bytes_per_second).collect();
        assert_eq!(limits, [0, 1 << 20]);
        assert!(users[1].permissions.show("orders.eu"));
    }

    #[test]
    fn who_has_expired_is_no_user() {
        let text = "[a]\ncertificate = true\nexpires = '2020-01-31'\n[b]\ncertificate = true\n";
        let names: Vec<_> = users(text).expect("users").into_iter().map(|user| user.name).collect();
        assert_eq!(names, ["b"]);
    }

    #[test]
    fn a_mistake_is_named_with_its_place() {
        for (text, part) in [
            ("[a]\n", "user 'a': needs either a token"),
            ("[a]\ntoken = 'secret'\n", "user 'a': the token is no hash"),
            ("[a]\ncertificate = true\nput = ['x.*']\n", "user 'a': 'x.*'"),
            (
                "[a]\ncertificate = true\nexpires = 'soon'\n",
                "user 'a': expires: 'soon' is not a time",
            ),
            ("[a]\nputs = ['x']\n", "line 2: a.puts: unknown field"),
            ("[a\n", "line 1"),
        ] {
            let error = users(text).expect_err(text);
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn a_hash_survives_the_file() {
        let hash = ringway_shards::users::hash(b"token");
        assert_eq!(read_hash(&write_hash(&hash)), Ok(hash));
    }

    #[test]
    fn a_day_is_included() {
        let day = time("2027-01-31").expect("a day");
        assert_eq!(Ok(day), time("2027-02-01T00:00:00Z"));
    }
}
