//! Complete responses, and the head of a service's response.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::edit;
use crate::{Chunk, EditError, Request, Response, ResponseVerdict, Result, Verdict, body, sys};

/// Converts bytes to a string, replacing invalid UTF-8. Valid bytes are not copied.
pub(crate) fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned())
}

pub(crate) fn find_header(headers: &[(String, Vec<u8>)], name: &str) -> Option<String> {
    headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| text(value.clone()))
}

impl Response {
    /// Creates a response without headers or a body.
    pub fn new(status: u16) -> Self {
        Response { status, headers: Vec::new(), body: Vec::new() }
    }

    /// Creates a plain text response.
    pub fn text(status: u16, body: impl Into<String>) -> Self {
        Response::new(status).with_header("content-type", "text/plain; charset=utf-8").with_body(body.into())
    }

    /// Creates a JSON response. Build the body with [`json!`](crate::json).
    pub fn json(status: u16, body: &Value) -> Self {
        Response::new(status).with_header("content-type", "application/json").with_body(body.to_string())
    }

    /// Creates a 302 redirect.
    pub fn redirect(location: &str) -> Self {
        Response::new(302).with_header("location", location)
    }

    /// Appends a header.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.headers.push((name.to_owned(), value.as_ref().to_vec()));
        self
    }

    /// Replaces the body.
    #[must_use]
    pub fn with_body(self, body: impl Into<Vec<u8>>) -> Self {
        Response { body: body.into(), ..self }
    }

    /// Returns whether the status is 2xx.
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Returns an error unless the status is 2xx.
    pub fn error_for_status(self) -> crate::Result<Self> {
        if self.is_success() {
            Ok(self)
        } else {
            Err(format!("the backend responded with {}", self.status).into())
        }
    }

    /// Returns the header's first value.
    pub fn header(&self, name: &str) -> Option<String> {
        find_header(&self.headers, name)
    }

    /// Returns the body, with invalid UTF-8 replaced.
    pub fn body_text(&self) -> String {
        text(self.body.clone())
    }

    /// Parses the body as JSON. The error omits the body, which may hold credentials.
    pub fn body_json<T: DeserializeOwned>(&self) -> crate::Result<T> {
        serde_json::from_slice(&self.body).map_err(|error| {
            let problem = if error.is_data() { "has an unexpected or missing field" } else { "is not JSON" };
            format!("the response body {problem} at line {}, column {}", error.line(), error.column()).into()
        })
    }
}

impl From<Response> for Verdict {
    fn from(response: Response) -> Self {
        Verdict::Respond(response)
    }
}

impl From<Response> for ResponseVerdict {
    fn from(response: Response) -> Self {
        ResponseVerdict::Respond(response)
    }
}

impl Verdict {
    /// Returns the plugin's response, if it responds.
    pub fn response(&self) -> Option<&Response> {
        match self {
            Verdict::Respond(response) => Some(response),
            Verdict::Next | Verdict::ReadBody => None,
        }
    }

    /// Returns the status of the plugin's response, if it responds.
    pub fn status(&self) -> Option<u16> {
        self.response().map(|response| response.status)
    }
}

/// The status and headers of a response.
pub struct ResponseHead<'a>(pub(crate) &'a sys::http::ResponseHead);

impl ResponseHead<'_> {
    /// Returns the status code.
    pub fn status(&self) -> u16 {
        self.0.status()
    }

    /// Sets a status from 200 to 599. 204, 205 and 304 cannot be set or replaced.
    pub fn set_status(&self, status: u16) -> Result<(), EditError> {
        edit("set_status", "", self.0.set_status(status))
    }

    /// Returns the endpoint that responded, which may be a fallback.
    pub fn endpoint(&self) -> String {
        self.0.endpoint()
    }

    /// Returns the ID of the agent that responded, for [`Request::set_upstream`], or `None` if no agent did. The ID is
    /// the same on all nodes, and has at most 32 letters, digits and `-`. Needs Piko 0.7.
    pub fn upstream(&self) -> Option<String> {
        self.0.upstream()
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

    /// Replaces the bytes that `on_response_body` or `on_local_response` received.
    pub fn set_body(&self, body: impl AsRef<[u8]>) -> Result<(), EditError> {
        edit("set_body", "", self.0.set_body(body.as_ref()))
    }

    /// Returns the verdict that passes the body to `on_response_body`, or only its first `max_body` bytes if it is
    /// larger.
    pub fn read_start_of_body(&self) -> Result<ResponseVerdict> {
        edit("read_start_of_body", "", self.0.allow_partial_body())?;
        Ok(ResponseVerdict::ReadBody)
    }

    /// Returns whether `on_response_body` received only the start of the body.
    pub fn is_body_partial(&self) -> bool {
        self.0.is_body_partial()
    }

    /// Passes the body through `transform` as it streams. The transform returns the bytes to send in place of each
    /// chunk, and may keep state. An error aborts the response. See [`body`].
    pub fn transform_body(
        &self,
        transform: impl FnMut(&Request, Chunk) -> Result<Vec<u8>> + 'static,
    ) -> Result<(), EditError> {
        edit("transform_body", "", self.0.transform_body())?;
        body::register(transform);
        Ok(())
    }

    /// Returns the error code, such as `no_upstream`, if the node or an agent generated the response.
    pub fn error_code(&self) -> Option<String> {
        self.0.error_code()
    }
}
