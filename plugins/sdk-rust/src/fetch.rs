//! HTTP requests to the plugin's `backends`. Waiting does not count toward the plugin's `timeout`.

use std::fmt;

use serde_json::Value;

pub use crate::bindings::piko::plugin::fetch::{FetchError as ErrorKind, FetchRequest};
use crate::response::find_header;
use crate::{Response, sys};

/// Starts a request. `path` is appended to the backend's URL, and must be empty or start with `/` or `?`.
pub fn request(backend: &str, method: &str, path: &str) -> Builder {
    let request = FetchRequest {
        method: method.to_owned(),
        path: path.to_owned(),
        headers: Vec::new(),
        body: Vec::new(),
        coalesce: false,
    };
    Builder { backend: backend.to_owned(), request }
}

/// Starts a GET request.
pub fn get(backend: &str, path: &str) -> Builder {
    request(backend, "GET", path)
}

/// Starts a POST request.
pub fn post(backend: &str, path: &str) -> Builder {
    request(backend, "POST", path)
}

/// Percent-encodes text for use as one path segment or query value.
pub fn encode(text: &str) -> String {
    // Form encoding writes a space as `+`, which a path would take literally. A literal `+` is already `%2B`.
    form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20")
}

/// A request to a backend.
#[must_use = "call `send` or `send_detached`"]
pub struct Builder {
    backend: String,
    request: FetchRequest,
}

impl Builder {
    /// Appends a header.
    pub fn header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.request.headers.push((name.to_owned(), value.as_ref().to_vec()));
        self
    }

    /// Adds `Authorization: Bearer`.
    pub fn bearer(self, token: &str) -> Self {
        self.header("authorization", format!("Bearer {token}"))
    }

    /// Appends a query parameter, encoded.
    pub fn query(mut self, name: &str, value: &str) -> Self {
        let separator = if self.request.path.contains('?') { '&' } else { '?' };
        self.request.path += &format!("{separator}{}={}", encode(name), encode(value));
        self
    }

    /// Sets the body.
    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.request.body = body.into();
        self
    }

    /// Sets a JSON body. Build it with [`json!`](crate::json), which also accepts any `Serialize` value.
    pub fn json(self, body: &Value) -> Self {
        self.header("content-type", "application/json").body(body.to_string())
    }

    /// Sets a URL-encoded form as the body.
    pub fn form(self, fields: &[(&str, &str)]) -> Self {
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        self.header("content-type", "application/x-www-form-urlencoded").body(body)
    }

    /// Shares one response among identical concurrent requests. Use it for lookups without side effects.
    pub fn coalesce(mut self) -> Self {
        self.request.coalesce = true;
        self
    }

    /// Sends the request and waits for the whole response. Any status is a success.
    pub fn send(self) -> Result<Response, Error> {
        sys::fetch::send(&self.backend, &self.request).map_err(|kind| Error { backend: self.backend, kind })
    }

    /// Sends the request in the background and discards the response.
    pub fn send_detached(self) -> Result<(), Error> {
        let result = sys::fetch::send_detached(&self.backend, &self.request);
        result.map_err(|kind| Error { backend: self.backend, kind })
    }
}

impl FetchRequest {
    /// Returns the header's first value.
    pub fn header(&self, name: &str) -> Option<String> {
        find_header(&self.headers, name)
    }
}

/// A request that got no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// The backend's name.
    pub backend: String,
    /// What went wrong.
    pub kind: ErrorKind,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.kind {
            ErrorKind::UnknownBackend => "not configured; add it to the plugin's `backends`",
            ErrorKind::InvalidRequest => "the method, path or a header is malformed or reserved",
            ErrorKind::Timeout => "timed out",
            ErrorKind::Unreachable => "unreachable",
            ErrorKind::TooLarge => "the request or response body exceeds 1 MiB",
            ErrorKind::Overloaded => "too many calls are waiting (`max_waiting`)",
        };
        write!(f, "backend {}: {reason}", self.backend)
    }
}

impl std::error::Error for Error {}
