//! `ringway token`: the users of a server, their tokens and permissions.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::{Args, Subcommand};
use ringway_shards::users::{hash, random};
use serde_json::json;
use toml_edit::{Array, DocumentMut, Item, TableLike, Value, value};

use crate::failure::{Failure, Outcome};
use crate::output::{documented, print_line, print_rows};
use crate::units::{Size, Span, count};
use crate::users::{self, Entry, REVOKED, Users};
use crate::{terminal, text, values};

const EXAMPLES: &str = "\
Examples:
  ringway token create shop --put orders --users users.toml > shop.token
  ringway token create worker --take orders --put results --expires 90d --users users.toml
  ringway token ls --users users.toml
  ringway token rotate shop --users users.toml > shop.token
  ringway token revoke shop --earlier --users users.toml
  ringway token revoke shop --users users.toml

A server that was started with --users users.toml knows each change after a second.";

/// How a token begins, so that people and programs that look for secrets recognize it.
const PREFIX: &str = "ringway_";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct TokenArguments {
    #[command(subcommand)]
    verb: Verb,

    /// The file of the users, as for `ringway serve`
    #[arg(long, global = true, value_name = "FILE", env = "RINGWAY_USERS")]
    users: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Verb {
    /// Add a user, and print its token, which is stored nowhere else
    #[command(after_help = EXAMPLES)]
    Create(Box<CreateArguments>),
    /// Print a new token for a user; the earlier one works until `revoke --earlier`
    #[command(after_help = EXAMPLES)]
    Rotate {
        /// Name of the user
        name: String,
    },
    /// Remove a user; its connections end
    #[command(after_help = EXAMPLES)]
    Revoke {
        /// Name of the user
        name: String,
        /// Keep the user, and revoke only the token that it had before `rotate`
        #[arg(long)]
        earlier: bool,
    },
    /// List the users
    #[command(after_help = EXAMPLES)]
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

/// A permission for `orders` includes `orders.eu` and `orders/new`; `*` stands for every queue.
#[derive(Args)]
struct CreateArguments {
    /// Name of the user
    name: String,

    /// Queue to which it may put, and those below it; may repeat; '*' for all
    #[arg(long, value_name = "QUEUE")]
    put: Vec<String>,

    /// Queue from which it may take, and those below it; may repeat; '*' for all
    #[arg(long, value_name = "QUEUE")]
    take: Vec<String>,

    /// Queue that it may make, change, empty and delete, and those below it; may repeat
    #[arg(long, value_name = "QUEUE")]
    administer: Vec<String>,

    /// Queue whose figures, jobs and errors it may see, without payloads or changes; may repeat
    #[arg(long, value_name = "QUEUE")]
    watch: Vec<String>,

    /// Let it see the figures of the whole server
    #[arg(long)]
    operate: bool,

    /// How long the token is valid, such as 90d, or until when, such as 2027-01-31
    #[arg(long, value_name = "TIME")]
    expires: Option<String>,

    /// Make no token: a client certificate with this name identifies the user
    #[arg(long)]
    certificate: bool,
    /// Make an access key for SQS; the file then contains its secret
    #[arg(long, conflicts_with = "certificate")]
    access_key: bool,

    /// Most messages that it puts a second
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true,
        value_parser = count::<u64>)]
    messages_per_second: u64,

    /// Most bytes that it puts a second
    #[arg(long, value_name = "SIZE", default_value = "0", hide_default_value = true)]
    bytes_per_second: Size,

    /// Most bytes that the queues to which it may put hold together
    #[arg(long, value_name = "SIZE", default_value = "0", hide_default_value = true)]
    stored_bytes: Size,

    /// Most connections at the same time
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true,
        value_parser = count::<u32>)]
    connections: u32,
}

pub fn run(arguments: &TokenArguments) -> Outcome {
    let path = arguments.users.as_deref().ok_or_else(|| {
        Failure::usage("users: which file?", "name that of the server with --users FILE")
    })?;
    match &arguments.verb {
        Verb::Create(wanted) => create(path, wanted),
        Verb::Rotate { name } => rotate(path, name),
        Verb::Revoke { name, earlier } => revoke(path, name, *earlier),
        Verb::Ls { json } => documented(list(path, *json), *json),
    }
}

