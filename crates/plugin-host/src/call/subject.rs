//! The request or response of one call, with its edits. The caller applies them only if the call succeeds.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use smol_str::SmolStr;

use crate::contract::bindings::api::types::EditError;
use crate::contract::head::{RequestHead, ResponseHead};
use crate::contract::hooks::Hook;
use crate::contract::overlay::HeaderOverlay;
use crate::contract::request_state::RequestState;
use crate::contract::upstream::ChosenUpstream;
use crate::isolation::fairness::Client;
use crate::limits::BYTES_PER_TIMEOUT;

/// Maximum size of a request target in bytes, unless the request has come with a longer one.
const MAX_TARGET: usize = 8 << 10;
/// Maximum fallback endpoints per request.
pub(crate) const MAX_FALLBACKS: usize = 4;

/// The input and edits of a call. Empty during `init`.
#[derive(Default)]
pub(crate) struct Subject {
    pub(crate) hook: Option<Hook>,
    /// The headers that the call may edit: the request's, the response's, or the trailers in `on-transform`.
    pub(crate) overlay: HeaderOverlay,
    pub(crate) request: Option<Arc<RequestHead>>,
    pub(crate) endpoint: Option<SmolStr>,
    /// The call has set it, if only to the same.
    pub(crate) has_set_endpoint: bool,
    pub(crate) status: StatusCode,
    /// The ID of the agent that has responded.
    pub(crate) upstream: Option<SmolStr>,
    /// The size of the body or chunk that the hook receives.
    pub(crate) body_len: usize,
    /// More of the body follows.
    pub(crate) is_partial: bool,
    pub(crate) seen: Seen,
    pub(crate) retryable: Retryable,
    /// Boxed because most calls make none.
    pub(crate) changes: Option<Box<Changes>>,
}

/// How a call may use `request.retry`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retryable {
    /// Not at all.
    #[default]
    No,
    /// The node no longer has the body.
    WithoutBody,
    /// In either way.
    WithBody,
}

/// The headers that a call has read, which show that the plugin handles codings or ranges itself.
#[derive(Default, Clone, Copy)]
pub(crate) struct Seen {
    pub(crate) coding: bool,
    pub(crate) range: bool,
    pub(crate) status: bool,
    /// It has listed them.
    pub(crate) all: bool,
    /// It has written to `cache` or `kv`.
    pub(crate) stored: bool,
}

impl Seen {
    /// A cache stores an encoded body with its headers, and need not look for the coding.
    pub(crate) fn handles_coding(self) -> bool {
        self.coding || self.all && self.stored
    }

    pub(crate) fn note(&mut self, name: &str) {
        self.coding |= name.eq_ignore_ascii_case("content-encoding");
        self.range |= name.eq_ignore_ascii_case("content-range");
    }
}

/// The edits that contract 0.2 added.
#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) method: Option<Method>,
    pub(crate) target: Option<PathAndQuery>,
    pub(crate) fallbacks: Option<Fallbacks>,
    pub(crate) upstream: Option<ChosenUpstream>,
    /// The argument of `retry`.
    pub(crate) retry: Option<bool>,
    pub(crate) body: Option<Bytes>,
    pub(crate) response_headers: HeaderOverlay,
    pub(crate) state: Option<RequestState>,
    pub(crate) allows_partial: bool,
    /// The call requests `on-transform`.
    pub(crate) transforms: bool,
    /// This call of `on-transform` is the body's last.
    pub(crate) ends_body: bool,
    /// CPU time that earlier chunks of the body have left unused, for the bytes that the transform holds back.
    pub(crate) credit: Duration,
    /// The response must not become a success.
    pub(crate) is_denial: bool,
    /// The instance that transforms the body, between its calls. Its type is erased, since an instance in turn
    /// holds a subject. The mutex only makes it `Sync`.
    pub(crate) instance: Option<Mutex<Box<dyn Any + Send>>>,
}

