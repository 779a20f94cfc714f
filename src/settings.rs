//! Every setting of `ringway serve` with its default, and where it comes from.
//!
//! Flags go before variables of the environment, those before the file, and the file before the
//! defaults: each source is a table, the later ones are laid over the earlier, and the result is
//! read once into [`Settings`]. Nothing is checked here but names and forms; see [`crate::config`].

mod file;
pub mod storing;

use std::path::PathBuf;

use ringway_gateway::front;
use ringway_protocol::options::QueueOptions;
use ringway_shards::limits;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use toml::Table;

use crate::failure::Failure;
use crate::flags::Flags;
use crate::units::{CpuList, Memory, QuotaList, ShardCount, Size, Span};
use crate::values;

/// The effective settings; a field's name is its key in the file.
#[derive(Clone, Serialize, Deserialize, Debug, PartialEq)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    pub listen: String,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub client_ca: Option<PathBuf>,
    pub insecure: bool,
    pub http: bool,
    pub http_listen: String,
    pub http_names: String,
    pub http_idle: Span,
    pub proxies: String,
    pub sqs_url: String,
    pub sqs_account: String,
    pub sqs_accept_unenforced: bool,
    pub shards: ShardCount,
    pub cpus: CpuList,
    pub pin_shards: bool,
    /// Has no effect.
    #[serde(skip_serializing)]
    pub shard_ports: Option<IgnoredAny>,
    pub advertise: String,
    #[serde(skip_serializing)]
    pub token: Option<String>,
    pub token_file: Option<PathBuf>,
    pub users: Option<PathBuf>,
    pub otlp: Option<String>,
    pub audit_log: Option<PathBuf>,
    pub auto_declare: bool,
    pub spin: Span,
    pub stop_delay: Span,
    pub drain: Span,
    pub strict_drain: bool,
    pub connections_max: u64,
    pub connects_max: u32,
    pub address_connects_max: u32,
    pub connection_puts_max: u32,
    pub message_bytes_max: Size,
    pub memory: Memory,
    pub quota: QuotaList,
    pub greeting_timeout: Span,
    pub frame_timeout: Span,
    pub heartbeat: Span,
    pub queue_messages_max: u64,
    pub queue_bytes_max: Size,
    /// Whether one of these two was named, with whatever value.
    #[serde(skip)]
    pub has_queue_limits: bool,
    pub queue_lease: Span,
    pub queue_wait_max: Span,
    pub queue_deliveries_max: u32,
    pub queue_when_full: String,
    pub data: Option<PathBuf>,
    pub in_memory: bool,
    pub partitions: Option<u64>,
    pub cluster_listen: String,
    pub cluster_hosts: String,
    pub cluster_zone: String,
    pub cluster_secret_file: Option<PathBuf>,
    pub cluster_earlier_secret_file: Option<PathBuf>,
    pub port_file: Option<PathBuf>,
    pub driver: String,
    pub accept_known_bad_kernel: bool,
    pub receive: String,
    pub log: String,
    pub log_format: String,
}

