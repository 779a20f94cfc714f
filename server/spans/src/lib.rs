//! Exports the spans of traced messages to a collector, by OTLP over HTTP.
//!
//! Shards report spans to a bounded queue and never wait. One thread takes batches from it and
//! sends them in order, so a collector that is down costs at most that queue and one batch.
//! docs/decisions/0018-otlp.md says why this does not use the crates of OpenTelemetry.

mod collector;
mod connection;
mod messages;
mod options;
mod proxy;
mod url;
mod variables;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;
use std::time::Duration;

use ringway_command::failure::Failure;
use ringway_gateway::SpanCounts;
use ringway_shards::reports::Reports;
use ringway_shards::tracing::Span;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use collector::{Collector, Verdict};
use options::Options;
use url::Url;
use variables::Variables;

/// The first and the longest pause between attempts. Jitter shortens each by up to a half.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// How long the last spans may delay the end of the process. Docker kills it after 10 s.
const FLUSH_TIME: Duration = Duration::from_secs(5);
/// How often an overflow of the queue is reported while one batch is under way.
const OVERFLOW_LOOK: Duration = Duration::from_secs(2);

/// Wakes the thread at the end. No real span has the trace 0.
const WAKE: Span = Span {
    trace: 0,
    id: 0,
    parent: 0,
    name: "",
    queue: String::new(),
    sequence: 0,
    start_ns: 0,
    end_ns: 0,
    failure: None,
};

/// The export that the setting `otlp` and the environment ask for.
#[derive(Debug)]
pub struct Export {
    /// `None` if no spans are exported.
    options: Option<Options>,
    /// A sentence for each variable that is not honoured.
    warnings: Vec<String>,
    counts: Arc<SpanCounts>,
}

impl Export {
    /// Fails only for a wrong setting. The variables may be meant for other programs of the host,
    /// so a wrong one is a warning, as their specification demands.
    pub fn check(otlp: Option<&str>) -> Result<Self, Failure> {
        let url = otlp.map(Url::parse).transpose().map_err(|why| {
            Failure::usage(format!("otlp: {why}"), "write a URL like http://localhost:4318")
        })?;
        let mut variables = Variables::new(std::env::vars_os());
        let options = Options::read(url, &mut variables);
        Ok(Self { options, warnings: variables.warnings, counts: Arc::default() })
    }

    /// Returns the counters for `/metrics`, if spans are exported.
    pub fn counts(&self) -> Option<Arc<SpanCounts>> {
        self.options.as_ref().map(|_| Arc::clone(&self.counts))
    }
}

/// The queue of spans, before they are sent.
pub struct Exporter {
    options: Options,
    counts: Arc<SpanCounts>,
    spans: Receiver<Span>,
    /// Where the shards report spans.
    pub reports: Reports<Span>,
}

impl Exporter {
    /// Logs the warnings. Returns `None` if no spans are exported.
    pub fn new(Export { options, warnings, counts }: Export) -> Option<Self> {
        if !warnings.is_empty() {
            // One line, since the log leaves out lines that follow each other quickly.
            log::warn!("{}", warnings.join(". "));
        }
        let options = options?;
        let (reports, spans) = Reports::with_capacity(options.queue_spans);
        Some(Self { options, counts, spans, reports })
    }

    /// Sends spans in a thread of its own, until the result is dropped.
    pub fn begin(self) -> io::Result<Exporting> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (reports, (end, deadline)) = (self.reports.clone(), watch::channel(None));
        let thread = std::thread::Builder::new().name("spans".to_owned()).spawn(move || {
            self.send_all(&runtime, &End(deadline));
            // The lookup of a name may still be running.
            runtime.shutdown_background();
        })?;
        Ok(Exporting { reports, end, thread: Some(thread) })
    }

    fn send_all(&self, runtime: &Runtime, end: &End) {
        let collector = Collector::new(&self.options);
        let (counts, now) = (&*self.counts, Instant::now());
        let mut sender = Sender { collector, counts, backoff: None, not_before: now };
        while let Some(batch) = self.next_batch(end) {
            let is_in_time = runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = end.passed() => false,
                    () = sender.deliver(&batch, &self.options, end) => true,
                    () = self.watch_overflow() => unreachable!("it never ends"),
                }
            });
            self.report_overflow();
            if !is_in_time {
                let rest = self.spans.try_iter().take(self.options.queue_spans);
                let count = batch.len() + rest.filter(|span| *span != WAKE).count();
                let (url, time) = (&self.options.url, FLUSH_TIME.as_secs());
                let why = format!("the server ends, and {url} has not taken them within {time} s");
                return lose(&counts.unsent, count as u64, &why);
            }
        }
    }

    /// Waits until a batch is full or due. Returns `None` if the server ends and no span is left.
    fn next_batch(&self, end: &End) -> Option<Vec<Span>> {
        let (mut batch, mut due) = (Vec::new(), None::<Instant>);
        while batch.len() < self.options.batch_spans {
            let span = match due {
                _ if end.has_begun() => self.spans.try_recv().ok(),
                Some(due) => self.spans.recv_timeout(due.duration_since(Instant::now())).ok(),
                None => self.spans.recv().ok(),
            };
            let Some(span) = span else { break };
            if span != WAKE && self.options.sampler.keeps(span.trace) {
                due.get_or_insert_with(|| Instant::now() + self.options.delay);
                batch.push(span);
            }
        }
        if batch.is_empty() { None } else { Some(batch) }
    }

    async fn watch_overflow(&self) {
        loop {
            sleep(OVERFLOW_LOOK).await;
            self.report_overflow();
        }
    }

    fn report_overflow(&self) {
        let why = "too many wait for the collector; OTEL_BSP_MAX_QUEUE_SIZE sets the limit";
        lose(&self.counts.overflowed, self.reports.take_lost(), why);
    }
}