fn create(path: &Path, wanted: &CreateArguments) -> Outcome {
    let wrong = |error: String| Failure::usage(error, "see `ringway token create --help`");
    let token = (!wanted.certificate).then(new_token).transpose()?;
    let digits = random().map_err(|error| Failure::failed(error, "try again"))?;
    let digits = String::from_iter(digits[..9].iter().map(|byte| format!("{byte:02X}")));
    let hashed = token.as_ref().filter(|_| !wanted.access_key);
    let mut entry = Entry {
        token: hashed.map(|token| users::write_hash(&hash(token.as_bytes()))),
        access_key: wanted.access_key.then(|| format!("RW{digits}")),
        secret: token.clone().filter(|_| wanted.access_key),
        certificate: wanted.certificate,
        put: wanted.put.clone(),
        take: wanted.take.clone(),
        administer: wanted.administer.clone(),
        watch: wanted.watch.clone(),
        operate: wanted.operate,
        expires: wanted.expires.as_deref().map(expiry).transpose().map_err(|error| {
            Failure::usage(format!("expires: {error}"), "a length such as 90d works as well")
        })?,
        messages_per_second: wanted.messages_per_second,
        bytes_per_second: wanted.bytes_per_second,
        stored_bytes: wanted.stored_bytes,
        connections: wanted.connections,
        ..Entry::default()
    };
    let name = &wanted.name;
    entry.user(name).map_err(wrong)?;
    if path.exists() {
        check(path, "mend the file first")?;
        let revoked = users::read(path).unwrap_or_default().revoked;
        while wanted.certificate && entry.credential(name).is_ok_and(|it| revoked.contains(&it)) {
            entry.generation += 1;
        }
    }
    change(path, |document| {
        if document.contains_key(name) {
            let remedy = "revoke that one first, or choose another name";
            return Err(Failure::failed(format!("there is a user '{name}'"), remedy));
        }
        let text = toml::to_string(&entry).expect("plain values");
        let table: DocumentMut = text.parse().expect("it was just written");
        document.insert(name, table.as_item().clone());
        Ok(())
    })?;
    if [&entry.put, &entry.take, &entry.administer, &entry.watch]
        .iter()
        .all(|scopes| scopes.is_empty())
    {
        ringway_command::remark!(
            "ringway: '{name}' has no permission for any queue: see --put and --take"
        );
    }
    match (token, entry.access_key) {
        (Some(secret), Some(id)) => {
            print_line(format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}"))?;
        }
        (Some(token), None) => print_line(token)?,
        (None, _) => ringway_command::remark!(
            "ringway: clients with a certificate named '{name}' are this user"
        ),
    }
    Ok(())
}

/// A length from now on becomes a time.
fn expiry(text: &str) -> Result<String, String> {
    let text = text.trim();
    // Only a day or a time has a dash.
    if !text.contains('-') {
        let Span(length) = text.parse()?;
        let at = SystemTime::now().checked_add(length).filter(|at| *at < values::moment_end());
        let at = at.ok_or_else(|| format!("'{text}' is too long"))?;
        return Ok(humantime::format_rfc3339_seconds(at).to_string());
    }
    users::time(text).map(|_| text.into())
}

fn new_token() -> Result<String, Failure> {
    let secret = random().map_err(|error| Failure::failed(error, "try again"))?;
    Ok(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(secret)))
}

fn user_in<'a>(
    document: &'a mut DocumentMut,
    name: &str,
) -> Result<&'a mut dyn TableLike, Failure> {
    let user = document.get_mut(name).filter(|_| name != REVOKED).and_then(Item::as_table_like_mut);
    let remedy = "`ringway token ls` lists the users";
    user.ok_or_else(|| Failure::failed(format!("there is no user '{name}'"), remedy))
}

fn rotate(path: &Path, name: &str) -> Outcome {
    check(path, "mend the file first")?;
    let token = new_token()?;
    change(path, |document| {
        let user = user_in(document, name)?;
        if user.contains_key("earlier_token") {
            let remedy = "revoke the earlier one with `ringway token revoke --earlier`";
            return Err(Failure::failed(format!("'{name}' has two tokens already"), remedy));
        }
        let new = value(users::write_hash(&hash(token.as_bytes())));
        let earlier = user.insert("token", new).ok_or_else(|| {
            let remedy = "create a second user, switch the clients, and revoke the first";
            Failure::failed(format!("'{name}' has a certificate or an access key"), remedy)
        })?;
        user.insert("earlier_token", earlier);
        Ok(())
    })?;
    print_line(token)
}

