//! The `http` interface: reading and editing the call's request and response.

use http::StatusCode;
use wasmtime::component::Resource;

use crate::call::store::State;
use crate::call::subject::{Fallbacks, MAX_FALLBACKS};
use crate::contract::bindings::api::types::{Certificate, EditError, Protocol};
use crate::contract::bindings::api::{http as wit, types};
use crate::contract::handles::{RequestRes, ResponseRes};
use crate::contract::hooks::Hook;
use crate::contract::overlay::{self, HeaderOverlay};

/// The header in which a node or an agent names its error.
const ERROR_HEADER: &str = "x-piko-error";

type Req = Resource<RequestRes>;
type Resp = Resource<ResponseRes>;
type Edited = Result<(), EditError>;

impl State {
    /// Qualifies an endpoint name with the request's tenant, unless it names a tenant itself.
    pub(super) fn endpoint_of(&self, name: &str) -> Option<String> {
        let tenant = self.subject.read(|head| head.tenant.clone());
        self.shared.env.directory.endpoint(tenant.as_deref(), name)
    }

    /// Reads the request's headers. They are in the subject's overlay only in a hook that may edit them.
    fn request_headers<T: Default>(&self, read: impl FnOnce(&HeaderOverlay) -> T) -> T {
        if self.subject.edits_request_headers() {
            return read(&self.subject.overlay);
        }
        self.subject.read(|head| read(&HeaderOverlay::new(head.headers.clone())))
    }
}

impl wit::Host for State {}
impl types::Host for State {}

impl wit::HostRequest for State {
    fn method(&mut self, _: Req) -> String {
        match self.subject.changes.as_ref().and_then(|changes| changes.method.as_ref()) {
            Some(method) => method.to_string(),
            None => self.subject.read(|head| head.method.as_str().to_owned()),
        }
    }

    fn set_method(&mut self, _: Req, method: String) -> Edited {
        self.subject.editable()?.set_method(&method)
    }

    fn path_with_query(&mut self, _: Req) -> String {
        match self.subject.changes.as_ref().and_then(|changes| changes.target.as_ref()) {
            Some(target) => target.to_string(),
            None => self.subject.read(|head| head.target.as_str().to_owned()),
        }
    }

    fn set_path_with_query(&mut self, _: Req, target: String) -> Edited {
        self.subject.editable()?.set_target(target)
    }

    fn authority(&mut self, _: Req) -> String {
        self.subject.read(|head| head.authority.as_str().to_owned())
    }

    fn scheme(&mut self, _: Req) -> String {
        self.subject.read(|head| head.scheme.as_str().to_owned())
    }

    fn client_ip(&mut self, _: Req) -> String {
        self.subject.read(|head| head.client.map(|ip| ip.to_string()).unwrap_or_default())
    }

    fn protocol(&mut self, _: Req) -> Protocol {
        self.subject.read(|head| head.connection).unwrap_or(Protocol::Http)
    }

    fn tenant(&mut self, _: Req) -> Option<String> {
        self.subject.read(|head| head.tenant.as_deref().map(str::to_owned))
    }

    fn sni(&mut self, _: Req) -> Option<String> {
        self.subject.read(|head| head.tls.as_ref()?.sni.clone())
    }

    fn client_certificate(&mut self, _: Req) -> Option<Certificate> {
        self.subject.read(|head| head.tls.as_ref()?.certificate.clone())
    }

    fn claims(&mut self, _: Req) -> Option<String> {
        self.subject.read(|head| Some(String::from_utf8_lossy(head.claims.as_ref()?).into_owned()))
    }

    fn token(&mut self, _: Req) -> Option<String> {
        self.grants.token(self.subject.request.as_deref()).map(str::to_owned)
    }

    fn endpoint(&mut self, _: Req) -> Option<String> {
        self.subject.endpoint.as_deref().map(str::to_owned)
    }

    fn set_endpoint(&mut self, _: Req, id: String) -> Edited {
        // Store the qualified name, since later plugins are matched against it and act on it.
        let endpoint = self.endpoint_of(&id).ok_or(EditError::InvalidName)?;
        self.subject.editable()?.set_endpoint(endpoint.into());
        Ok(())
    }

    fn set_fallbacks(&mut self, _: Req, ids: Vec<String>, any_method: bool) -> Edited {
        if ids.len() > MAX_FALLBACKS {
            return Err(EditError::TooLarge);
        }
        let endpoints: Option<Vec<_>> = ids.iter().map(|id| self.endpoint_of(id)).collect();
        let endpoints = endpoints.ok_or(EditError::InvalidName)?;
        self.subject.editable()?.changes().fallbacks = Some(Fallbacks { endpoints, any_method });
        Ok(())
    }

    fn set_upstream(&mut self, _: Req, id: String, strict: bool) -> Edited {
        self.subject.editable()?.set_upstream(&id, strict)
    }

    fn retry(&mut self, _: Req, with_body: bool) -> Edited {
        self.subject.request_retry(with_body)
    }

    fn header(&mut self, _: Req, name: String) -> Option<Vec<u8>> {
        self.subject.seen.note(&name);
        self.request_headers(|headers| headers.first(&name))
    }

    fn header_all(&mut self, _: Req, name: String) -> Vec<Vec<u8>> {
        self.subject.seen.note(&name);
        self.request_headers(|headers| headers.all(&name))
    }