/// The running export. Dropping it sends the remaining spans, for at most [`FLUSH_TIME`].
pub struct Exporting {
    reports: Reports<Span>,
    end: watch::Sender<Option<Instant>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Exporting {
    fn drop(&mut self) {
        self.end.send_replace(Some(Instant::now() + FLUSH_TIME));
        // If the queue is full, the thread does not wait for it.
        self.reports.offer(WAKE);
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            log::error!("spans are lost: the thread that sends them has failed");
        }
    }
}

/// The time at which the export stops, once the server ends.
struct End(watch::Receiver<Option<Instant>>);

impl End {
    fn has_begun(&self) -> bool {
        self.0.borrow().is_some()
    }

    async fn begun(&self) -> Instant {
        let deadline = self.0.clone().wait_for(Option::is_some).await.ok().and_then(|end| *end);
        deadline.expect("`Exporting` outlives the thread")
    }

    async fn passed(&self) {
        sleep_until(self.begun().await).await;
    }
}

/// Repeats requests. Its pauses carry over to the next batch, which has the same collector.
struct Sender<'a> {
    collector: Collector<'a>,
    counts: &'a SpanCounts,
    /// The last pause without jitter; `None` unless the last attempt has failed for now.
    backoff: Option<Duration>,
    /// The time that the collector has named in `Retry-After`.
    not_before: Instant,
}

impl Sender<'_> {
    /// Sends a batch until it is accepted, refused or given up, and counts its spans.
    async fn deliver(&mut self, batch: &[Span], options: &Options, end: &End) {
        let (body, count) = (messages::request(batch, options), batch.len() as u64);
        sleep_until(self.not_before).await;
        let deadline = Instant::now() + options.batch_time;
        let (rejected, why) = loop {
            let why = match self.collector.send(&body).await {
                Verdict::Final { rejected, why } => break (rejected.min(count), why),
                Verdict::Retry { after, why } => {
                    self.not_before = Instant::now() + after;
                    why
                }
            };
            if Instant::now() >= deadline {
                return lose(&self.counts.unsent, count, &why);
            }
            if self.backoff.is_none() {
                log::warn!("spans wait for another attempt: {why}");
            }
            self.pause(deadline, end).await;
        };
        self.backoff = None;
        self.counts.exported.fetch_add(count - rejected, Relaxed);
        lose(&self.counts.rejected, rejected, &why);
        if rejected == 0 && !why.is_empty() {
            log::warn!("{why}");
        }
    }

    /// Waits for the next attempt. The deadline of the batch and the end of the server shorten the
    /// backoff, but not the time that the collector has asked for.
    async fn pause(&mut self, deadline: Instant, end: &End) {
        let was_ending = end.has_begun();
        let backoff = self.backoff.map_or(BACKOFF_MIN, |last| BACKOFF_MAX.min(2 * last));
        self.backoff = Some(backoff);
        let until = Instant::now() + backoff.mul_f64(1.0 - fastrand::f64() / 2.0);
        tokio::select! {
            () = sleep_until(until.min(deadline)) => {}
            _ = end.begun(), if !was_ending => self.backoff = Some(BACKOFF_MIN / 2),
        }
        sleep_until(self.not_before).await;
    }
}

fn lose(counter: &AtomicU64, count: u64, why: &str) {
    if count > 0 {
        counter.fetch_add(count, Relaxed);
        log::warn!("{count} spans are lost: {why}");
    }
}
