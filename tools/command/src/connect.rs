//! The flags with which every command says how to connect to a server, beside its address and the
//! token.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use clap::builder::TypedValueParser;
use ringway_client::{Options, Tls, complete_address, hide_token};
use ringway_requests::attention::quoted;

use crate::failure::Failure;
use crate::{text, values};

/// Where the help lists these flags.
const HEADING: &str = "Connection";

/// Where the help lists the flags of all commands.
pub const EVERYWHERE: &str = "With every command";

/// Reads the address of a server. Its errors do not show the token, as those of clap would.
#[derive(Clone, Copy, Debug)]
pub struct AddressParser;

impl TypedValueParser for AddressParser {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        flag: Option<&clap::Arg>,
        text: &OsStr,
    ) -> Result<String, clap::Error> {
        let parse = |text: &OsStr| complete_address.parse_ref(command, flag, text);
        let hidden = hide_token(&text.to_string_lossy());
        parse(text).map_err(|error| parse(hidden.as_ref()).err().unwrap_or(error))
    }
}

/// How to reach the server.
#[derive(clap::Args, Clone, Debug)]
pub struct ServerArguments {
    /// Where the server listens; commas separate the hosts of a cluster
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT",
        env = "RINGWAY_ADDRESS",
        default_value = "127.0.0.1:7311",
        value_parser = AddressParser,
        hide_env_values = true,
        help_heading = EVERYWHERE
    )]
    pub address: String,

    /// Token that the server asks for
    #[arg(
        long,
        global = true,
        value_name = "TOKEN",
        env = "RINGWAY_TOKEN",
        default_value = "",
        hide_default_value = true,
        hide_env_values = true,
        help_heading = EVERYWHERE
    )]
    pub token: String,

    /// The flags of the connection
    #[command(flatten)]
    pub connect: ConnectArguments,
}

impl ServerArguments {
    /// Returns the flags with which another command reaches the same server, each after a space.
    /// They have no token. They repeat the variables, which may have been set for one command.
    pub fn flags(&self) -> String {
        let ConnectArguments { token_file, tls, ca, cert, key } = &self.connect;
        let (mut flags, address) = (String::new(), hide_token(&self.address));
        let variable = std::env::var("RINGWAY_ADDRESS").ok().filter(|value| !value.is_empty());
        let usual = complete_address(variable.as_deref().unwrap_or("127.0.0.1"));
        // The flag would hide a token in the variable.
        let is_implied = variable.is_none() || address != self.address;
        if !is_implied || usual.ok().as_ref() != Some(&self.address) {
            flags += &format!(" --address {}", quoted(&address.replace("***@", "")));
        }
        if let Some(tls) = tls {
            flags += &format!(" --tls={tls}");
        }
        for (flag, path) in [("token-file", token_file), ("ca", ca), ("cert", cert), ("key", key)] {
            if let Some(path) = path {
                flags += &format!(" --{flag} {}", quoted(&path.display().to_string()));
            }
        }
        flags
    }

    /// Returns the variables with which a child process makes the same connection. Settings that
    /// the environment has already stay, and those of one server are not added to another's.
    pub fn variables(&self) -> Vec<(&'static str, OsString)> {
        let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let address = set("RINGWAY_ADDRESS").map(|it| complete_address(&it.to_string_lossy()));
        if address.is_some_and(|address| address.ok().as_ref() != Some(&self.address)) {
            return Vec::new();
        }
        let ConnectArguments { token_file, tls, ca, cert, key } = &self.connect;
        let path = |path: &Option<PathBuf>| Some(std::path::absolute(path.as_ref()?).ok()?.into());
        let has_token = !self.token.is_empty() && set("RINGWAY_TOKEN_FILE").is_none();
        let all: [(_, Option<OsString>); 7] = [
            ("RINGWAY_ADDRESS", Some(self.address.as_str().into())),
            ("RINGWAY_TOKEN", has_token.then(|| self.token.as_str().into())),
            ("RINGWAY_TOKEN_FILE", path(token_file)),
            ("RINGWAY_TLS", tls.map(|tls| tls.to_string().into())),
            ("RINGWAY_CA", path(ca)),
            ("RINGWAY_CERT", path(cert)),
            ("RINGWAY_KEY", path(key)),
        ];
        let unset = all.into_iter().filter(|(name, _)| set(name).is_none());
        unset.filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

/// How to make the connection.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct ConnectArguments {
    /// File whose first line is the token, which keeps it out of the process list
    #[arg(long, global = true, value_name = "FILE", env = "RINGWAY_TOKEN_FILE",
        help_heading = HEADING)]
    token_file: Option<PathBuf>,

    /// Encrypt the connection, as ringways:// before the address does
    #[arg(long, global = true, value_name = "BOOL", env = "RINGWAY_TLS", help_heading = HEADING,
        value_parser = values::switch, num_args = 0..=1, require_equals = true,
        default_missing_value = "true")]
    tls: Option<bool>,

    /// With TLS: the authorities to trust, in place of those that this host trusts
    #[arg(long, global = true, value_name = "FILE", env = "RINGWAY_CA", help_heading = HEADING)]
    ca: Option<PathBuf>,

    /// With TLS: the certificate to show to a server that asks for one
    #[arg(long, global = true, value_name = "FILE", env = "RINGWAY_CERT", help_heading = HEADING)]
    cert: Option<PathBuf>,

    /// With TLS: the private key of that certificate, if it is in another file
    // Not global: after `ringway queue put`, a key is that of a message.
    #[arg(id = "private_key", long = "key", value_name = "FILE", env = "RINGWAY_KEY",
        help_heading = HEADING)]
    key: Option<PathBuf>,
}

impl ConnectArguments {
    /// The options of a client that has this token, or an empty one.
    pub fn options(&self, address: &str, token: &str) -> Result<Options, Failure> {
        let token_file = self.token_file.clone().filter(|_| token.is_empty());
        let token = token_file.as_deref().map_or_else(|| Ok(token.to_owned()), first_line)?;
        let is_encrypted = self.tls.unwrap_or(address.starts_with("ringways://"));
        if !is_encrypted && (self.ca.is_some() || self.cert.is_some()) {
            return Err(Failure::usage(
                "there are certificates, and the connection is not encrypted",
                "add --tls, or write the address as ringways://HOST:PORT",
            ));
        }
        let Self { ca, cert, key, .. } = self.clone();
        let tls = is_encrypted.then_some(Tls { ca, cert, key, name: None });
        Ok(Options { token, token_file, tls, ..Options::default() })
    }
}

/// The first line of the file of a token.
pub fn first_line(path: &Path) -> Result<String, Failure> {
    let text = text::read(path).map_err(|error| {
        Failure::usage(
            format!("token_file: cannot read {}: {error}", path.display()),
            "give the path of a readable file whose first line is the token",
        )
    })?;
    let token = text.lines().next().filter(|line| !line.is_empty());
    token.map(str::to_owned).ok_or_else(|| {
        let sentence = format!("token_file: the first line of {} is empty", path.display());
        Failure::usage(sentence, "write the token there")
    })
}
