//! The request or TCP connection that hooks read and edit.

use serde::de::DeserializeOwned;

use crate::error::edit;
use crate::response::text;
use crate::{Certificate, Chunk, EditError, Protocol, Result, Verdict, body, sys};

/// A request or TCP connection, including edits by earlier plugins and by this call. After it has been forwarded,
/// only [`set_state`](Self::set_state), [`set_log_field`](Self::set_log_field) and [`retry`](Self::retry) succeed.
///
/// Header names are case-insensitive. Methods that return header values as strings replace invalid UTF-8.
pub struct Request<'a>(pub(crate) &'a sys::http::Request);

impl Request<'_> {
    /// Returns the method, such as `GET`.
    pub fn method(&self) -> String {
        self.0.method()
    }

    /// Changes the method. HEAD and CONNECT cannot be set or replaced.
    pub fn set_method(&self, method: &str) -> Result<(), EditError> {
        edit("set_method", method, self.0.set_method(method))
    }

    /// Returns the target, such as `/a/b?c=d`, neither decoded nor normalized.
    pub fn path_with_query(&self) -> String {
        self.0.path_with_query()
    }

    /// Returns the target without its query, neither decoded nor normalized.
    pub fn path(&self) -> String {
        let mut target = self.path_with_query();
        target.truncate(target.find('?').unwrap_or(target.len()));
        target
    }

    /// Returns the first value of a query parameter, decoded.
    pub fn query(&self, name: &str) -> Option<String> {
        let target = self.path_with_query();
        let mut pairs = form_urlencoded::parse(target.split_once('?')?.1.as_bytes());
        pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    }

    /// Replaces the target. It must start with `/` and be percent-encoded.
    pub fn set_path_with_query(&self, target: &str) -> Result<(), EditError> {
        edit("set_path_with_query", "", self.0.set_path_with_query(target))
    }

    /// Returns the Host header or `:authority`, including the port. It is empty if the client sent none.
    pub fn authority(&self) -> String {
        self.0.authority()
    }

    /// Returns the authority in lowercase, without the port or a trailing dot.
    pub fn host(&self) -> String {
        let mut host = self.authority();
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
            _ => &host,
        };
        host.truncate(name.strip_suffix('.').unwrap_or(name).len());
        host.make_ascii_lowercase();
        host
    }

    /// Returns the scheme, which is `http` or `https`.
    pub fn scheme(&self) -> String {
        self.0.scheme()
    }

    /// Returns the client's IP address. Behind trusted load balancers, this is the nearest untrusted address.
    pub fn client_ip(&self) -> String {
        self.0.client_ip()
    }

    /// Returns the protocol, which distinguishes an HTTP request from a connection.
    pub fn protocol(&self) -> Protocol {
        self.0.protocol()
    }

    /// Returns the request's tenant, or `None` for the default tenant.
    pub fn tenant(&self) -> Option<String> {
        self.0.tenant()
    }

    /// Returns the server name in the client's TLS handshake with this node.
    pub fn sni(&self) -> Option<String> {
        self.0.sni()
    }

    /// Returns the client certificate, if the node verified one.
    pub fn client_certificate(&self) -> Option<Certificate> {
        self.0.client_certificate()
    }

    /// Parses the claims of the token that the node verified. Returns `None` if there is no such token.
    pub fn claims<T: DeserializeOwned>(&self) -> serde_json::Result<Option<T>> {
        self.0.claims().as_deref().map(serde_json::from_str).transpose()
    }

    /// Returns the token that [`claims`](Self::claims) are from, or `None` unless the operator has set `token: true`
    /// for this plugin. Needs Piko 0.7.
    pub fn token(&self) -> Option<String> {
        self.0.token()
    }

    /// Returns the target endpoint, or `None` if neither the client nor an earlier plugin named one.
    pub fn endpoint(&self) -> Option<String> {
        self.0.endpoint()
    }

    /// Routes the request to another endpoint.
    ///
    /// It works only in `on_request`, `on_request_body` and `on_connect`. To retry at another endpoint, call
    /// [`set_state`](Self::set_state) and [`retry`](Self::retry) in the response hook, and call this when the request
    /// hook runs again.
    pub fn set_endpoint(&self, endpoint: &str) -> Result<(), EditError> {
        edit("set_endpoint", endpoint, self.0.set_endpoint(endpoint))
    }

    /// Names up to 4 endpoints to try if the previous one has no upstream, fails or responds with 5xx. A request that
    /// a service may have processed is sent again only if it is idempotent or `any_method` is set.
    pub fn set_fallbacks(&self, endpoints: &[impl AsRef<str>], any_method: bool) -> Result<(), EditError> {
        let endpoints: Vec<_> = endpoints.iter().map(|endpoint| endpoint.as_ref().to_owned()).collect();
        edit("set_fallbacks", "", self.0.set_fallbacks(&endpoints, any_method))
    }

    /// Prefers one agent of the endpoint for this attempt, in place of `affinity`. `id` is from
    /// [`ResponseHead::upstream`](crate::ResponseHead::upstream) or
    /// [`router::upstream_ids`](crate::router::upstream_ids). It grants nothing, so it may come from a client. The
    /// error is `InvalidValue` if it does not have the form of an ID.
    ///
    /// If that agent is absent or unhealthy, another one serves the request. With `strict`, no other one does, and
    /// without the agent the request fails as `no_upstream`. A later change of the endpoint clears the choice. Needs
    /// Piko 0.7.
    pub fn set_upstream(&self, id: &str, strict: bool) -> Result<(), EditError> {
        edit("set_upstream", "", self.0.set_upstream(id, strict))
    }

    /// Discards the response, and runs this plugin's request hooks again on the request as they first received it. Use
    /// [`set_state`](Self::set_state) to tell them what to change. This declares that the request is safe to repeat,
    /// whatever its method. Unless `with_body` is set, the new attempt has no body.
    ///
    /// It works only in `on_response` and `on_response_body`, and in `on_local_response` for a missing, failed or
    /// overloaded upstream. The error is `TooLarge` if the node no longer has the whole body, and `Forbidden` after
    /// four retries and fallbacks together, for a denial or a 101, for TCP, and while the node drains. The response
    /// then stands.
    pub fn retry(&self, with_body: bool) -> Result<(), EditError> {
        edit("retry", "", self.0.retry(with_body))
    }

    /// Returns the header's first value.
    pub fn header(&self, name: &str) -> Option<String> {
        self.0.header(name).map(text)
    }

    /// Returns the header's first value, byte for byte.
    pub fn header_bytes(&self, name: &str) -> Option<Vec<u8>> {
        self.0.header(name)
    }

    /// Returns all values of the header.
    pub fn header_all(&self, name: &str) -> Vec<String> {
        self.0.header_all(name).into_iter().map(text).collect()
    }

    /// Returns all headers, with lowercase names.
    pub fn headers(&self) -> Vec<(String, String)> {
        self.0.headers().into_iter().map(|(name, value)| (name, text(value))).collect()
    }

    /// Returns all headers, byte for byte.
    pub fn headers_bytes(&self) -> Vec<(String, Vec<u8>)> {
        self.0.headers()
    }

    /// Returns the first cookie of this name, undecoded.
    pub fn cookie(&self, name: &str) -> Option<String> {
        let headers = self.header_all("cookie");
        let mut pairs = headers.iter().flat_map(|header| header.split(';'));
        pairs.find_map(|pair| Some(pair.trim().strip_prefix(name)?.strip_prefix('=')?.to_owned()))
    }

    /// Returns the credentials in `Authorization`, if there is exactly one such header and it has this scheme, such as
    /// `Bearer`. With several headers, the plugin and the service might read different ones.
    pub fn authorization(&self, scheme: &str) -> Option<String> {
        let [header] = <[String; 1]>::try_from(self.header_all("authorization")).ok()?;
        let (given, credentials) = header.trim().split_once(' ')?;
        if !given.eq_ignore_ascii_case(scheme) {
            return None;
        }
        Some(credentials.trim_start().to_owned())
    }

    /// Replaces all values of the header.
    pub fn set_header(&self, name: &str, value: impl AsRef<[u8]>) -> Result<(), EditError> {
        edit("set_header", name, self.0.set_header(name, value.as_ref()))
    }

    /// Appends a value to the header.
    pub fn append_header(&self, name: &str, value: impl AsRef<[u8]>) -> Result<(), EditError> {
        edit("append_header", name, self.0.append_header(name, value.as_ref()))
    }

    /// Removes all values of the header.
    pub fn remove_header(&self, name: &str) -> Result<(), EditError> {
        edit("remove_header", name, self.0.remove_header(name))
    }

    /// Replaces the bytes that `on_request_body` received.
    pub fn set_body(&self, body: impl AsRef<[u8]>) -> Result<(), EditError> {
        edit("set_body", "", self.0.set_body(body.as_ref()))
    }

    /// Returns the verdict that passes the body to `on_request_body`, or only its first `max_body` bytes if it is
    /// larger.
    pub fn read_start_of_body(&self) -> Result<Verdict> {
        edit("read_start_of_body", "", self.0.allow_partial_body())?;
        Ok(Verdict::ReadBody)
    }

    /// Returns whether `on_request_body` received only the start of the body.
    pub fn is_body_partial(&self) -> bool {
        self.0.is_body_partial()
    }

    /// Passes the body through `transform` as it streams. The transform returns the bytes to send in place of each
    /// chunk, and may keep state. An error aborts the request. See [`body`].
    pub fn transform_body(
        &self,
        transform: impl FnMut(&Request, Chunk) -> Result<Vec<u8>> + 'static,
    ) -> Result<(), EditError> {
        edit("transform_body", "", self.0.transform_body())?;
        body::register(transform);
        Ok(())
    }

    /// Sets a header of the eventual response, whether a service, a plugin or the node generates it.
    pub fn set_response_header(&self, name: &str, value: impl AsRef<[u8]>) -> Result<(), EditError> {
        edit("set_response_header", name, self.0.set_response_header(name, value.as_ref()))
    }

    /// Adds a header to the eventual response. Unlike [`set_response_header`](Self::set_response_header), it keeps
    /// existing values, as `set-cookie` requires.
    pub fn append_response_header(&self, name: &str, value: impl AsRef<[u8]>) -> Result<(), EditError> {
        edit("append_response_header", name, self.0.append_response_header(name, value.as_ref()))
    }

    /// Returns a value that any plugin stored earlier in this request, as text.
    pub fn state(&self, key: &str) -> Option<String> {
        self.0.state(key).map(text)
    }

    /// Returns a value that any plugin stored earlier in this request, byte for byte.
    pub fn state_bytes(&self, key: &str) -> Option<Vec<u8>> {
        self.0.state(key)
    }

    /// Stores a value for all later hooks of this request.
    pub fn set_state(&self, key: &str, value: impl AsRef<[u8]>) -> Result<(), EditError> {
        edit("set_state", key, self.0.set_state(key, value.as_ref()))
    }

    /// Adds a field of at most 256 bytes to the request's access log line.
    pub fn set_log_field(&self, key: &str, value: &str) -> Result<(), EditError> {
        edit("set_log_field", key, self.0.set_log_field(key, value))
    }
}