impl Default for Settings {
    fn default() -> Self {
        let queue = QueueOptions::default();
        Self {
            listen: "127.0.0.1:7311".to_owned(),
            cert: None,
            key: None,
            client_ca: None,
            insecure: false,
            http: true,
            http_listen: String::new(),
            http_names: String::new(),
            http_idle: Span::of_ms(front::IDLE_MS),
            proxies: String::new(),
            sqs_url: String::new(),
            sqs_account: front::ACCOUNT.to_owned(),
            sqs_accept_unenforced: false,
            shards: ShardCount::Auto,
            cpus: CpuList::default(),
            pin_shards: true,
            shard_ports: None,
            advertise: String::new(),
            token: None,
            token_file: None,
            users: None,
            otlp: None,
            audit_log: None,
            auto_declare: false,
            spin: Span::of_ns(limits::SPIN_NS_DEFAULT),
            stop_delay: Span::of_ms(0),
            drain: Span::of_ms(limits::DRAIN_MS),
            strict_drain: false,
            connections_max: limits::CONNECTIONS_MAX as u64,
            connects_max: limits::CONNECTS_MAX,
            address_connects_max: 0,
            connection_puts_max: 0,
            message_bytes_max: Size(limits::MESSAGE_BYTES_MAX),
            memory: Memory::Auto,
            quota: QuotaList::default(),
            greeting_timeout: Span::of_ms(limits::GREETING_MS),
            frame_timeout: Span::of_ms(limits::FRAME_MS),
            heartbeat: Span::of_ms(limits::HEARTBEAT_MS),
            queue_messages_max: queue.messages_max,
            queue_bytes_max: Size(queue.bytes_max),
            has_queue_limits: false,
            queue_lease: Span::of_ms(queue.lease_ms.into()),
            queue_wait_max: Span::of_ms(queue.wait_max_ms.into()),
            queue_deliveries_max: queue.deliveries_max,
            queue_when_full: queue.full_policy.as_str().to_owned(),
            data: None,
            in_memory: false,
            partitions: None,
            cluster_listen: String::new(),
            cluster_hosts: String::new(),
            cluster_zone: String::new(),
            cluster_secret_file: None,
            cluster_earlier_secret_file: None,
            port_file: None,
            driver: "auto".to_owned(),
            accept_known_bad_kernel: false,
            receive: "auto".to_owned(),
            log: "warn".to_owned(),
            log_format: "auto".to_owned(),
        }
    }
}

impl Settings {
    /// Lays flags and environment over the file, and both over the defaults.
    pub fn read(flags: &Flags) -> Result<Self, Failure> {
        let file = match &flags.config {
            Some(path) => file::read(path)?,
            None => Table::new(),
        };
        Self::merge(file, flags)
    }

    fn merge(mut table: Table, flags: &Flags) -> Result<Self, Failure> {
        let said = Table::try_from(flags)
            .map_err(|error| Failure::usage(error, "give a smaller number"))?;
        // A token from the command line replaces a token file from the file, and the other way.
        if flags.has_token() {
            table.remove("token");
            table.remove("token_file");
        }
        table.extend(said);
        let has_queue_limits =
            ["queue_messages_max", "queue_bytes_max"].into_iter().any(|it| table.contains_key(it));
        let mut settings: Self = values::file::convert(table.into()).map_err(|error| {
            Failure::usage(
                format!("the settings are wrong: {error}"),
                "see `ringway serve --print-config` for the names and forms",
            )
        })?;
        flags.set_paths(&mut settings);
        settings.choose_storage(flags.storage_sources)?;
        Ok(Self { has_queue_limits, ..settings })
    }

    /// Returns true if a file with keys or users is missing, empty or closed to this user. Whoever
    /// provides it may be late.
    pub fn lacks_secrets(&self) -> bool {
        let Self { cert, key, client_ca, token_file, users, cluster_secret_file, .. } = self;
        let is_missing = |path: &PathBuf| match std::fs::metadata(path) {
            Ok(found) => {
                found.is_file() && (found.len() == 0 || std::fs::File::open(path).is_err())
            }
            Err(_) => true,
        };
        [
            cert,
            key,
            client_ca,
            token_file,
            users,
            cluster_secret_file,
            &self.cluster_earlier_secret_file,
        ]
        .into_iter()
        .flatten()
        .any(is_missing)
    }

