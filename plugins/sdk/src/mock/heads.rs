//! Mock request and response heads, which reject the same edits as a node.

use std::cell::{Cell, RefCell};
use std::ops::Deref;

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::EditError;

/// The reserved headers in addition to `x-piko-*`, as listed in the contract's `edit-error`.
const FORBIDDEN: [&str; 10] = [
    "host",
    "connection",
    "content-length",
    "transfer-encoding",
    "upgrade",
    "te",
    "trailer",
    "keep-alive",
    "proxy-connection",
    "expect",
];

/// The headers of a request or response.
#[derive(Debug, Clone, Default)]
pub struct Fields(RefCell<HeaderMap>);

impl Fields {
    /// Returns the header's first value. Names are case-insensitive.
    pub fn header(&self, name: &str) -> Option<Vec<u8>> {
        self.0.borrow().get(name).map(|value| value.as_bytes().to_vec())
    }

    /// Returns all values of the header.
    pub fn header_all(&self, name: &str) -> Vec<Vec<u8>> {
        self.0.borrow().get_all(name).iter().map(|value| value.as_bytes().to_vec()).collect()
    }

    /// Returns all headers, with lowercase names.
    pub fn headers(&self) -> Vec<(String, Vec<u8>)> {
        let owned =
            |(name, value): (&HeaderName, &HeaderValue)| (name.to_string(), value.as_bytes().to_vec());
        self.0.borrow().iter().map(owned).collect()
    }

    /// Replaces all values of the header.
    pub fn set_header(&self, name: &str, value: &[u8]) -> Result<(), EditError> {
        let name = editable_name(name)?;
        let value = valid_value(value)?;
        self.0.borrow_mut().insert(name, value);
        Ok(())
    }

    /// Appends a value.
    pub fn append_header(&self, name: &str, value: &[u8]) -> Result<(), EditError> {
        let name = editable_name(name)?;
        let value = valid_value(value)?;
        self.0.borrow_mut().append(name, value);
        Ok(())
    }

    /// Removes all values of the header.
    pub fn remove_header(&self, name: &str) -> Result<(), EditError> {
        let name = editable_name(name)?;
        self.0.borrow_mut().remove(name);
        Ok(())
    }

    /// Adds an incoming header, which may be a reserved one.
    fn add_incoming(&self, name: &str, value: &[u8]) {
        let name = HeaderName::try_from(name).expect("the test gives the name of a field");
        let value = HeaderValue::try_from(value).expect("the test gives what a field can have");
        self.0.borrow_mut().append(name, value);
    }
}

fn editable_name(name: &str) -> Result<HeaderName, EditError> {
    let name = HeaderName::try_from(name).map_err(|_| EditError::InvalidName)?;
    let is_reserved = FORBIDDEN.contains(&name.as_str()) || name.as_str().starts_with("x-piko-");
    if is_reserved { Err(EditError::Forbidden) } else { Ok(name) }
}

fn valid_value(value: &[u8]) -> Result<HeaderValue, EditError> {
    HeaderValue::try_from(value).map_err(|_| EditError::InvalidValue)
}

/// The head of a request. By default, it is plain HTTP from 127.0.0.1 to `localhost`.
#[derive(Debug, Clone)]
pub struct Request {
    method: String,
    target: String,
    authority: String,
    scheme: String,
    client_ip: String,
    claims: Option<Vec<u8>>,
    endpoint: RefCell<Option<String>>,
    fields: Fields,
}

impl Request {
    /// Test helper: creates a request with this method and target, such as `POST` and `/a?b=c`.
    pub fn new(method: &str, target: &str) -> Request {
        Request {
            method: method.into(),
            target: target.into(),
            authority: "localhost".into(),
            scheme: "http".into(),
            client_ip: "127.0.0.1".into(),
            claims: None,
            endpoint: RefCell::default(),
            fields: Fields::default(),
        }
    }

    /// Test helper: creates a GET request.
    pub fn get(target: &str) -> Request {
        Request::new("GET", target)
    }

