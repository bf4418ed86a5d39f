//! The trait that a plugin implements.

use crate::{
    Admission, Authentication, Completion, Config, Hooks, Listener, Request, Response, ResponseHead,
    ResponseVerdict, Result, Verdict,
};

/// A plugin and its hooks. The node calls only the hooks that the [`#[plugin]`](crate::plugin) block defines.
///
/// Each instance of the component holds one value of this type, and the hooks of one request may run in different
/// instances. Pass values between hooks with [`Request::set_state`]. If a hook returns an error or panics, its edits
/// are discarded and the plugin's `on_error` applies.
#[allow(unused_variables)]
pub trait Plugin: Sized + 'static {
    /// The implemented hooks. If the compiler reports this as missing, add `#[plugin]` to the impl block.
    const HOOKS: Hooks;
    /// The names of the implemented hooks that [`Hooks`] has no flag for.
    const MORE_HOOKS: &[&str] = &[];
    /// Whether [`on_request`](Self::on_request) makes the same check as [`on_authenticate`](Self::on_authenticate).
    /// If so, `on_request` runs only at endpoints whose `any_of` does not name the plugin.
    const AUTHENTICATE_REPLACES_REQUEST: bool = false;

    /// Creates the plugin in a new instance. It may read secrets and files, but not use `fetch` or `kv`. An error
    /// rejects the plugin and is shown to the operator.
    fn new(config: &Config) -> Result<Self>;

    /// Identifies the client as a method of `access.any_of`, unless an earlier method has allowed the request. It sees
    /// the client's own headers and target, and may edit only the request's headers, state and log fields. Its edits of
    /// headers apply only if it allows the request. After an error, the client gets 503 unless another method allows
    /// the request. It needs Piko 0.7.
    fn on_authenticate(&self, request: &Request) -> Result<Authentication> {
        Ok(Authentication::skip())
    }

    /// Handles each request before an upstream is chosen, and each TCP connection unless the plugin has
    /// [`on_connect`](Self::on_connect).
    fn on_request(&self, request: &Request) -> Result<Verdict> {
        Ok(Verdict::Next)
    }

    /// Handles the whole request body after [`Verdict::ReadBody`], or always if there is no `on_request`.
    fn on_request_body(&self, request: &Request, body: &[u8]) -> Result<Verdict> {
        Ok(Verdict::Next)
    }

    /// Handles the head of a service's response. See also [`on_local_response`](Self::on_local_response).
    fn on_response(&self, request: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        Ok(ResponseVerdict::Next)
    }

    /// Handles the whole response body after [`ResponseVerdict::ReadBody`], or always if there is no `on_response`.
    ///
    /// Replace the body with [`ResponseHead::set_body`]. To edit a body as it streams, call
    /// [`ResponseHead::transform_body`] in `on_response` instead.
    fn on_response_body(
        &self,
        request: &Request,
        response: &ResponseHead,
        body: &[u8],
    ) -> Result<ResponseVerdict> {
        Ok(ResponseVerdict::Next)
    }

    /// Observes the response body after [`ResponseVerdict::ObserveBody`], or always if there is no `on_response`.
    ///
    /// Replace the body with [`ResponseHead::set_body`]. To edit a body as it streams, call
    /// [`ResponseHead::transform_body`] in `on_response` instead.
    /// It never delays the stream.
    fn on_response_chunk(&self, request: &Request, chunk: &[u8], end: bool) -> Result<()> {
        Ok(())
    }

    /// Edits a response that the node, a policy or another plugin generated, also for a request that was rejected
    /// before this plugin saw it. Only a 502 or 504 can become a 2xx.
    fn on_local_response(&self, request: &Request, response: &ResponseHead, body: &[u8]) -> Result<()> {
        Ok(())
    }

    /// Runs once for every request or connection that the plugin saw, however it ended.
    fn on_complete(&self, request: &Request, completion: &Completion) -> Result<()> {
        Ok(())
    }

    /// Decides whether an agent may register a listener.
    fn on_listen(&self, listener: &Listener) -> Result<Admission> {
        Ok(Admission::Allow)
    }

    /// Admits, and may reroute, a TCP connection.
    fn on_connect(&self, connection: &Request) -> Result<Admission> {
        Ok(Admission::Allow)
    }

    /// Runs after the plugin loads and then every `tick`, once per node.
    fn on_tick(&self) -> Result<()> {
        Ok(())
    }

    /// Runs once per node, for up to 3 s, when a reload replaces or removes this version and at shutdown.
    fn on_unload(&self) -> Result<()> {
        Ok(())
    }
}

impl Authentication {
    /// Admits the client. `claims` must serialize to a JSON object whose `sub` names the user, such as
    /// `json!({"sub": "ada", "groups": ["ops"]})`. The node fails the call for anything else.
    pub fn allow(claims: &impl serde::Serialize) -> Result<Self> {
        Ok(Authentication::Allow(serde_json::to_string(claims)?))
    }

    /// Admits the client like [`allow`](Self::allow), with claims that are already JSON text.
    pub fn allow_json(claims: impl Into<String>) -> Self {
        Authentication::Allow(claims.into())
    }

    /// Reports that the request has no credential for this method.
    pub fn skip() -> Self {
        Authentication::Skip(None)
    }

    /// Skips the request like [`skip`](Self::skip), with a challenge for `WWW-Authenticate`, such as `Bearer`.
    pub fn skip_with_challenge(challenge: impl Into<String>) -> Self {
        Authentication::Skip(Some(challenge.into()))
    }

    /// Refuses a wrong credential. The client gets `response`, whose status must be 300 or more, unless another method
    /// allows the request.
    pub fn deny(response: Response) -> Self {
        Authentication::Deny(response)
    }

    /// Parses the claims. Returns `None` unless the client is admitted.
    pub fn claims<T: serde::de::DeserializeOwned>(&self) -> serde_json::Result<Option<T>> {
        match self {
            Authentication::Allow(claims) => serde_json::from_str(claims).map(Some),
            Authentication::Skip(_) | Authentication::Deny(_) => Ok(None),
        }
    }

    /// Returns the response of a denial.
    pub fn response(&self) -> Option<&Response> {
        match self {
            Authentication::Deny(response) => Some(response),
            Authentication::Allow(_) | Authentication::Skip(_) => None,
        }
    }

    /// Returns the status of a denial.
    pub fn status(&self) -> Option<u16> {
        self.response().map(|response| response.status)
    }
}

impl From<Response> for Authentication {
    fn from(response: Response) -> Self {
        Authentication::Deny(response)
    }
}

impl Listener {
    /// Parses the verified claims of the agent's token. Returns `None` if the agent has no token.
    pub fn parse_claims<T: serde::de::DeserializeOwned>(&self) -> serde_json::Result<Option<T>> {
        self.claims.as_deref().map(serde_json::from_str).transpose()
    }
}

impl Admission {
    /// Refuses the listener or connection, with a reason that the agent or client is shown.
    pub fn deny(reason: impl Into<String>) -> Self {
        Admission::Deny(reason.into())
    }
}
