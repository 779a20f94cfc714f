//! The sources and targets of bridges as people write them. A place can have a password in it, so
//! no error repeats more of it than a name.

use std::fmt::{self, Debug, Display};
use std::str::FromStr;

use percent_encoding::percent_decode_str;
use ringway_command::values::lookalike;

const KAFKA_PORT: u16 = 9092;
const FORMS: &str =
    "write queue:NAME, nats://HOST/SUBJECT, nats-core://HOST/SUBJECT or kafka://HOST/TOPIC";
const HOSTS: &str = "write each server as HOST or HOST:PORT; in a password or token, write '/' as \
                     %2F, ',' as %2C and '%' as %25";

/// A source or target of messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Place {
    Queue(String),
    /// `is_stored` for JetStream, which keeps messages.
    Nats {
        servers: String,
        login: Option<Login>,
        subject: String,
        is_stored: bool,
    },
    Kafka {
        servers: String,
        topic: String,
    },
}

/// What stands before the `@` of an address of NATS.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    Token(String),
    User { name: String, password: String },
}

impl Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl Place {
    /// The name of the queue, subject or topic.
    pub fn name(&self) -> &str {
        match self {
            Self::Queue(name) => name,
            Self::Nats { subject, .. } => subject,
            Self::Kafka { topic, .. } => topic,
        }
    }

    /// The kind of system and the name, for the name of a group.
    pub fn short(&self) -> String {
        match self {
            Self::Queue(name) => name.clone(),
            Self::Nats { subject, .. } => format!("nats-{subject}"),
            Self::Kafka { topic, .. } => format!("kafka-{topic}"),
        }
    }
}

impl Display for Place {
    /// As it was written, without a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue(name) => write!(f, "queue:{name}"),
            Self::Nats { servers, subject, is_stored, .. } => {
                let scheme = if *is_stored { "nats" } else { "nats-core" };
                write!(f, "{scheme}://{servers}/{subject}")
            }
            Self::Kafka { servers, topic } => write!(f, "kafka://{servers}/{topic}"),
        }
    }
}

impl FromStr for Place {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        check_characters(text)?;
        let (written, rest) = text.split_once(':').ok_or(FORMS)?;
        let scheme = written.to_lowercase();
        if scheme == "queue" {
            let name = rest.strip_prefix("//").unwrap_or(rest);
            return if is_name(name) {
                Ok(Self::Queue(name.to_owned()))
            } else {
                Err(format!("'{name}' names no queue: use letters, digits, '.', '_', '-' or '/'"))
            };
        }
        // Lists of servers often repeat the scheme.
        let rest = rest.replace(&format!(",{written}://"), ",").replace(",nats://", ",");
        let (servers, name) =
            rest.strip_prefix("//").and_then(|rest| rest.split_once('/')).ok_or(FORMS)?;
        if servers.is_empty() || name.is_empty() || name.contains(' ') {
            return Err(FORMS.to_owned());
        }
        match &*scheme {
            "nats" | "nats-core" => {
                // The end of a token with a slash would become the subject, which is logged.
                let is_cut = name.split_once('@').is_some_and(|(_, after)| after.contains('/'));
                if is_cut && !servers.contains(['@', ':']) {
                    return Err(HOSTS.to_owned());
                }
                let (servers, login) = nats_servers(servers)?;
                Ok(Self::Nats { servers, login, subject: name.into(), is_stored: scheme == "nats" })
            }
            "kafka" if rest.contains('@') => {
                Err("a password for Kafka is not part of the address: set sasl.username and \
                     sasl.password"
                    .to_owned())
            }
            "kafka" => {
                let with_port = |host: &str| match has_port(host)? {
                    true => Ok(host.to_owned()),
                    false => Ok(format!("{host}:{KAFKA_PORT}")),
                };
                let servers: Result<Vec<_>, String> = servers.split(',').map(with_port).collect();
                Ok(Self::Kafka { servers: servers?.join(","), topic: name.to_owned() })
            }
            _ => Err(FORMS.to_owned()),
        }
    }
}

/// Separates the hosts from their login, which the first one has and the others may repeat.
fn nats_servers(servers: &str) -> Result<(String, Option<Login>), String> {
    let (mut hosts, mut first) = (Vec::new(), None);
    for server in servers.split(',') {
        let (login, host) = match server.rsplit_once('@') {
            Some((login, host)) => (Some(read_login(login)?), host),
            None => (None, server),
        };
        has_port(host)?;
        if hosts.is_empty() {
            first = login;
        } else if login.is_some() && login != first {
            return Err(
                "all servers have one login: write it before the first, with ',' as %2C".to_owned()
            );
        }
        hosts.push(host);
    }
    Ok((hosts.join(","), first))
}

fn read_login(text: &str) -> Result<Login, String> {
    let decode = |part| percent_decode_str(part).decode_utf8().map(String::from).or(Err(HOSTS));
    Ok(match text.split_once(':') {
        Some((name, password)) => Login::User { name: decode(name)?, password: decode(password)? },
        None => Login::Token(decode(text)?),
    })
}

fn has_port(host: &str) -> Result<bool, String> {
    match host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
        None if !host.is_empty() => Ok(false),
        Some((_, port)) if port.parse::<u16>().is_ok() => Ok(true),
        _ => Err(HOSTS.to_owned()),
    }
}

/// Whether a queue or one of its groups can have this name.
pub fn is_name(name: &str) -> bool {
    let valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
    (1..=255).contains(&name.len()) && name.bytes().all(valid)
}

/// Refuses characters that cannot be seen, and names them.
pub fn check_characters(text: &str) -> Result<(), String> {
    let is_hidden = |it: &char| it.is_control() || it.is_whitespace() && *it != ' ';
    let Some(hidden) = text.chars().find(is_hidden) else { return Ok(()) };
    let name = lookalike(&hidden.to_string())
        .unwrap_or_else(|| format!("an invisible character (U+{:04X})", u32::from(hidden)));
    Err(format!("it has {name}, which has to be removed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_read_as_people_write_them() {
        let check = |text: &str, shown: &str| {
            assert_eq!(text.parse::<Place>().map(|place| place.to_string()), Ok(shown.to_owned()));
        };
        check("queue:orders/eu", "queue:orders/eu");
        check(" Queue://orders", "queue:orders");
        check("kafka://a,b:9093/orders", "kafka://a:9092,b:9093/orders");
        check("NATS://user:secret@host:4222/orders.>", "nats://host:4222/orders.>");
        check("nats://token@a,nats://token@[::1],c/orders", "nats://a,[::1],c/orders");
        check("nats-core://host/orders", "nats-core://host/orders");
        for text in ["orders", "queue:", "queue:a b", "kafka://host", "kafka:///x", "amqp://a/b"] {
            assert!(text.parse::<Place>().is_err(), "{text}");
        }
    }
}
