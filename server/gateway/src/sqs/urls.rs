//! The URLs and ARNs of queues. Applications keep them in their settings, so their hosts, the paths
//! of proxies and their accounts do not matter.

use super::{Call, Fault, host, text};
use crate::front::is_account;
use http::HeaderName;

const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

impl<'a> Call<'a> {
    /// Returns the name in the URL of the request's queue.
    pub(super) fn queue_name(&self) -> Result<&'a str, Fault> {
        let after_first = |path: &'a str| path.trim_matches('/').split_once('/').map(|it| it.1);
        let Some(url) = self.input.text("QueueUrl")? else {
            let path = self.head.uri.path();
            return queue_in(path).or(after_first(path)).ok_or_else(|| Fault::missing("QueueUrl"));
        };
        let after_host =
            url.split_once(':').and_then(|it| it.1.strip_prefix("//")?.split_once('/'));
        let path = after_host.map_or(url, |(_, path)| path).trim_matches('/');
        Ok(queue_in(path).or(after_first(path)).unwrap_or(path))
    }

    pub(super) fn url(&self, name: &str) -> String {
        let front = &self.queues.shard.front;
        if let Some(url) = &front.url {
            return format!("{}/{}/{name}", url.whole, front.account);
        }
        let is_secure =
            self.queues.session.is_encrypted() || text(self.head, FORWARDED_PROTO) == Some("https");
        let scheme = if is_secure { "https" } else { "http" };
        format!("{scheme}://{}/{}/{name}", host(self.head), front.account)
    }

    pub(super) fn arn(&self, name: &str) -> String {
        format!("arn:aws:sqs:{}:{}:{name}", self.region, self.queues.shard.front.account)
    }
}

/// Returns the name in a path such as `/PREFIX/ACCOUNT/NAME`, or in ElasticMQ's `/queue/NAME`.
pub fn queue_in(path: &str) -> Option<&str> {
    let whole = path.trim_matches('/');
    let mut rest = whole;
    while let Some((first, after)) = rest.split_once('/') {
        if is_account(first) {
            return Some(after);
        }
        rest = after;
    }
    whole.strip_prefix("queue/")
}

/// Returns the name of the queue in an ARN.
pub fn name_in(arn: &str) -> Option<&str> {
    let mut parts = arn.strip_prefix("arn:")?.splitn(5, ':');
    (parts.nth(1)? == "sqs").then(|| parts.nth(2))?
}
