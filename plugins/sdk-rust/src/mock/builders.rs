//! Constructors and inspectors that exist only in tests.

use serde_json::Value;

use super::http::RequestData;
use crate::response::find_header;
use crate::{Certificate, Listener, Protocol, Request, ResponseHead};

impl Request<'static> {
    /// Creates a mock request from 127.0.0.1 to `http://localhost`.
    pub fn new(method: &str, target: &str) -> Self {
        // The data is leaked because `Request` holds only a reference, which a real node would lend it.
        Request(Box::leak(Box::default())).with(|request| {
            request.method = method.into();
            request.path_with_query = target.into();
            request.authority = "localhost".into();
            request.scheme = "http".into();
            request.client_ip = "127.0.0.1".into();
        })
    }

    /// Creates a mock GET request.
    pub fn get(target: &str) -> Self {
        Request::new("GET", target)
    }

    /// Creates a mock POST request. Pass its body to `on_request_body`.
    pub fn post(target: &str) -> Self {
        Request::new("POST", target)
    }

    /// Creates a mock TCP connection.
    pub fn tcp(endpoint: &str) -> Self {
        let request = Request::get(&format!("/_piko/v1/tcp/{endpoint}"));
        request.with_endpoint(endpoint).with(|request| request.is_tcp = true)
    }

    fn with(self, edit: impl FnOnce(&mut RequestData)) -> Self {
        edit(&mut self.0.0.borrow_mut());
        self
    }

    /// Appends a header.
    pub fn with_header(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.with(|request| request.headers.push((name.to_ascii_lowercase(), value.as_ref().to_vec())))
    }

    /// Sets the authority.
    pub fn with_authority(self, authority: &str) -> Self {
        self.with(|request| request.authority = authority.into())
    }

    /// Sets the client's address.
    pub fn with_client_ip(self, ip: &str) -> Self {
        self.with(|request| request.client_ip = ip.into())
    }

    /// Sets the endpoint that the client named.
    pub fn with_endpoint(self, endpoint: &str) -> Self {
        self.with(|request| request.endpoint = Some(endpoint.into()))
    }

    /// Sets the tenant.
    pub fn with_tenant(self, tenant: &str) -> Self {
        self.with(|request| request.tenant = Some(tenant.into()))
    }

    /// Sets the claims of a verified token.
    pub fn with_claims(self, claims: &Value) -> Self {
        self.with(|request| request.claims = Some(claims.to_string()))
    }

    /// Sets the verified token, as a plugin with `token: true` sees it.
    pub fn with_token(self, token: &str) -> Self {
        self.with(|request| request.token = Some(token.into()))
    }

    /// Makes this an HTTPS request with a server name.
    pub fn with_tls(self, sni: &str) -> Self {
        self.with(|request| {
            request.scheme = "https".into();
            request.sni = Some(sni.into());
        })
    }

    /// Sets a verified client certificate.
    pub fn with_client_certificate(self, certificate: Certificate) -> Self {
        self.with(|request| request.client_certificate = Some(certificate))
    }

    /// Makes the body that a test passes to `on_request_body` the start of a larger one.
    pub fn with_partial_body(self) -> Self {
        self.with(|request| request.is_body_partial = true)
    }

    /// Returns the first value that the plugin set for a header of the response.
    pub fn response_header(&self, name: &str) -> Option<String> {
        find_header(&self.0.0.borrow().response_headers, name)
    }

    /// Returns the fallbacks that the plugin set.
    pub fn fallbacks(&self) -> Vec<String> {
        self.0.0.borrow().fallbacks.clone()
    }

    /// Returns the agent that the plugin chose, and whether the choice is strict.
    pub fn chosen_upstream(&self) -> Option<(String, bool)> {
        self.0.0.borrow().upstream.clone()
    }

    /// Returns the `with_body` argument of each retry that succeeded. The mock neither undoes edits nor runs hooks
    /// again.
    pub fn retries(&self) -> Vec<bool> {
        self.0.0.borrow().retries.clone()
    }

    /// Returns an access log field that the plugin set.
    pub fn log_field(&self, key: &str) -> Option<String> {
        self.0.0.borrow().log_fields.get(key).cloned()
    }

    /// Returns the body that the plugin set.
    pub fn replaced_body(&self) -> Option<Vec<u8>> {
        self.0.0.borrow().body.clone()
    }
}

impl ResponseHead<'static> {
    /// Creates a mock response.
    pub fn new(status: u16) -> Self {
        let head = ResponseHead(Box::leak(Box::default()));
        head.0.0.borrow_mut().status = status;
        head
    }

    /// Appends a header.
    pub fn with_header(self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.0.0.borrow_mut().headers.push((name.to_ascii_lowercase(), value.as_ref().to_vec()));
        self
    }

    /// Makes the body that a test passes to `on_response_body` the start of a larger one.
    pub fn with_partial_body(self) -> Self {
        self.0.0.borrow_mut().is_body_partial = true;
        self
    }

    /// Makes this an error response of the node.
    pub fn with_error_code(self, code: &str) -> Self {
        self.0.0.borrow_mut().error_code = Some(code.into());
        self
    }

    /// Sets the endpoint that responded.
    pub fn with_endpoint(self, endpoint: &str) -> Self {
        self.0.0.borrow_mut().endpoint = endpoint.into();
        self
    }

    /// Sets the ID of the agent that responded.
    pub fn with_upstream(self, id: &str) -> Self {
        self.0.0.borrow_mut().upstream = Some(id.into());
        self
    }

    /// Returns the body that the plugin set.
    pub fn replaced_body(&self) -> Option<Vec<u8>> {
        self.0.0.borrow().body.clone()
    }
}

impl Listener {
    /// Creates a mock HTTP listener of an agent at 127.0.0.1 without a token.
    pub fn new(endpoint: &str) -> Self {
        Listener {
            endpoint: endpoint.into(),
            protocol: Protocol::Http,
            tenant: None,
            agent_id: "agent".into(),
            agent_ip: "127.0.0.1".into(),
            claims: None,
            hosts: Vec::new(),
            port: None,
        }
    }
}

impl Certificate {
    /// Creates a mock certificate with only a subject.
    pub fn new(subject: &str) -> Self {
        Certificate {
            subject: subject.into(),
            issuer: String::new(),
            dns_names: Vec::new(),
            emails: Vec::new(),
            uris: Vec::new(),
            fingerprint: String::new(),
            der: Vec::new(),
        }
    }
}
