//! The open streams of a process, and how long its shutdown waits for them.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::activity::{Activity, CURRENT, IDLE_AFTER};

/// The maximum rounds of waiting. Each waits for the streams that began during the one before, and under steady traffic
/// there always are some.
const MAX_ROUNDS: usize = 3;
/// The end of the grace period that is kept for the last requests to finish.
const RESERVE: Duration = Duration::from_secs(3);
/// The time that replaces [`IDLE_AFTER`] once nothing new is accepted. It is shorter, because that wait is an outage.
const FINAL_IDLE_AFTER: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The number of stream lists, which is enough that threads rarely share one.
const SHARDS: usize = 32;

/// The open streams of a node or an agent.
#[derive(Default)]
pub struct StreamTracker {
    shards: Box<[Shard; SHARDS]>,
}

/// The streams of some threads. It is aligned to have a cache line of its own.
#[derive(Default)]
#[repr(align(128))]
struct Shard {
    /// The streams, of which those that have ended are removed when the list is full.
    streams: Mutex<Vec<Weak<Activity>>>,
    abort: CancellationToken,
}

impl StreamTracker {
    /// Runs the future that serves a stream. Returns `None` if [`StreamTracker::abort_long_lived`] ends it.
    pub async fn track<T>(&self, serving: impl Future<Output = T> + Unpin) -> Option<T> {
        let (activity, shard) = self.register();
        let mut serving = pin!(CURRENT.scope(activity.clone(), serving));
        let mut aborted = pin!(shard.abort.cancelled());
        poll_fn(|cx| match serving.as_mut().poll(cx) {
            Poll::Pending if activity.is_long_lived() => aborted.as_mut().poll(cx).map(|()| None),
            polled => polled.map(Some),
        })
        .await
    }

    /// Waits until the process should stop accepting streams, which is before `grace` has passed.
    pub async fn wait_while_serving(&self, grace: Duration) {
        let started = Instant::now();
        let rounds = async {
            for _ in 0..MAX_ROUNDS {
                // A connection may have sent a short query just before the shutdown.
                let is_idle = |quiet: Duration| quiet.min(started.elapsed()) >= IDLE_AFTER;
                self.wait_for_open(|stream| stream.quiet_for().is_some_and(is_idle)).await;
                // Another round may take as long, and so may the requests that it accepts.
                if started.elapsed() > grace / 3 {
                    break;
                }
            }
        };
        let _ = timeout(grace - RESERVE.min(grace / 2), rounds).await;
    }

    /// Waits until only idle streams remain, among which a GET or HEAD without a response counts. Call it after the
    /// process has stopped accepting streams.
    pub async fn wait_until_idle(&self) {
        self.wait_for_open(|stream| {
            stream.is_unanswered() || stream.quiet_for().is_some_and(|quiet| quiet >= FINAL_IDLE_AFTER)
        })
        .await;
    }

    /// Gives each GET and HEAD two more seconds for its response, or as long as busy streams keep the process running
    /// anyway. Call it when the process stops accepting streams.
    pub async fn abandon_unanswered(&self) -> Infallible {
        // A request that is still being admitted is tracked only later.
        loop {
            sleep(FINAL_IDLE_AFTER).await;
            self.wait_until_idle().await;
            for stream in self.open().iter().filter_map(Weak::upgrade) {
                stream.abandon();
            }
        }
    }

    /// Aborts long-lived streams, now and from now on.
    pub fn abort_long_lived(&self) {
        for shard in self.shards.iter() {
            shard.abort.cancel();
        }
    }

