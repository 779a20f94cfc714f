//! Declares and alters queues by a patch.

use ringway_protocol::{Code, QueueId};
use ringway_requests::definition::{Definition, Patch, QueueOption};
use ringway_requests::words::{Ask, Declare, Defined, FIRST_PARTITION};

use super::check_name;
use crate::error::Error;
use crate::link::Link;
use crate::link::hub::Hub;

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
        let first = QueueId(FIRST_PARTITION);
        let defined: Defined = self.send_control(self.deadline(), first, &ask).await?;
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
        let defined: Defined = self.control(queue, Ask::Alter(options.clone())).await?;
        self.remember_options(&defined, options).map(|()| defined.options)
    }

    /// Returns the values of all options of a queue.
    fn options_of(&self, queue: QueueId) -> Result<Patch, Error> {
        Ok(self.control::<Defined>(queue, Ask::Options {}).await?.options)
    }
}

impl<L: Link> Hub<L> {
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
}

fn invalid(sentence: String) -> Error {
    Error::Refused { code: Code::InvalidOption, sentence }
}