    /// The settings as the configuration file that would set them; the token is never shown.
    pub fn to_toml(&self) -> Result<String, Failure> {
        let has_secret = |url: &String| url.contains(['@', '?']);
        let shown = Self { otlp: self.otlp.clone().filter(|url| !has_secret(url)), ..self.clone() };
        let mut text = toml::to_string(&shown).map_err(|error| {
            Failure::usage(error, "a configuration file cannot name it: keep its flag")
        })?;
        if self.token.is_some() {
            text.push_str("# token is set, and not shown\n");
        }
        if shown.otlp != self.otlp {
            text.push_str("# otlp is set, and not shown, since it has a login or a query\n");
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    fn flags(line: &str) -> Flags {
        let command = Flags::augment_args(clap::Command::new("serve").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split_whitespace()).expect(line);
        Flags::from_arg_matches(&matches).expect(line)
    }

    fn settings(file: &str, line: &str) -> Result<Settings, Failure> {
        Settings::merge(file::parse(file, "plane.toml")?, &flags(line))
    }

    #[test]
    fn quotas_of_several_flags_are_one_list() {
        let read = settings("quota = 'x=1,1'", "--quota a=1,1MiB --quota b/=0,5").expect("flags");
        assert_eq!(read.quota.to_string(), "a=1,1MiB b/=0,5");
        let read = settings("quota = 'x=1,1 y=2,2'", "").expect("file");
        assert_eq!(read.quota.0.len(), 2);
        let again = settings(&read.to_toml().expect("text"), "");
        assert_eq!(again, Ok(Settings { has_queue_limits: true, ..read }));
    }

    #[test]
    fn a_token_that_is_said_replaces_a_token_file() {
        let read = settings("token_file = 'secret'", "--token word").expect("flags");
        assert_eq!((read.token.as_deref(), read.token_file), (Some("word"), None));
    }

    #[test]
    fn every_flag_is_on_the_page_of_settings_with_its_default() {
        let page = include_str!("../docs/settings.md");
        let defaults = Table::try_from(Settings::default()).expect("plain values");
        for argument in Flags::augment_args(clap::Command::new("serve")).get_arguments() {
            let flag = argument.get_long().expect("every flag is long");
            let row = page.lines().find(|line| line.starts_with(&format!("| `--{flag}` |")));
            let row = row.unwrap_or_else(|| panic!("--{flag} is not on the page"));
            let default = match &defaults.get(argument.get_id().as_str()) {
                Some(toml::Value::String(text)) if !text.is_empty() => text.clone(),
                Some(toml::Value::String(_)) | None => continue, // the page says it in words
                Some(value) => value.to_string(),
            };
            assert!(row.contains(&format!("| `{default}` |")), "{row} does not say {default}");
        }
    }

    #[test]
    fn every_flag_has_its_variable_and_its_setting() {
        let known = Table::try_from(Settings {
            token_file: Some(PathBuf::new()),
            cert: Some(PathBuf::new()),
            key: Some(PathBuf::new()),
            client_ca: Some(PathBuf::new()),
            data: Some(PathBuf::new()),
            partitions: Some(1),
            port_file: Some(PathBuf::new()),
            users: Some(PathBuf::new()),
            audit_log: Some(PathBuf::new()),
            otlp: Some(String::new()),
            cluster_secret_file: Some(PathBuf::new()),
            cluster_earlier_secret_file: Some(PathBuf::new()),
            ..Settings::default()
        });
        let known = known.expect("plain values");
        let command = Flags::augment_args(clap::Command::new("serve"));
        let mut names = Vec::new();
        for argument in command.get_arguments() {
            let name = argument.get_id().as_str();
            let flag = argument.get_long().expect("every flag is long");
            assert_eq!(flag, name.replace('_', "-"));
            let variable = argument.get_env().and_then(|name| name.to_str());
            assert_eq!(variable, Some(format!("RINGWAY_{}", name.to_uppercase()).as_str()));
            names.push(name);
        }
        // These have no place in what is printed.
        let unprinted = ["config", "token", "shard_ports"];
        for name in names.iter().filter(|name| !unprinted.contains(name)) {
            assert!(known.contains_key(*name), "{name} is a flag but no setting");
        }
        assert_eq!(known.len() + unprinted.len(), names.len(), "a setting has no flag");
    }
}