    /// Waits until each stream that is open now has ended or been idle. Thousands are never all idle at once.
    async fn wait_for_open(&self, is_idle: impl Fn(&Activity) -> bool) {
        let mut open = self.open();
        loop {
            open.retain(|stream| stream.upgrade().is_some_and(|stream| !is_idle(&stream)));
            if open.is_empty() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn open(&self) -> Vec<Weak<Activity>> {
        self.shards.iter().flat_map(|shard| shard.streams.lock().clone()).collect()
    }

    /// Adds a stream to the current thread's shard.
    fn register(&self) -> (Arc<Activity>, &Shard) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static SHARD: usize = THREADS.fetch_add(1, Relaxed) % SHARDS);
        let activity = Arc::default();
        let shard = &self.shards[SHARD.with(|shard| *shard)];
        let streams = &mut *shard.streams.lock();
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.strong_count() > 0);
            streams.reserve(streams.len());
        }
        streams.push(Arc::downgrade(&activity));
        (activity, shard)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::future::join_all;
    use http::Method;

    use super::super::activity::{Half, mark_long_lived, record, unless_abandoned};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The whole seconds for which a shutdown with the default grace period goes on serving beside `traffic`.
    async fn serves_for(tracker: &StreamTracker, traffic: impl Future) -> u64 {
        let started = Instant::now();
        tokio::select! {
            biased;
            () = async { traffic.await; pending().await } => {}
            () = tracker.wait_while_serving(60 * SECOND) => {}
        }
        started.elapsed().as_secs()
    }

    /// Each request is its start and its duration, in seconds.
    async fn beside_requests(requests: impl IntoIterator<Item = (u32, u32)>) -> u64 {
        let tracker = &StreamTracker::default();
        let requests = requests.into_iter().map(|(start, duration)| async move {
            if start > 0 {
                sleep(start * SECOND).await;
            }
            tracker.track(pin!(sleep(duration * SECOND))).await
        });
        serves_for(tracker, join_all(requests)).await
    }

    async fn beside_connection(bytes_per_second: usize, has_backlog: bool) -> u64 {
        let tracker = StreamTracker::default();
        let connection = pin!(async {
            mark_long_lived();
            for _ in 0..100 {
                record(Half::Send, bytes_per_second, has_backlog);
                sleep(SECOND).await;
            }
        });
        serves_for(&tracker, tracker.track(connection)).await
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_awaited_but_steady_traffic_is_not() {
        assert_eq!(beside_requests([]).await, 0);
        assert_eq!(beside_requests([(0, 40)]).await, 40);
        assert_eq!(beside_requests([(0, 10), (9, 30)]).await, 39);
        assert_eq!(beside_requests([(0, 100)]).await, 57);
        assert_eq!(beside_requests((0..30).map(|start| (start, 2))).await, 6);
        assert_eq!(beside_requests((0..30).map(|start| (start, 25))).await, 25);
    }

    #[tokio::test(start_paused = true)]
    async fn transfers_are_awaited_but_heartbeats_are_not() {
        assert_eq!(beside_connection(0, false).await, 5);
        assert_eq!(beside_connection(72, false).await, 5);
        assert_eq!(beside_connection(200, false).await, 57);
        assert_eq!(beside_connection(0, true).await, 57);
    }

    /// Each request is its method, and the seconds that its head and its body take. Returns the second at which each is
    /// abandoned, if it is.
    async fn abandoned_at(requests: &[(Method, u32, u32)]) -> Vec<Option<u64>> {
        let tracker = &StreamTracker::default();
        let started = Instant::now();
        let requests = requests.iter().map(|(method, head, body)| async move {
            let request = pin!(async {
                if unless_abandoned(method, pin!(sleep(*head * SECOND))).await.is_none() {
                    return Some(started.elapsed().as_secs());
                }
                sleep(*body * SECOND).await;
                None
            });
            tracker.track(request).await.flatten()
        });
        tokio::select! {
            biased;
            results = join_all(requests) => results,
            never = tracker.abandon_unanswered() => match never {},
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_reads_without_a_response_are_abandoned() {
        let polls = [(Method::GET, 25, 0), (Method::HEAD, 25, 0), (Method::GET, 1, 0)];
        assert_eq!(abandoned_at(&polls).await, [Some(2), Some(2), None]);
        let beside_write = [(Method::POST, 10, 0), (Method::GET, 5, 0), (Method::GET, 25, 0)];
        assert_eq!(abandoned_at(&beside_write).await, [None, None, Some(10)]);
        assert_eq!(abandoned_at(&[(Method::GET, 1, 20), (Method::DELETE, 25, 0)]).await, [None, None]);
    }

    #[test]
    fn streams_that_have_ended_do_not_accumulate() {
        let tracker = StreamTracker::default();
        for _ in 0..1000 {
            drop(tracker.register());
        }
        assert!(tracker.shards.iter().all(|shard| shard.streams.lock().len() < 10));
    }
}