/// Endpoints to try after the first one fails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fallbacks {
    /// In order, qualified with their tenants.
    pub endpoints: Vec<String>,
    /// A request that is not idempotent may be sent again.
    pub any_method: bool,
}

impl Subject {
    /// For a hook that may edit the request.
    pub(crate) fn request(hook: Hook, head: &Arc<RequestHead>) -> Subject {
        Subject { overlay: HeaderOverlay::new(head.headers.clone()), ..Subject::forwarded(hook, head) }
    }

    /// For a hook that can only read the request.
    pub(crate) fn forwarded(hook: Hook, head: &Arc<RequestHead>) -> Subject {
        Subject { request: Some(head.clone()), endpoint: head.endpoint.clone(), ..Subject::of(hook) }
    }

    pub(crate) fn response(hook: Hook, request: Option<Arc<RequestHead>>, head: &ResponseHead) -> Subject {
        Subject {
            hook: Some(hook),
            overlay: HeaderOverlay::new(head.headers.clone()),
            request,
            endpoint: Some(head.endpoint.clone()),
            status: head.status,
            upstream: head.upstream.clone(),
            ..Subject::default()
        }
    }

    /// For a hook without a request.
    pub(crate) fn of(hook: Hook) -> Subject {
        Subject { hook: Some(hook), ..Subject::default() }
    }

    /// Sets the size of the body that the hook receives.
    pub(crate) fn with_body(self, body: &[u8], is_partial: bool) -> Subject {
        Subject { body_len: body.len(), is_partial, ..self }
    }

    pub(crate) fn is_large(&self) -> bool {
        self.body_len > BYTES_PER_TIMEOUT
    }

    /// How many times `timeout` the call may take.
    pub(crate) fn timeouts(&self) -> u32 {
        self.body_len.div_ceil(BYTES_PER_TIMEOUT).max(1) as u32
    }

    pub(crate) fn credit(&self) -> Duration {
        self.changes.as_ref().map_or(Duration::ZERO, |changes| changes.credit)
    }

    pub(crate) fn client(&self) -> Client {
        Client::of(self.read(|head| head.client))
    }

    /// Whether the breaker counts and throttles the call. Large calls have their own queue, and the hooks that decide
    /// nothing must neither affect requests nor be skipped.
    pub(crate) fn uses_breaker(&self) -> bool {
        !self.is_large()
            && (self.edits_request_headers()
                || matches!(self.hook, Some(Hook::Response | Hook::ResponseBody)))
    }

    /// Whether the instance is needed for the next chunk of a body.
    pub(crate) fn pins_instance(&self) -> bool {
        self.changes.as_ref().is_some_and(|changes| changes.transforms && !changes.ends_body)
    }

    pub(crate) fn take_instance<T: Any>(&mut self) -> Option<Box<T>> {
        self.changes.as_mut()?.instance.take()?.into_inner().downcast().ok()
    }

    /// Fails in any other hook.
    pub(crate) fn only_in(&mut self, hooks: &[Hook]) -> Result<&mut Subject, EditError> {
        if self.hook.is_some_and(|hook| hooks.contains(&hook)) { Ok(self) } else { Err(EditError::Forbidden) }
    }

    /// Reads from the request head. Returns the default value if the call has none.
    pub(crate) fn read<T: Default>(&self, read: impl FnOnce(&RequestHead) -> T) -> T {
        self.request.as_deref().map(read).unwrap_or_default()
    }

    pub(crate) fn edits_request(&self) -> bool {
        matches!(self.hook, Some(Hook::Request | Hook::RequestBody | Hook::Connect))
    }

    pub(crate) fn edits_request_headers(&self) -> bool {
        self.edits_request() || self.hook == Some(Hook::Authenticate)
    }

    /// Fails unless the hook may edit the request's headers.
    pub(crate) fn request_headers_mut(&mut self) -> Result<&mut HeaderOverlay, EditError> {
        if self.edits_request_headers() { Ok(&mut self.overlay) } else { Err(EditError::Forbidden) }
    }

