//! The node's part of a checkpoint, to which a request returns for a retry or a fallback.

use piko_policy::{PolicyState, ResolvedEndpoint};
use pingora_http::RequestHeader;

use super::body::SavedBody;
use crate::downstream::head::parse::ParsedHead;
use crate::proxy::admitted::Identified;

/// Everything that admission resumes from, apart from the plugins' state and the header edits.
pub(in crate::proxy) struct SavedRequest {
    /// The request head, with the client's own headers.
    pub(in crate::proxy) request: RequestHeader,
    pub(in crate::proxy) head: ParsedHead,
    pub(in crate::proxy) client: Identified,
    pub(in crate::proxy) destination: Option<ResolvedEndpoint>,
    pub(in crate::proxy) policy: Option<Box<PolicyState>>,
    pub(in crate::proxy) body: SavedBody,
}