    /// Test helper: adds a header from the client.
    pub fn with_header(self, name: &str, value: impl AsRef<[u8]>) -> Request {
        self.fields.add_incoming(name, value.as_ref());
        self
    }

    /// Test helper: sets the endpoint chosen by the client or an earlier plugin.
    pub fn with_endpoint(self, id: &str) -> Request {
        Request { endpoint: RefCell::new(Some(id.into())), ..self }
    }

    /// Test helper: sets the requested host and port.
    pub fn with_authority(self, authority: &str) -> Request {
        Request { authority: authority.into(), ..self }
    }

    /// Test helper: sets the scheme, `http` or `https`.
    pub fn with_scheme(self, scheme: &str) -> Request {
        Request { scheme: scheme.into(), ..self }
    }

    /// Test helper: sets the client's address.
    pub fn with_client_ip(self, address: &str) -> Request {
        Request { client_ip: address.into(), ..self }
    }

    /// Test helper: sets the verified token's claims, as a JSON object.
    pub fn with_claims(self, json: &str) -> Request {
        Request { claims: Some(json.into()), ..self }
    }

    /// Returns the method, such as `GET`.
    pub fn method(&self) -> String {
        self.method.clone()
    }

    /// Returns the target, such as `/a/b?c=d`.
    pub fn path_with_query(&self) -> String {
        self.target.clone()
    }

    /// Returns the host with its port.
    pub fn authority(&self) -> String {
        self.authority.clone()
    }

    /// Returns the scheme, `http` or `https`.
    pub fn scheme(&self) -> String {
        self.scheme.clone()
    }

    /// Returns the client's address.
    pub fn client_ip(&self) -> String {
        self.client_ip.clone()
    }

    /// Returns the target endpoint.
    pub fn endpoint(&self) -> Option<String> {
        self.endpoint.borrow().clone()
    }

    /// Routes the request to another endpoint.
    pub fn set_endpoint(&self, id: &str) -> Result<(), EditError> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.~".contains(c);
        let is_name = |part: &str| (1..=128).contains(&part.len()) && part.chars().all(is_allowed);
        // The ID is `tenant/endpoint` or `endpoint`.
        if id.split('/').count() > 2 || !id.split('/').all(is_name) {
            return Err(EditError::InvalidName);
        }
        *self.endpoint.borrow_mut() = Some(id.into());
        Ok(())
    }

    /// Returns the claims of the client's token.
    pub fn claims(&self) -> Option<Vec<u8>> {
        self.claims.clone()
    }
}

impl Deref for Request {
    type Target = Fields;

    fn deref(&self) -> &Fields {
        &self.fields
    }
}

/// The head of a response.
#[derive(Debug, Clone)]
pub struct ResponseHead {
    status: Cell<u16>,
    endpoint: String,
    fields: Fields,
}

impl ResponseHead {
    /// Test helper: creates a response from this endpoint's service.
    pub fn new(status: u16, endpoint: &str) -> ResponseHead {
        ResponseHead { status: Cell::new(status), endpoint: endpoint.into(), fields: Fields::default() }
    }

    /// Test helper: adds a header from the service.
    pub fn with_header(self, name: &str, value: impl AsRef<[u8]>) -> ResponseHead {
        self.fields.add_incoming(name, value.as_ref());
        self
    }

    /// Returns the status code.
    pub fn status(&self) -> u16 {
        self.status.get()
    }

    /// Changes the status code.
    pub fn set_status(&self, status: u16) -> Result<(), EditError> {
        if status == self.status() {
            return Ok(());
        }
        if !(200..=599).contains(&status) {
            return Err(EditError::InvalidValue);
        }
        // These statuses have no body, but the service has already framed its response.
        let affects_framing = |status| matches!(status, 100..=199 | 204 | 205 | 304);
        if affects_framing(status) || affects_framing(self.status()) {
            return Err(EditError::Forbidden);
        }
        self.status.set(status);
        Ok(())
    }

    /// Returns the endpoint that responded.
    pub fn endpoint(&self) -> String {
        self.endpoint.clone()
    }
}

impl Deref for ResponseHead {
    type Target = Fields;

    fn deref(&self) -> &Fields {
        &self.fields
    }
}
