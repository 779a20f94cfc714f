//! The entries of the list of what needs an operator's attention.

use serde::{Deserialize, Serialize};

macro_rules! causes {
    ($($cause:ident, $name:literal, $severity:ident, $label:literal;)*) => {
        /// Why something needs attention. A cause stands before those that can follow from it.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum Cause {
            $(#[doc = $label] #[serde(rename = $name)] $cause,)*
            /// A cause of a later version.
            #[serde(other, rename = "other")]
            Other,
        }

        impl Cause {
            /// All causes of this version.
            pub const ALL: &[Self] = &[$(Self::$cause),*];

            fn row(self) -> (&'static str, Severity, &'static str) {
                match self {
                    $(Self::$cause => ($name, Severity::$severity, $label),)*
                    Self::Other => ("other", Severity::Warning, "needs attention"),
                }
            }
        }
    };
}

causes! {
    HostDown, "host_down", Critical, "down";
    NotServing, "not_serving", Critical, "not serving";
    Draining, "draining", Critical, "stopping";
    GroupAbsent, "group_absent", Critical, "not served";
    CopiesMissing, "copies_missing", Critical, "no host to spare";
    DiskDamaged, "disk_damaged", Critical, "damaged";
    DiskFull, "disk_full", Critical, "disk full";
    HostDisk, "host_disk", Critical, "bad disk";
    MemoryShort, "memory_short", Critical, "short of memory";
    ConnectionsRefused, "connections_refused", Critical, "too many connections";
    WorkersFail, "workers_fail", Critical, "workers fail";
    Stuck, "stuck", Critical, "stuck";
    QueueFull, "queue_full", Critical, "full";
    HostSick, "host_sick", Warning, "sick";
    LinkBroken, "link_broken", Warning, "broken link";
    DiskLow, "disk_low", Warning, "disk almost full";
    ReloadFailed, "reload_failed", Warning, "invalid files";
    UsersDiffer, "users_differ", Warning, "other users";
    DeployFailed, "deploy_failed", Warning, "runs old code";
    Certificate, "certificate", Warning, "certificate expires";
    QuotaExceeded, "quota_exceeded", Warning, "quota exceeded";
    HotShard, "hot_shard", Warning, "saturates its shard";
    ShardsBusy, "shards_busy", Warning, "busy";
    CpuTaken, "cpu_taken", Warning, "CPU taken";
    WorkflowStuck, "workflow_stuck", Warning, "instances stuck";
    ScheduleRefused, "schedule_refused", Warning, "schedule refused";
    MessagesExpire, "messages_expire", Warning, "messages expire";
    LeasesExpire, "leases_expire", Warning, "slow";
    DeadLetters, "dead_letters", Warning, "failing";
    JobsFail, "jobs_fail", Warning, "jobs fail";
    Paused, "paused", Warning, "paused";
}

impl Cause {
    /// Returns its name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        self.row().0
    }

    /// Returns how urgent it is.
    pub fn severity(self) -> Severity {
        self.row().1
    }

    /// Returns a few words for the row of a table.
    pub fn label(self) -> &'static str {
        self.row().2
    }
}

/// How urgent an entry is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Work has stopped or is refused, or a replica is missing.
    Critical,
    /// Work continues.
    Warning,
}

impl Severity {
    /// Returns its name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        if self == Self::Critical { "critical" } else { "warning" }
    }
}

/// One thing that needs attention. Its texts can quote users.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry {
    /// What it is about, such as `queue orders` or `shard 3`.
    pub subject: String,
    /// The rule that has found it.
    pub cause: Cause,
    /// That of its cause.
    pub severity: Severity,
    /// When the server first saw it, in milliseconds since 1970.
    pub since_ms: u64,
    /// A sentence with the facts.
    pub text: String,
    /// What to do.
    pub remedy: String,
    /// The command line to which the remedy refers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The queue that it concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
}

impl Entry {
    /// Creates an entry without a time.
    pub fn new(cause: Cause, subject: &str, text: &str, remedy: &str) -> Self {
        let [subject, text, remedy] = [subject, text, remedy].map(str::to_owned);
        let (severity, command, queue) = (cause.severity(), None, None);
        Self { subject, cause, severity, since_ms: 0, text, remedy, command, queue }
    }

    /// Creates the entry of a user who may not know the details, so that all have one verdict.
    pub fn hidden(cause: Cause, subject: &str) -> Self {
        let text =
            format!("Something needs attention that this user may not see: {}.", cause.label());
        Self::new(
            cause,
            subject,
            &text,
            "Ask an operator, who gets the details with `ringway status`",
        )
    }

    /// Returns the entry of a host or a shard for a user without the permission `operate`.
    pub fn without_details(self) -> Self {
        // Each user learns of these from its requests anyway.
        match [Cause::DiskFull, Cause::GroupAbsent, Cause::Draining].contains(&self.cause) {
            true => self,
            false => Self::hidden(self.cause, "server").since(self.since_ms),
        }
    }

    /// Adds the arguments of `ringway` that carry out the remedy.
    pub fn run(self, arguments: &str) -> Self {
        Self { command: Some(format!("ringway {arguments}")), ..self }
    }

    /// Like [`Entry::run`], for a command with names that users have chosen.
    pub fn run_on(self, verb: &str, operands: &[&str], options: &[(&str, &str)]) -> Self {
        self.run(&arguments(verb, operands, options))
    }

    /// Sets its start.
    pub fn since(self, since_ms: u64) -> Self {
        Self { since_ms, ..self }
    }
}

/// Returns the arguments of a command as a shell needs them. A name may begin with a dash.
pub fn arguments(verb: &str, operands: &[&str], options: &[(&str, &str)]) -> String {
    let option = |(name, value): &(&str, &str)| {
        format!(" --{name}{}{}", if value.starts_with('-') { "=" } else { " " }, quoted(value))
    };
    let options = String::from_iter(options.iter().map(option));
    let words = String::from_iter(operands.iter().map(|it| format!(" {}", quoted(it))));
    match operands.iter().any(|it| it.starts_with('-')) {
        true => format!("{verb}{options} --{words}"),
        false => format!("{verb}{words}{options}"),
    }
}

/// Adds flags, each of which follows a space, to a command that [`arguments`] has written.
pub fn add_flags(command: &mut String, flags: &str) {
    let unquoted = command.split('\'').next().unwrap_or_default();
    command.insert_str(unquoted.find(" -- ").unwrap_or(command.len()), flags);
}

/// Returns a text of a user as one word of a shell.
pub fn quoted(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:@".contains(&byte);
    match text.bytes().all(is_plain) && !text.is_empty() {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// Returns the cause for which a pool needs attention, if its report shows one.
pub fn cause_of_pool(report: &str) -> Option<Cause> {
    #[derive(Deserialize)]
    struct Pool {
        workers: Vec<Worker>,
        failed_reload: Option<String>,
    }
    #[derive(Deserialize)]
    struct Worker {
        state: String,
        restarts: u64,
    }
    ["pausing", "starting", "failed_reload"].iter().find(|it| report.contains(**it))?;
    let Pool { workers, failed_reload } = serde_json::from_str(report).ok()?;
    let fails = |it: &Worker| it.state == "pausing" || it.state == "starting" && it.restarts > 0;
    if !workers.is_empty() && workers.iter().all(fails) {
        return Some(Cause::WorkersFail);
    }
    failed_reload.map(|_| Cause::DeployFailed)
}