/// Removes a user or its earlier token, and lists the hashes as revoked. This also works in a file
/// with mistakes, so that no mistake delays a revocation.
fn revoke(path: &Path, name: &str, only_earlier: bool) -> Outcome {
    change(path, |document| {
        let user = user_in(document, name)?;
        let text = |key| user.get(key).and_then(Item::as_str).map(str::to_owned);
        let generation = user.get("generation").and_then(Item::as_integer).unwrap_or(0) as u32;
        let entry =
            Entry { token: text("token"), secret: text("secret"), generation, ..Entry::default() };
        let mut hashes = Vec::from_iter(text("earlier_token"));
        if !only_earlier {
            hashes.extend(entry.credential(name).map(|hash| users::write_hash(&hash)));
            document.remove(name);
        } else if user.remove("earlier_token").is_none() {
            let remedy = "`ringway token rotate` gives it a new token";
            return Err(Failure::failed(format!("'{name}' has no earlier token"), remedy));
        }
        let table = document.entry(REVOKED).or_insert_with(toml_edit::table).as_table_like_mut();
        let list = table.map(|it| it.entry("hashes").or_insert(value(Array::new())));
        let list = list.and_then(Item::as_array_mut).ok_or_else(|| {
            Failure::usage(format!("'{REVOKED}' has no list of hashes"), "mend the file first")
        })?;
        for hash in hashes {
            list.push_formatted(Value::from(hash).decorated("\n    ", ""));
        }
        list.set_trailing_comma(true);
        list.set_trailing("\n");
        Ok(())
    })?;
    check(path, "the user was removed, but a server keeps its old users until this is mended")
}

/// Reports the faults for which a server would refuse the file.
fn check(path: &Path, remedy: &str) -> Outcome {
    Users::new(path.to_owned()).read().map(drop).map_err(|error| Failure::usage(error, remedy))
}

/// Changes the file in one step. What people have written into it stays as it is.
fn change(path: &Path, edit: impl FnOnce(&mut DocumentMut) -> Outcome) -> Outcome {
    let failed = |error: io::Error| {
        let remedy = "name a file in a directory that you may change";
        Failure::failed(format!("cannot change {}: {error}", path.display()), remedy)
    };
    // Others who change the file wait for this.
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let lock = File::open(directory.unwrap_or(Path::new("."))).map_err(failed)?;
    lock.lock().map_err(failed)?;
    let before = match text::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => Some(read.map_err(failed)?),
    };
    let text = before.as_deref().unwrap_or_default();
    let broken = |error| Failure::usage(error, "mend the file first");
    if before.is_some() {
        values::file::table(text).map_err(|why| broken(format!("{}, {why}", path.display())))?;
    }
    let mut document: DocumentMut =
        text.parse().map_err(|error| broken(format!("{}: {error}", path.display())))?;
    edit(&mut document)?;
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let has_secrets = document.iter().any(|(_, user)| user.get("secret").is_some());
    let store = || -> io::Result<()> {
        // Another process could have opened a file that an earlier attempt has left.
        if fs::exists(&new)? {
            fs::remove_file(&new)?;
        }
        let mode = if has_secrets { 0o600 } else { 0o644 };
        let mut file = File::options().write(true).create_new(true).mode(mode).open(&new)?;
        file.write_all(document.to_string().as_bytes())?;
        if let Ok(known) = fs::metadata(path) {
            let _ = chown(&new, Some(known.uid()), Some(known.gid()));
            if has_secrets && known.mode() & 0o007 != 0 {
                ringway_command::remark!(
                    "ringway: {} has a secret now, so only its owner may read it",
                    path.display()
                );
            } else {
                file.set_permissions(known.permissions())?;
            }
        }
        file.sync_all()?;
        fs::rename(&new, path)
    };
    store().map_err(failed)
}

fn list(path: &Path, as_json: bool) -> Outcome {
    let users =
        users::read(path).map_err(|error| Failure::usage(error, "name the server's file"))?.users;
    check(path, "mend the file: a server refuses it")?;
    if as_json {
        let user = |(name, entry): (&String, &Entry)| {
            let mut user = serde_json::to_value(entry).expect("plain values");
            user["name"] = json!(name);
            for hidden in ["token", "earlier_token", "secret"] {
                user.as_object_mut().and_then(|user| user.remove(hidden));
            }
            user
        };
        let users = Vec::from_iter(users.iter().map(user));
        return print_line(terminal::json(json!({ "users": users })));
    }
    let row = |(name, entry): (&String, &Entry)| {
        let expires = match entry.expires_at() {
            Ok(Some(at)) if at <= SystemTime::now() => "expired".to_owned(),
            Ok(Some(at)) => humantime::format_rfc3339_seconds(at).to_string(),
            _ => "never".to_owned(),
        };
        let operate = if entry.operate { "yes" } else { "no" };
        let scopes = [&entry.put, &entry.take, &entry.administer].map(|scopes| scopes.join(" "));
        let [put, take, administer] = scopes;
        vec![
            name.clone(),
            put,
            take,
            administer,
            operate.to_owned(),
            expires,
            entry.watch.join(" "),
        ]
    };
    let heading = ["user", "put", "take", "administer", "operate", "expires", "watch"];
    print_rows(&heading, heading.len(), users.iter().map(row))
}
