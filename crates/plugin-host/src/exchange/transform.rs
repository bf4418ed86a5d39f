//! One plugin's transform of one body: the calls of `on-transform` in the instance that requested it.

use std::any::Any;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use piko_body::{BodyFilter, Chunk, FilterError, Filtered, MAX_CHUNK, metadata};

use crate::call::failure::Failed;
use crate::call::subject::Subject;
use crate::contract::head::RequestHead;
use crate::contract::hooks::Hook;
use crate::contract::overlay::HeaderOverlay;
use crate::contract::request_state::RequestState;
use crate::instances::exports::handle;
use crate::instances::instance::Instance;
use crate::isolation::fairness::Client;
use crate::isolation::stalled::Parked;
use crate::node::shared::Cause;
use crate::version::Version;

type Call = BoxFuture<'static, Result<(Vec<u8>, Subject), Failed>>;
/// The state that a request's transforms have written. They run beside each other and its other hooks.
pub(super) type WrittenState = Arc<Mutex<RequestState>>;

/// A filter that passes each chunk of a body through a plugin.
pub(super) struct Transform {
    plugin: Arc<Version>,
    head: Arc<RequestHead>,
    written: WrittenState,
    /// The CPU time that earlier chunks have left unused.
    credit: Duration,
    /// The mutex is never locked, and only makes the transform `Sync`.
    progress: Mutex<Progress>,
}

enum Progress {
    /// The instance waits for the next chunk, and may be evicted meanwhile.
    Idle(Parked),
    /// A call is in flight. It is kept here, so that a canceled step loses nothing.
    Calling(Call),
    Ended,
}

fn park(instance: Box<Instance>, plugin: &Version, head: &RequestHead) -> Progress {
    let client = Client::of(head.client);
    Progress::Idle(plugin.shared.env.parking.park(instance, plugin.shared.name.clone(), client))
}

impl Transform {
    pub(super) fn new(
        plugin: Arc<Version>,
        instance: Box<Instance>,
        head: Arc<RequestHead>,
        written: WrittenState,
    ) -> Transform {
        let progress = Mutex::new(park(instance, &plugin, &head));
        Transform { plugin, head, written, credit: Duration::ZERO, progress }
    }

    fn fail(&mut self, failed: &Failed) -> FilterError {
        self.plugin.record(failed);
        *self.progress.get_mut() = Progress::Ended;
        if failed.cause == Cause::Backend { FilterError::PluginBackend } else { FilterError::Plugin }
    }

    /// Takes over the state of a call that has returned, and parks its instance unless the body has ended.
    fn finish(&mut self, output: Vec<u8>, mut subject: Subject) -> Chunk {
        if let Some(state) = &subject.changes().state {
            self.written.lock().merge(state, self.head.state.as_deref());
        }
        self.credit = subject.credit();
        subject.commit_state(&mut self.head);

        if let Some(instance) = subject.take_instance() {
            *self.progress.get_mut() = park(instance, &self.plugin, &self.head);
            return Chunk { data: output.into(), end: None };
        }

        *self.progress.get_mut() = Progress::Ended;
        let trailers = subject.overlay.into_map();
        let trailers = if trailers.is_empty() { None } else { Some(trailers) };
        Chunk { data: output.into(), end: Some(trailers) }
    }

    /// Prepares the call of `on-transform` for one chunk.
    fn call(&mut self, instance: Box<dyn Any + Send>, mut input: Chunk) -> Call {
        metadata::remove_trailing_digests(&mut input);
        let Chunk { data: chunk, end } = input;
        let is_end = end.is_some();
        let mut subject = Subject::forwarded(Hook::Transform, &self.head).with_body(&chunk);
        if let Some(trailers) = end.flatten() {
            subject.overlay = HeaderOverlay::new(Arc::new(trailers));
        }

        let changes = subject.changes();
        changes.transforms = true;
        changes.ends_body = is_end;
        changes.credit = self.credit;
        changes.instance = Some(Mutex::new(instance));

        let plugin = self.plugin.clone();
        Box::pin(
            async move { plugin.call(subject, |exports| exports.transform, (handle(), chunk, is_end)).await },
        )
    }
}

impl BodyFilter for Transform {
    fn poll(&mut self, cx: &mut Context<'_>, input: &mut Chunk) -> Filtered {
        if let Progress::Idle(parked) = self.progress.get_mut() {
            if input.is_empty() && parked.watch(cx.waker()) {
                return Poll::Ready(Ok(None));
            }
            let Some((instance, chunk)) = parked.take().zip(input.split(MAX_CHUNK)) else {
                return Poll::Ready(Err(self.fail(&self.plugin.evicted("transform"))));
            };
            *self.progress.get_mut() = Progress::Calling(self.call(instance, chunk));
        }

        let Progress::Calling(call) = self.progress.get_mut() else {
            return Poll::Ready(Err(FilterError::Plugin));
        };
        match ready!(call.as_mut().poll(cx)) {
            Ok((output, subject)) => Poll::Ready(Ok(Some(self.finish(output, subject)))),
            Err(failed) => Poll::Ready(Err(self.fail(&failed))),
        }
    }
}
