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
/// Maximum length of a method that a plugin sets.
const MAX_METHOD: usize = 32;
/// Maximum fallback endpoints per request.
pub(crate) const MAX_FALLBACKS: usize = 4;

/// The input and the edits of a call. It is empty during `init`.
#[derive(Default)]
pub(crate) struct Subject {
    /// The hook that is called, or `None` during `init`.
    pub(crate) hook: Option<Hook>,
    /// The headers that the call may edit: the request's, the response's, or the trailers in `on-transform`.
    pub(crate) overlay: HeaderOverlay,
    pub(crate) request: Option<Arc<RequestHead>>,
    pub(crate) endpoint: Option<SmolStr>,
    /// Whether the call has set `endpoint`, even if only to the value that it had.
    pub(crate) has_set_endpoint: bool,
    pub(crate) status: StatusCode,
    /// The ID of the agent that has responded.
    pub(crate) upstream: Option<SmolStr>,
    /// The size of the body or chunk that the hook receives.
    pub(crate) body_len: usize,
    /// Whether the hook receives only the start of the body.
    pub(crate) is_partial: bool,
    pub(crate) seen: Seen,
    pub(crate) retryable: Retryable,
    /// The remaining edits. They are boxed because most calls make none.
    pub(crate) changes: Option<Box<Changes>>,
}

/// How a call may use `request.retry`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retryable {
    /// The call may not retry.
    #[default]
    No,
    /// The call may retry only without the request's body, which the node no longer has.
    WithoutBody,
    /// The call may retry with or without the request's body.
    WithBody,
}

/// What a call has read of a message's head, which shows whether the plugin handles codings or ranges itself.
#[derive(Default, Clone, Copy)]
pub(crate) struct Seen {
    /// The call has read `Content-Encoding`.
    pub(crate) coding: bool,
    /// The call has read `Content-Range`.
    pub(crate) range: bool,
    /// The call has read the response's status.
    pub(crate) status: bool,
    /// The call has listed all of the response's headers.
    pub(crate) all: bool,
    /// The call has written to `cache` or `kv`.
    pub(crate) stored: bool,
}

impl Seen {
    /// Whether the plugin can be given an encoded body. A cache stores such a body with all its headers, so it need not
    /// look for the coding.
    pub(crate) fn handles_coding(self) -> bool {
        self.coding || self.all && self.stored
    }

    /// Records that the call has read the header with this name.
    pub(crate) fn note(&mut self, name: &str) {
        self.coding |= name.eq_ignore_ascii_case("content-encoding");
        self.range |= name.eq_ignore_ascii_case("content-range");
    }
}

/// The edits that only contract 0.2 can make, and the state that only its hooks need.
#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) method: Option<Method>,
    pub(crate) target: Option<PathAndQuery>,
    pub(crate) fallbacks: Option<Fallbacks>,
    pub(crate) upstream: Option<ChosenUpstream>,
    pub(crate) retry: Option<RetryRequest>,
    pub(crate) body: Option<Bytes>,
    /// The edits that a request hook makes to the future response.
    pub(crate) response_headers: HeaderOverlay,
    pub(crate) state: Option<RequestState>,
    /// The body hook accepts the start of a body that exceeds `max_body`.
    pub(crate) allows_partial: bool,
    /// The call requests `on-transform`.
    pub(crate) transforms: bool,
    /// This call of `on-transform` is the body's last.
    pub(crate) ends_body: bool,
    /// The CPU time that earlier chunks of the body have left unused. It pays for the bytes that the transform holds
    /// back.
    pub(crate) credit: Duration,
    /// The response is a denial, which the call must not turn into a success.
    pub(crate) is_denial: bool,
    /// The instance that transforms the body, between its calls. Its type is erased, since an instance in turn
    /// holds a subject. The mutex only makes it `Sync`.
    pub(crate) instance: Option<Mutex<Box<dyn Any + Send>>>,
}

/// The arguments of `request.retry`.
#[derive(Clone, Copy)]
pub(crate) struct RetryRequest {
    pub(crate) with_body: bool,
}

/// The endpoints to try after the first one fails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fallbacks {
    /// The endpoints in order, each qualified with its tenant.
    pub endpoints: Vec<String>,
    /// A request that is not idempotent may be sent again.
    pub any_method: bool,
}

