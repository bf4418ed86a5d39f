//! The hooks that run beside or after a request and never delay it: `on-response-chunk` and `on-complete`.

use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use piko_body::{BodyFilter, Chunk, Filtered, MAX_CHUNK};
use tokio::sync::{Notify, oneshot};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::transform::WrittenState;
use crate::call::failure::Failed;
use crate::call::subject::Subject;
use crate::contract::head::{Completion, RequestHead};
use crate::contract::hooks::Hook;
use crate::instances::exports::handle;
use crate::node::shared::Cause;
use crate::version::Version;

/// Maximum bytes of one response that wait for the plugins.
const MAX_BACKLOG: usize = 1 << 20;

/// The sending side of an observed response body.
pub(super) struct Observer {
    queue: QueueGuard,
    /// The request with the state that the chunk hooks left.
    head: oneshot::Receiver<Arc<RequestHead>>,
}

#[derive(Default)]
struct Queue {
    backlog: Mutex<Backlog>,
    changed: Notify,
}

#[derive(Default)]
struct Backlog {
    data: Vec<u8>,
    /// The reason why no more data will follow, once that is so.
    closed: Option<Closed>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Closed {
    Complete,
    Truncated,
    Overflowed,
}

/// A guard that closes the queue when the request ends.
struct QueueGuard(Arc<Queue>);

impl Observer {
    /// Starts the task that calls the chunk hooks of `plugins`, which must not be empty.
    pub(super) fn start(plugins: Vec<Arc<Version>>, head: Arc<RequestHead>) -> Observer {
        let queue = Arc::<Queue>::default();
        let receiver = queue.clone();
        let (done, result) = oneshot::channel();
        let env = plugins[0].shared.env.clone();
        env.spawn(async move {
            // Nobody receives the result unless a plugin has `on-complete`.
            let _ = done.send(observe(plugins, head, &receiver).await);
        });
        Observer { queue: QueueGuard(queue), head: result }
    }

    /// Closes the queue, and returns the receiver of the request as the chunk hooks leave it.
    fn finish(self) -> oneshot::Receiver<Arc<RequestHead>> {
        drop(self.queue);
        self.head
    }

    pub(super) fn tap(&self) -> Tap {
        Tap(self.queue.0.clone())
    }
}

/// A filter that copies a body to its observers.
pub(super) struct Tap(Arc<Queue>);

impl BodyFilter for Tap {
    fn poll(&mut self, _: &mut Context<'_>, input: &mut Chunk) -> Filtered {
        let output = input.split(usize::MAX);
        if let Some(chunk) = &output {
            self.send(&chunk.data, chunk.end.is_some());
        }
        Poll::Ready(Ok(output))
    }
}

impl Tap {
    pub(super) fn send(&self, chunk: &[u8], end: bool) {
        let mut backlog = self.0.backlog.lock();
        if backlog.closed.is_some() {
            return;
        }
        if backlog.data.len() + chunk.len() > MAX_BACKLOG {
            *backlog = Backlog { data: Vec::new(), closed: Some(Closed::Overflowed) };
        } else {
            backlog.data.extend_from_slice(chunk);
            if end {
                backlog.closed = Some(Closed::Complete);
            }
        }
        self.0.changed.notify_one();
    }
}

impl Queue {
    /// Takes the data that has arrived. A closed queue stays closed.
    fn take(&self) -> Backlog {
        let mut backlog = self.backlog.lock();
        Backlog { data: std::mem::take(&mut backlog.data), closed: backlog.closed }
    }

    /// Refuses further data. Unless the queue is already closed, the body counts as truncated.
    fn close(&self) {
        self.backlog.lock().closed.get_or_insert(Closed::Truncated);
    }
}

impl Drop for QueueGuard {
    fn drop(&mut self) {
        self.0.close();
        self.0.changed.notify_one();
    }
}

/// Passes the queued body to `on-response-chunk` until the queue is closed, and returns the request with the state that
/// the calls have written. A plugin that fails gets no further chunks.
async fn observe(
    mut plugins: Vec<Arc<Version>>,
    mut head: Arc<RequestHead>,
    queue: &Queue,
) -> Arc<RequestHead> {
    while !plugins.is_empty() {
        queue.changed.notified().await;
        let Backlog { data, closed } = queue.take();
        let is_complete = closed == Some(Closed::Complete);
        // The end of the body is reported even if no data comes with it.
        let count = data.len().div_ceil(MAX_CHUNK).max(usize::from(is_complete));
        for n in 0..count {
            let chunk = data.chunks(MAX_CHUNK).nth(n).unwrap_or_default();
            let is_last = is_complete && n + 1 == count;
            for plugin in std::mem::take(&mut plugins) {
                let subject = Subject::forwarded(Hook::ResponseChunk, &head).with_body(chunk);
                let params = (handle(), chunk.to_vec(), is_last);
                let called = plugin.call(subject, |exports| exports.response_chunk, params).await;
                if let Ok(Some(((), mut subject))) = plugin.settle(called) {
                    subject.commit_state(&mut head);
                    plugins.push(plugin);
                }
            }
            tokio::task::coop::consume_budget().await;
        }

        if closed == Some(Closed::Overflowed) {
            for plugin in &plugins {
                plugin.record(&Failed::new(Cause::Error, "fell 1 MiB behind a response body"));
            }
        }
        if closed.is_some() {
            break;
        }
    }
    queue.close();
    head
}

/// Adds the state that transforms have stored to the request.
pub(super) fn merge_state(head: &mut Arc<RequestHead>, written: &WrittenState) {
    let written = written.lock();
    if !written.values.is_empty() || !written.log_fields.is_empty() {
        let state = Arc::make_mut(head).state.get_or_insert_default();
        Arc::make_mut(state).merge(&written, None);
    }
}

/// Runs `on-complete` in the background, after the last chunk hook.
pub(super) fn complete(
    plugins: Vec<Arc<Version>>,
    mut head: Arc<RequestHead>,
    observer: Option<Observer>,
    written: Option<WrittenState>,
    completion: Completion,
    in_flight: Vec<TaskTrackerToken>,
) {
    let Some(env) = plugins.first().map(|plugin| plugin.shared.env.clone()) else { return };
    let observed = observer.map(Observer::finish);
    env.spawn(async move {
        if let Some(observed) = observed {
            head = observed.await.unwrap_or(head);
        }
        if let Some(written) = &written {
            merge_state(&mut head, written);
        }

        // The tokens delay `on-unload` until these calls have returned.
        let _in_flight = in_flight;
        for plugin in plugins {
            let subject = Subject::forwarded(Hook::Complete, &head);
            let params = (handle(), completion.clone());
            let called = plugin.call(subject, |exports| exports.complete, params).await;
            if let Ok(Some(((), mut subject))) = plugin.settle(called) {
                subject.commit_state(&mut head);
            }
        }
    });
}
