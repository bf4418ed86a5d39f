//! The rules for `request.retry`, which a response hook may call while the upload is still running.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use piko_plugin_host::{Checkpoints, Retries, Retryable};
use tokio::sync::watch;

use super::body::Replay;
use super::checkpoint::SavedRequest;
use crate::downstream::client::Client;
use crate::runtime::phase::Phase;

/// The state that the upload shares with the response hooks.
#[derive(Default)]
pub(in crate::proxy) struct Upload {
    /// Whether the replay buffer lacks a part of what has been read.
    pub(in crate::proxy) has_overflowed: AtomicBool,
    /// Whether a plugin is deciding on a retry, for which the replay buffer must stay as it is.
    pub(in crate::proxy) is_paused: AtomicBool,
}

/// The permission to retry one response.
pub(in crate::proxy) struct Allowance {
    /// The position of each plugin that may retry, and the condition for replaying its checkpoint's body.
    retriers: Vec<(usize, Replay)>,
    upload: Arc<Upload>,
    client: Client,
    phase: watch::Receiver<Phase>,
}

impl Allowance {
    /// Returns `None` if no plugin can retry, or the request has reached its limit.
    pub(in crate::proxy) fn new(
        checkpoints: &Checkpoints<SavedRequest>,
        upload: &Arc<Upload>,
        client: &Client,
        phase: &watch::Receiver<Phase>,
    ) -> Option<Allowance> {
        let retriers =
            Vec::from_iter(checkpoints.retriers().map(|(plugin, saved)| (plugin, saved.body.replay())));
        if retriers.is_empty() {
            return None;
        }
        Some(Allowance { retriers, upload: upload.clone(), client: client.clone(), phase: phase.clone() })
    }
}

impl Retries for Allowance {
    fn begin_call(&self, plugin: usize) -> Retryable {
        let Some((_, replay)) = self.retriers.iter().find(|(retrier, _)| *retrier == plugin) else {
            return Retryable::No;
        };
        if self.phase.borrow().is_draining() {
            return Retryable::No;
        }
        self.upload.is_paused.store(true, Relaxed);
        let is_buffered = !self.upload.has_overflowed.load(Relaxed);
        if replay.is_possible(is_buffered, self.client.read_position()) {
            Retryable::WithBody
        } else {
            Retryable::WithoutBody
        }
    }

    fn end_call(&self) {
        self.upload.is_paused.store(false, Relaxed);
    }
}
