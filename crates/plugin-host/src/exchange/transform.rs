//! One plugin's transform of one body: the calls of `on-transform` in the instance that requested it.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http::HeaderMap;
use parking_lot::Mutex;

use crate::exports::handle;
use crate::failure::{Failed, PluginError};
use crate::head::RequestHead;
use crate::hooks::Hook;
use crate::instance::Instance;
use crate::overlay::HeaderOverlay;
use crate::request_state::RequestState;
use crate::shared::Cause;
use crate::subject::Subject;
use crate::version::Version;

/// Maximum bytes per call.
const MAX_CHUNK: usize = 64 << 10;

type Call = BoxFuture<'static, Result<(Vec<u8>, Subject), Failed>>;
/// The state that a request's transforms have written. They run beside each other and its other hooks.
pub(super) type WrittenState = Arc<Mutex<RequestState>>;

/// Bytes that have not been passed on.
#[derive(Default)]
pub(super) struct Pending {
    pub(super) data: BytesMut,
    /// Set if they end the body, with its trailers if any.
    pub(super) end: Option<Option<HeaderMap>>,
}

impl Pending {
    pub(super) fn push(&mut self, data: Bytes) {
        match self.data.is_empty() {
            // Does not copy an unshared buffer.
            true => self.data = data.into(),
            false => self.data.extend_from_slice(&data),
        }
    }
}

pub(super) struct Transform {
    pub(super) input: Pending,
    plugin: Arc<Version>,
    head: Arc<RequestHead>,
    written: WrittenState,
    credit: Duration,
    /// The mutex only makes it `Sync`.
    progress: Mutex<Progress>,
}

enum Progress {
    Idle(Box<Instance>),
    /// Kept here, so that a canceled step loses nothing.
    Calling(Call),
    Failed(PluginError),
}

impl Transform {
    pub(super) fn new(
        plugin: Arc<Version>,
        instance: Box<Instance>,
        head: Arc<RequestHead>,
        written: WrittenState,
    ) -> Transform {
        Transform {
            input: Pending::default(),
            plugin,
            head,
            written,
            credit: Duration::ZERO,
            progress: Mutex::new(Progress::Idle(instance)),
        }
    }

    pub(super) fn has_work(&self) -> bool {
        !self.input.data.is_empty()
            || self.input.end.is_some()
            || !matches!(*self.progress.lock(), Progress::Idle(_))
    }

    /// Transforms one chunk. If that ends the body, also returns its trailers, if any.
    pub(super) async fn step(&mut self) -> Result<(Bytes, Option<Option<HeaderMap>>), PluginError> {
        let progress = match std::mem::replace(self.progress.get_mut(), Progress::Failed(PluginError::Failed))
        {
            Progress::Idle(instance) => Progress::Calling(self.call(instance)),
            other => other,
        };
        *self.progress.get_mut() = progress;
        let called = match self.progress.get_mut() {
            Progress::Calling(call) => call.await,
            Progress::Failed(error) => return Err(*error),
            Progress::Idle(_) => return Err(PluginError::Failed),
        };
        let (output, mut subject) = called.map_err(|failed| {
            self.plugin.record(&failed);
            let error =
                if failed.cause == Cause::Backend { PluginError::BackendFailed } else { PluginError::Failed };
            *self.progress.get_mut() = Progress::Failed(error);
            error
        })?;
        if let Some(state) = &subject.changes().state {
            self.written.lock().merge(state, self.head.state.as_deref());
        }
        self.credit = subject.credit();
        subject.commit_state(&mut self.head);
        let (progress, end) = match subject.take_instance() {
            Some(instance) => (Progress::Idle(instance), None),
            None => {
                let trailers = subject.overlay.into_map();
                (Progress::Failed(PluginError::Failed), Some((!trailers.is_empty()).then_some(trailers)))
            }
        };
        *self.progress.get_mut() = progress;
        Ok((output.into(), end))
    }

    fn call(&mut self, instance: Box<Instance>) -> Call {
        let chunk = self.input.data.split_to(self.input.data.len().min(MAX_CHUNK)).to_vec();
        let end = if self.input.data.is_empty() { self.input.end.take() } else { None };
        let (mut subject, is_end) =
            (Subject::forwarded(Hook::Transform, &self.head).with_body(&chunk, false), end.is_some());
        if let Some(trailers) = end.flatten() {
            subject.overlay = HeaderOverlay::new(Arc::new(trailers));
        }
        let changes = subject.changes();
        (changes.transforms, changes.ends_body, changes.credit) = (true, is_end, self.credit);
        changes.instance = Some(Mutex::new(instance));
        let plugin = self.plugin.clone();
        Box::pin(
            async move { plugin.call(subject, |exports| exports.transform, (handle(), chunk, is_end)).await },
        )
    }
}
