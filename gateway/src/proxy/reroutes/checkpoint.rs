//! Checkpoints: the points of admission to which a request returns for a retry or a fallback.

use std::collections::VecDeque;

use http::HeaderMap;
use piko_body::BodyStream;
use piko_policy::{PolicyState, ResolvedEndpoint};
use piko_wire::framing::Framing;
use piko_wire::header_log::HeaderLog;
use piko_wire::{DestinationAddr, EndpointKey};
use pingora_http::RequestHeader;
use smol_str::SmolStr;

pub(in crate::proxy) struct Checkpoint {
    pub(in crate::proxy) purpose: Purpose,
    pub(in crate::proxy) request: SavedRequest,
    pub(in crate::proxy) plugins: piko_plugin_host::Checkpoint,
    pub(in crate::proxy) body: SavedBody,
}

pub(in crate::proxy) enum Purpose {
    /// The plugin at this position runs next, with this endpoint, and may retry.
    Retry { plugin: usize, destination: Option<ResolvedEndpoint> },
    /// The plugin that has just run has named these endpoints, which have not been tried yet.
    Fallbacks { endpoints: VecDeque<String>, any_method: bool },
}

/// Everything in the session and the context that admission changes, apart from the plugins' state.
#[derive(Clone)]
pub(in crate::proxy) struct SavedRequest {
    pub(in crate::proxy) head: RequestHeader,
    pub(in crate::proxy) framing: Framing,
    pub(in crate::proxy) port: Option<Box<DestinationAddr>>,
    pub(in crate::proxy) accept_encoding: Option<Box<HeaderMap>>,
    pub(in crate::proxy) edits: HeaderLog,
    pub(in crate::proxy) token_holder: Option<SmolStr>,
    pub(in crate::proxy) policy: Option<Box<PolicyState>>,
    pub(in crate::proxy) endpoint: Option<EndpointKey>,
    pub(in crate::proxy) listener: Option<EndpointKey>,
    pub(in crate::proxy) plugin: Option<SmolStr>,
}

/// The body as it was at a checkpoint.
pub(in crate::proxy) enum SavedBody {
    /// No plugin has edited it since, so it is in the replay buffer if it fits.
    Unedited,
    /// As it was before the first edit, when this many bytes had been read from the client.
    Original(Box<BodyStream>, usize),
    Lost,
}

impl SavedBody {
    /// Keeps the present body, which is about to be edited or dropped. `read` bytes have been read from the client.
    pub(in crate::proxy) fn preserve(&mut self, body: Option<&BodyStream>, read: usize) {
        if let SavedBody::Unedited = self {
            let copy = body.and_then(BodyStream::try_clone);
            *self = copy.map_or(SavedBody::Lost, |copy| SavedBody::Original(Box::new(copy), read));
        }
    }

    pub(in crate::proxy) fn replay(&self) -> Replay {
        match self {
            SavedBody::Unedited => Replay::WhileBuffered,
            SavedBody::Original(body, _) if body.is_complete() => Replay::Always,
            SavedBody::Original(_, read) => Replay::WhileRead(*read),
            SavedBody::Lost => Replay::Never,
        }
    }
}

/// When a checkpoint's body can be sent again.
#[derive(Clone, Copy)]
pub(in crate::proxy) enum Replay {
    Always,
    WhileBuffered,
    /// While no more than this has been read from the client, since the rest has passed a later plugin's edit.
    WhileRead(usize),
    Never,
}

impl Replay {
    pub(in crate::proxy) fn is_possible(self, is_buffered: bool, read: usize) -> bool {
        match self {
            Replay::Always => true,
            Replay::WhileBuffered => is_buffered,
            Replay::WhileRead(max) => read <= max,
            Replay::Never => false,
        }
    }
}