    fn headers(&mut self, _: Req) -> Vec<(String, Vec<u8>)> {
        self.request_headers(HeaderOverlay::list)
    }

    fn set_header(&mut self, _: Req, name: String, value: Vec<u8>) -> Edited {
        self.subject.request_headers_mut()?.set(&name, value)
    }

    fn append_header(&mut self, _: Req, name: String, value: Vec<u8>) -> Edited {
        self.subject.request_headers_mut()?.append(&name, value)
    }

    fn remove_header(&mut self, _: Req, name: String) -> Edited {
        self.subject.request_headers_mut()?.remove(&name)
    }

    fn set_body(&mut self, _: Req, body: Vec<u8>) -> Edited {
        self.subject.only_in(&[Hook::RequestBody])?.set_body(body, self.max_output)
    }

    fn allow_partial_body(&mut self, _: Req) -> Edited {
        self.subject.only_in(&[Hook::Request])?.changes().allows_partial = true;
        Ok(())
    }

    fn is_body_partial(&mut self, _: Req) -> bool {
        self.subject.hook == Some(Hook::RequestBody) && self.subject.is_partial
    }

    fn transform_body(&mut self, _: Req) -> Edited {
        self.subject.only_in(&[Hook::Request, Hook::RequestBody])?.changes().transforms = true;
        Ok(())
    }

    fn set_response_header(&mut self, _: Req, name: String, value: Vec<u8>) -> Edited {
        self.subject.editable()?.changes().response_headers.set(&name, value)
    }

    fn append_response_header(&mut self, _: Req, name: String, value: Vec<u8>) -> Edited {
        self.subject.editable()?.changes().response_headers.append(&name, value)
    }

    fn state(&mut self, _: Req, key: String) -> Option<Vec<u8>> {
        Some(self.subject.state()?.values.get(&key)?.to_vec())
    }

    fn set_state(&mut self, _: Req, key: String, value: Vec<u8>) -> Edited {
        self.subject.state_mut().set(key, value.into())
    }

    fn set_log_field(&mut self, _: Req, key: String, value: String) -> Edited {
        let value = self.redact(&value).into_owned();
        self.subject.state_mut().set_log_field(key, value)
    }

    /// Does nothing, because the handle is borrowed.
    fn drop(&mut self, _: Req) -> wasmtime::Result<()> {
        Ok(())
    }
}

impl wit::HostResponseHead for State {
    fn status(&mut self, _: Resp) -> u16 {
        self.subject.seen.status = true;
        self.subject.status.as_u16()
    }

    fn set_status(&mut self, _: Resp, status: u16) -> Edited {
        // These statuses have no body (RFC 9110, section 15), but the service has already framed its response.
        let is_bodiless = |status: StatusCode| status.is_informational() || overlay::is_bodiless(status);
        let status = overlay::status(status).ok_or(EditError::InvalidValue)?;
        if status != self.subject.status && (is_bodiless(status) || is_bodiless(self.subject.status)) {
            return Err(EditError::Forbidden);
        }
        if status.is_success() && self.subject.changes.as_ref().is_some_and(|changes| changes.is_denial) {
            return Err(EditError::Forbidden);
        }
        self.subject.status = status;
        Ok(())
    }

    fn endpoint(&mut self, _: Resp) -> String {
        self.subject.endpoint.as_deref().unwrap_or_default().to_owned()
    }

    fn upstream(&mut self, _: Resp) -> Option<String> {
        self.subject.upstream.as_deref().map(str::to_owned)
    }

    fn header(&mut self, _: Resp, name: String) -> Option<Vec<u8>> {
        self.subject.seen.note(&name);
        self.subject.overlay.first(&name)
    }

    fn header_all(&mut self, _: Resp, name: String) -> Vec<Vec<u8>> {
        self.subject.seen.note(&name);
        self.subject.overlay.all(&name)
    }

    fn headers(&mut self, _: Resp) -> Vec<(String, Vec<u8>)> {
        self.subject.seen.all = true;
        self.subject.overlay.list()
    }

    fn set_header(&mut self, _: Resp, name: String, value: Vec<u8>) -> Edited {
        self.subject.overlay.set(&name, value)
    }

    fn append_header(&mut self, _: Resp, name: String, value: Vec<u8>) -> Edited {
        self.subject.overlay.append(&name, value)
    }

    fn remove_header(&mut self, _: Resp, name: String) -> Edited {
        self.subject.overlay.remove(&name)
    }

    fn set_body(&mut self, _: Resp, body: Vec<u8>) -> Edited {
        self.subject.only_in(&[Hook::ResponseBody, Hook::LocalResponse])?.set_body(body, self.max_output)
    }

    fn allow_partial_body(&mut self, _: Resp) -> Edited {
        self.subject.only_in(&[Hook::Response])?.changes().allows_partial = true;
        Ok(())
    }

    fn is_body_partial(&mut self, _: Resp) -> bool {
        self.subject.is_partial
    }

    fn transform_body(&mut self, _: Resp) -> Edited {
        self.subject.only_in(&[Hook::Response, Hook::ResponseBody])?.changes().transforms = true;
        Ok(())
    }

    fn error_code(&mut self, _: Resp) -> Option<String> {
        String::from_utf8(self.subject.overlay.first(ERROR_HEADER)?).ok()
    }

    fn drop(&mut self, _: Resp) -> wasmtime::Result<()> {
        Ok(())
    }
}