impl Subject {
    /// Returns the subject for a hook that may edit the request.
    pub(crate) fn request(hook: Hook, head: &Arc<RequestHead>) -> Subject {
        Subject { overlay: HeaderOverlay::new(head.headers.clone()), ..Subject::forwarded(hook, head) }
    }

    /// Returns the subject for a hook that can only read the request.
    pub(crate) fn forwarded(hook: Hook, head: &Arc<RequestHead>) -> Subject {
        Subject { request: Some(head.clone()), endpoint: head.endpoint.clone(), ..Subject::of(hook) }
    }

    /// Returns the subject for a hook that may edit the response.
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

    /// Returns the subject for a hook that has no request.
    pub(crate) fn of(hook: Hook) -> Subject {
        Subject { hook: Some(hook), ..Subject::default() }
    }

    /// Sets the size of the body that the hook receives.
    pub(crate) fn with_body(self, body: &[u8]) -> Subject {
        Subject { body_len: body.len(), ..self }
    }

    /// Whether the body is large enough to earn the call more than one `timeout`.
    pub(crate) fn is_large(&self) -> bool {
        self.body_len > BYTES_PER_TIMEOUT
    }

    /// Returns how many times the plugin's `timeout` the call may take.
    pub(crate) fn timeouts(&self) -> u32 {
        self.body_len.div_ceil(BYTES_PER_TIMEOUT).max(1) as u32
    }

    pub(crate) fn credit(&self) -> Duration {
        self.changes.as_ref().map_or(Duration::ZERO, |changes| changes.credit)
    }

    pub(crate) fn allows_partial(&self) -> bool {
        self.changes.as_ref().is_some_and(|changes| changes.allows_partial)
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

    /// Takes the instance that is pinned for a transform, if there is one.
    pub(crate) fn take_instance<T: Any>(&mut self) -> Option<Box<T>> {
        self.changes.as_mut()?.instance.take()?.into_inner().downcast().ok()
    }

    /// Returns the subject for editing, or fails unless the call is to one of `hooks`.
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

    /// Returns the request's headers, or fails unless the hook may edit them.
    pub(crate) fn request_headers_mut(&mut self) -> Result<&mut HeaderOverlay, EditError> {
        if self.edits_request_headers() { Ok(&mut self.overlay) } else { Err(EditError::Forbidden) }
    }

    /// Returns the subject for editing, or fails unless the hook may edit all of the request.
    pub(crate) fn editable(&mut self) -> Result<&mut Subject, EditError> {
        if self.edits_request() { Ok(self) } else { Err(EditError::Forbidden) }
    }

    pub(crate) fn changes(&mut self) -> &mut Changes {
        self.changes.get_or_insert_default()
    }

    pub(crate) fn set_method(&mut self, method: &str) -> Result<(), EditError> {
        let method = Method::try_from(method).ok().filter(|method| method.as_str().len() <= MAX_METHOD);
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

    /// Sets the endpoint, and forgets an upstream that the call has chosen for another one.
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
            _ => self.changes().retry = Some(RetryRequest { with_body }),
        }
        Ok(())
    }

    pub(crate) fn retry(&self) -> Option<RetryRequest> {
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

    /// Returns the request's state, including what this call has written.
    pub(crate) fn state(&self) -> Option<&RequestState> {
        let edited = self.changes.as_ref().and_then(|changes| changes.state.as_ref());
        edited.or_else(|| self.request.as_ref()?.state.as_deref())
    }

    /// Returns the call's own copy of the request's state, which the first write makes.
    pub(crate) fn state_mut(&mut self) -> &mut RequestState {
        let before = self.request.as_ref().and_then(|head| head.state.as_deref());
        self.changes.get_or_insert_default().state.get_or_insert_with(|| before.cloned().unwrap_or_default())
    }

    /// Moves the state that this call wrote into `head`.
    pub(crate) fn commit_state(&mut self, head: &mut Arc<RequestHead>) {
        // The subject's reference is released first, or else `make_mut` would copy the head.
        self.request = None;
        if let Some(state) = self.changes.as_mut().and_then(|changes| changes.state.take()) {
            Arc::make_mut(head).state = Some(Arc::new(state));
        }
    }
}