    /// Fails unless the hook may edit all of the request.
    pub(crate) fn editable(&mut self) -> Result<&mut Subject, EditError> {
        if self.edits_request() { Ok(self) } else { Err(EditError::Forbidden) }
    }

    pub(crate) fn changes(&mut self) -> &mut Changes {
        self.changes.get_or_insert_default()
    }

    pub(crate) fn set_method(&mut self, method: &str) -> Result<(), EditError> {
        let method = Method::try_from(method).ok().filter(|method| method.as_str().len() <= 32);
        let method = method.ok_or(EditError::InvalidValue)?;
        let is_special = |method: &Method| matches!(*method, Method::HEAD | Method::CONNECT);
        if is_special(&method) || self.read(|head| is_special(&head.method) || head.connection.is_some()) {
            return Err(EditError::Forbidden);
        }
        self.changes().method = Some(method);
        Ok(())
    }

    pub(crate) fn set_target(&mut self, target: String) -> Result<(), EditError> {
        if self.read(|head| head.connection.is_some()) {
            return Err(EditError::Forbidden);
        }
        if target.len() > MAX_TARGET.max(self.read(|head| head.target.len())) {
            return Err(EditError::TooLarge);
        }
        // The parser would silently drop a fragment.
        if !target.starts_with('/') || target.contains('#') {
            return Err(EditError::InvalidValue);
        }
        let target = PathAndQuery::try_from(target).map_err(|_| EditError::InvalidValue)?;
        self.changes().target = Some(target);
        Ok(())
    }

    pub(crate) fn set_endpoint(&mut self, endpoint: SmolStr) {
        self.endpoint = Some(endpoint);
        self.has_set_endpoint = true;
        if let Some(changes) = &mut self.changes {
            changes.upstream.take_if(|chosen| !chosen.is_for(self.endpoint.as_ref()));
        }
    }

    pub(crate) fn set_upstream(&mut self, id: &str, is_strict: bool) -> Result<(), EditError> {
        let chosen = ChosenUpstream::new(id, is_strict, self.endpoint.clone())?;
        self.changes().upstream = Some(chosen);
        Ok(())
    }

    pub(crate) fn request_retry(&mut self, with_body: bool) -> Result<(), EditError> {
        match self.retryable {
            Retryable::No => return Err(EditError::Forbidden),
            Retryable::WithoutBody if with_body => return Err(EditError::TooLarge),
            _ => self.changes().retry = Some(with_body),
        }
        Ok(())
    }

    pub(crate) fn retry(&self) -> Option<bool> {
        self.changes.as_ref()?.retry
    }

    pub(crate) fn set_body(&mut self, body: Vec<u8>, max: usize) -> Result<(), EditError> {
        if body.len() > max {
            return Err(EditError::TooLarge);
        }
        self.changes().body = Some(body.into());
        Ok(())
    }

    pub(crate) fn new_body(&self) -> Option<&Bytes> {
        self.changes.as_ref()?.body.as_ref()
    }

    pub(crate) fn state(&self) -> Option<&RequestState> {
        let edited = self.changes.as_ref().and_then(|changes| changes.state.as_ref());
        edited.or_else(|| self.request.as_ref()?.state.as_deref())
    }

    pub(crate) fn state_mut(&mut self) -> &mut RequestState {
        let before = self.request.as_ref().and_then(|head| head.state.as_deref());
        self.changes.get_or_insert_default().state.get_or_insert_with(|| before.cloned().unwrap_or_default())
    }

    /// Moves the state that this call wrote into `head`.
    pub(crate) fn commit_state(&mut self, head: &mut Arc<RequestHead>) {
        // Released first, or `make_mut` would copy the head.
        self.request = None;
        if let Some(state) = self.changes.as_mut().and_then(|changes| changes.state.take()) {
            Arc::make_mut(head).state = Some(Arc::new(state));
        }
    }
}
