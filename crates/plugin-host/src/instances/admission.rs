//! The queues that a call passes before it gets an instance, and its CPU budget.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::call::failure::Failed;
use crate::call::subject::Subject;
use crate::call::wait::Running;
use crate::config::PluginConfig;
use crate::contract::hooks::Hook;
use crate::cpu::threads::slow_thread_count;
use crate::isolation::breaker::Breaker;
use crate::isolation::fairness::{Client, FairQueue};
use crate::limits::{BYTES_PER_TIMEOUT, MAX_TIMEOUT, wall_timeout};
use crate::node::shared::Cause;

/// Minimum CPU timeout of `on-tick` and `on-unload`, which may handle large documents and delay no request.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that a large call or `on-complete` may queue.
const LONG_QUEUE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum large calls per slow thread. With more, they would share it for longer than their wall timeout.
const LARGE_CALLS_PER_THREAD: usize = 4;
/// Maximum calls that one client may queue while the breaker is open for it.
const MAX_QUEUED_PROBES: usize = 64;

/// The queues of one plugin version.
pub(crate) struct Admission {
    timeout: Duration,
    /// The queue that every call passes, which admits `max_instances` at a time.
    running: FairQueue,
    /// The queue for calls with a large body of at most one chunk. It has up to a quarter of the instances.
    large: FairQueue,
    /// The queue for calls with a body above the size of a chunk. It has as many instances as `large`.
    above_chunk: FairQueue,
    /// The queue for clients for which the breaker is open. It admits one call at a time.
    probes: FairQueue,
    pub(crate) breaker: Breaker,
}

impl Admission {
    pub(crate) fn new(config: &PluginConfig) -> Admission {
        let max = config.max_instances as usize;
        let max_large = (max / 4).clamp(1, LARGE_CALLS_PER_THREAD * slow_thread_count());
        Admission {
            timeout: config.timeout.into(),
            running: FairQueue::new(max),
            large: FairQueue::new(max_large),
            above_chunk: FairQueue::new(max_large),
            probes: FairQueue::new(1),
            breaker: Breaker::default(),
        }
    }

    /// Returns the CPU timeout of a call.
    pub(crate) fn budget(&self, subject: &Subject) -> Duration {
        match subject.hook {
            Some(Hook::Tick | Hook::Unload) => self.timeout.max(BACKGROUND_TIMEOUT),
            _ => (self.timeout * subject.timeouts() + subject.credit()).min(MAX_TIMEOUT),
        }
    }

    /// Returns the CPU time that a transform carries over to its next chunk, after a call that `ran` for this long. The
    /// credit grows by the byte, so that small chunks earn no more than large ones.
    pub(crate) fn credit_after(&self, subject: &Subject, ran: Duration) -> Duration {
        let earned = self.timeout * subject.body_len as u32 / BYTES_PER_TIMEOUT as u32;
        (subject.credit() + earned).saturating_sub(ran).min(MAX_TIMEOUT)
    }

    /// Admits a call that need not queue. This is the usual case, and it needs no timer.
    pub(crate) fn try_admit(&self, subject: &Subject) -> Option<Running> {
        let class = match self.class(subject) {
            Some(queue) => Some(queue.try_acquire()?),
            None => None,
        };
        Some(Running { _instance: self.running.try_acquire()?, _class: class })
    }

    /// Queues a call until it may run, or fails if that takes too long.
    pub(crate) async fn admit(&self, subject: &Subject) -> Result<Running, Failed> {
        let waits_long = subject.is_large() || subject.hook == Some(Hook::Complete);
        let client = subject.client();
        let limit = if waits_long { LONG_QUEUE_TIMEOUT } else { wall_timeout(self.timeout) };
        let busy = || Failed::new(Cause::Busy, format!("no instance became available within {limit:?}"));

        let class = match self.class(subject) {
            None => None,
            Some(queue) if subject.is_large() => {
                Some(wait(queue, client, usize::MAX, limit).await.ok_or_else(busy)?)
            }
            Some(probes) => {
                let permit = wait(probes, client, MAX_QUEUED_PROBES, limit).await;
                Some(permit.ok_or_else(|| Failed::new(Cause::Open, ""))?)
            }
        };
        let instance = wait(&self.running, client, usize::MAX, limit).await.ok_or_else(busy)?;
        Ok(Running { _instance: instance, _class: class })
    }

    /// Returns the queue that the call must pass before `running`, if there is one.
    fn class(&self, subject: &Subject) -> Option<&FairQueue> {
        if subject.is_large() {
            let is_above_chunk = subject.body_len > piko_body::MAX_CHUNK;
            return Some(if is_above_chunk { &self.above_chunk } else { &self.large });
        }
        let is_probe = subject.uses_breaker() && self.breaker.is_open_for(subject.client());
        is_probe.then_some(&self.probes)
    }
}

/// Returns `None` if the client already has `max_queued` calls in the queue, or if `limit` passes.
async fn wait(
    queue: &FairQueue,
    client: Client,
    max_queued: usize,
    limit: Duration,
) -> Option<OwnedSemaphorePermit> {
    timeout(limit, queue.acquire(client, max_queued)).await.ok().flatten()
}
