//! Declares and alters queues by a patch. For a server that knows no patches, the client completes
//! them, and sends options and controls in requests of their own.

use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::{Code, Level, QueueId, QueueOptions};
use ringway_requests::definition::{Definition, Patch, QueueOption};
use ringway_requests::words::{
    Ask, Controls, Declare, Defined, FIRST_PARTITION, from_json, to_json,
};

use super::check_name;
use crate::error::Error;
use crate::link::Link;
use crate::link::hub::Hub;

/// The version of the protocol from which servers know patches, and carry out whole moves.
const PATCHES_VERSION: u16 = 4;

client_methods! {
    /// Creates a queue with these options and the server's defaults, or finds it. Also returns
    /// whether this request created it. Of an existing queue, only these options are compared.
    /// `docs/options.md` has the names and the rules.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use ringway_client::{Client, Options, QueuePatch};
    ///
    /// let client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// let options = QueuePatch::new().with("lease_ms", Duration::from_secs(60));
    /// let (queue, _) = client.declare_with("api", &options.with("rate", "10/s"))?;
    /// client.alter_with(queue, &QueuePatch::new().with("concurrency", 20))?;
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn declare_with(&self, name: &str, options: &Patch) -> Result<(QueueId, bool), Error> {
        check_name(name)?;
        if options.is_empty() {
            return self.declare_new(name, None).await;
        }
        let ask = Ask::Declare(Declare::new(name, options.clone()));
        let send = self.send_control(self.deadline(), QueueId(FIRST_PARTITION), &ask);
        let Some(defined) = self.if_known::<Defined>(send).await? else {
            let mut base = QueueOptions::default();
            if name.ends_with(DEAD_LETTER_SUFFIX) {
                base.deliveries_max = 0;
            }
            let declared = self.declare_new(name, completed(base, options)?).await?;
            return self.configure_with(declared.0, options).await.map(|()| declared);
        };
        self.remember(name, QueueId(defined.queue), Some(None), self.deadline()).await?;
        self.remember_options(&defined, options)?;
        Ok((QueueId(defined.queue), defined.created))
    }

    /// Like [`Client::declare_with`](crate::Client::declare_with), but changes the given options if
    /// the queue has other values. After a restart it does that again, as far as it is safe.
    fn declare_or_update(&self, name: &str, options: &Patch) -> Result<(QueueId, bool), Error> {
        let (queue, created) = match self.declare_with(name, options).await {
            Err(error) if error.code() == Some(Code::Conflict) => {
                let found = self.declare_new(name, None).await?;
                let defined: Defined = self.control(found.0, Ask::Update(options.clone())).await?;
                self.remember_options(&defined, options).map(|()| found)?
            }
            declared => declared?,
        };
        self.directory.updated(queue, options.only(|option| !option.is_feature()));
        Ok((queue, created))
    }

    /// Changes the options that are given, all or none, and returns the values of all.
    fn alter_with(&self, queue: QueueId, options: &Patch) -> Result<Patch, Error> {
        let send = self.control(queue, Ask::Alter(options.clone()));
        if let Some(defined) = self.if_known::<Defined>(send).await? {
            return self.remember_options(&defined, options).map(|()| defined.options);
        }
        let whole = completed(self.describe(queue).await?.options, options)?;
        self.configure_with(queue, options).await?;
        if let Some(whole) = whole {
            self.alter(queue, whole).await?;
        }
        self.options_of(queue).await
    }

    /// Returns the values of all options of a queue.
    fn options_of(&self, queue: QueueId) -> Result<Patch, Error> {
        let send = self.control(queue, Ask::Options {});
        if let Some(defined) = self.if_known::<Defined>(send).await? {
            return Ok(defined.options);
        }
        let level = self.stat_queue(queue).await?.get(0, "level");
        let level = Level::from_number(level as u8).unwrap_or_default();
        let options = QueueOptions { level, ..self.describe(queue).await?.options };
        let controls = match self.controls(queue).await {
            Err(error) if error.code() == Some(Code::Unsupported) => Controls::default(),
            controls => controls?,
        };
        Ok(Definition::plain(options).patched(&(&controls).into()).map_err(invalid)?.values())
    }
}

impl<L: Link> Hub<L> {
    /// Sends a request. Returns `None` if the server is too old for it, also after a failover.
    pub(super) async fn if_known<T>(
        &self,
        send: impl Future<Output = Result<T, Error>>,
    ) -> Result<Option<T>, Error> {
        if self.welcome().await?.version < PATCHES_VERSION {
            return Ok(None);
        }
        let reply = send.await;
        let code = reply.as_ref().err().and_then(Error::code);
        let may_be_old = matches!(code, Some(Code::InvalidOption | Code::Unsupported));
        if may_be_old && self.welcome().await?.version < PATCHES_VERSION {
            return Ok(None);
        }
        reply.map(Some)
    }

    /// Keeps the result of a patch for a server that loses its queues.
    fn remember_options(&self, defined: &Defined, given: &Patch) -> Result<(), Error> {
        let known = defined.options.only(|it| it.name != "level" || given.get(it.name).is_some());
        let (all, queue) = (Definition::default().patched(&known).map_err(invalid)?, defined.queue);
        if !given.only(|option| !option.is_feature()).is_empty() {
            self.directory.altered(QueueId(queue), all.options);
        }
        if !given.only(QueueOption::is_feature).is_empty() {
            self.directory.configured(QueueId(queue), &all.features.controls());
            let is_on = |it: &QueueOption| it.is_feature() && it.of(&all) != it.default_value();
            self.directory.featured(QueueId(queue), known.only(|it| is_on(it) && !it.is_control()));
        }
        Ok(())
    }

    async fn configure_with(&self, queue: QueueId, given: &Patch) -> Result<(), Error> {
        let features = given.only(QueueOption::is_feature);
        if !features.is_empty() {
            self.configure(queue, &from_json(&to_json(&features)).map_err(invalid)?).await?;
        }
        Ok(())
    }
}

/// Returns options with the values of a patch; `None` if it names only features.
fn completed(base: QueueOptions, given: &Patch) -> Result<Option<QueueOptions>, Error> {
    let whole = Definition::plain(base).patched(given).map_err(invalid)?.options;
    Ok((!given.only(|option| !option.is_feature()).is_empty()).then_some(whole))
}

fn invalid(sentence: String) -> Error {
    Error::Refused { code: Code::InvalidOption, sentence }
}
