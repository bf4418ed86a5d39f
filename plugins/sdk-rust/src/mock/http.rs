//! Mocks of the request and response resources.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::{Certificate, EditErrorKind as Kind, Protocol};

type Edit = Result<(), Kind>;
type Headers = Vec<(String, Vec<u8>)>;

/// The headers that a plugin may not edit, in addition to `x-piko-*`.
const RESERVED: &str =
    "host connection content-length transfer-encoding upgrade te trailer keep-alive proxy-connection expect";

fn ensure(condition: bool, kind: Kind) -> Edit {
    if condition { Ok(()) } else { Err(kind) }
}

pub(super) fn check_header(name: &str, value: &[u8]) -> Edit {
    let name = http::HeaderName::try_from(name).map_err(|_| Kind::InvalidName)?;
    let reserved =
        name.as_str().starts_with("x-piko-") || RESERVED.split(' ').any(|reserved| name == reserved);
    ensure(!reserved, Kind::Forbidden)?;
    ensure(http::HeaderValue::from_bytes(value).is_ok(), Kind::InvalidValue)
}

fn check_endpoint(id: &str) -> Edit {
    ensure(crate::config::check_endpoint("", id).is_ok(), Kind::InvalidName)
}

pub(super) fn remove(headers: &mut Headers, name: &str) -> Edit {
    check_header(name, b"")?;
    headers.retain(|(key, _)| !key.eq_ignore_ascii_case(name));
    Ok(())
}

fn append(headers: &mut Headers, name: &str, value: &[u8]) -> Edit {
    check_header(name, value)?;
    headers.push((name.to_ascii_lowercase(), value.to_vec()));
    Ok(())
}

pub(super) fn set(headers: &mut Headers, name: &str, value: &[u8]) -> Edit {
    check_header(name, value)?;
    remove(headers, name)?;
    append(headers, name, value)
}

/// Defines methods that return a copy of the field with the same name.
macro_rules! getters {
    ($($field:ident: $type:ty),*) => {
        $(pub fn $field(&self) -> $type { self.0.borrow().$field.clone() })*
    };
}

/// Defines the methods that requests and responses share.
macro_rules! message_methods {
    () => {
        getters!(headers: Headers, is_body_partial: bool);

        pub fn header(&self, name: &str) -> Option<Vec<u8>> {
            self.header_all(name).into_iter().next()
        }

        pub fn header_all(&self, name: &str) -> Vec<Vec<u8>> {
            let named = self.headers().into_iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
            named.map(|(_, value)| value).collect()
        }

        pub fn set_header(&self, name: &str, value: &[u8]) -> Edit {
            set(&mut self.0.borrow_mut().headers, name, value)
        }

        pub fn append_header(&self, name: &str, value: &[u8]) -> Edit {
            append(&mut self.0.borrow_mut().headers, name, value)
        }

        pub fn remove_header(&self, name: &str) -> Edit {
            remove(&mut self.0.borrow_mut().headers, name)
        }

        pub fn set_body(&self, body: &[u8]) -> Edit {
            ensure(body.len() <= 16 << 20, Kind::TooLarge)?;
            self.0.borrow_mut().body = Some(body.to_vec());
            Ok(())
        }

        pub fn allow_partial_body(&self) -> Edit {
            Ok(())
        }

        pub fn transform_body(&self) -> Edit {
            Ok(())
        }
    };
}

#[derive(Default)]
pub struct Request(pub(super) RefCell<RequestData>);

#[derive(Default)]
pub(super) struct RequestData {
    pub method: String,
    pub path_with_query: String,
    pub authority: String,
    pub scheme: String,
    pub client_ip: String,
    pub is_tcp: bool,
    pub tenant: Option<String>,
    pub sni: Option<String>,
    pub client_certificate: Option<Certificate>,
    pub claims: Option<String>,
    pub token: Option<String>,
    pub endpoint: Option<String>,
    /// The ID of the agent that the plugin chose, and whether the choice is strict.
    pub upstream: Option<(String, bool)>,
    pub fallbacks: Vec<String>,
    /// The `with_body` argument of each retry that succeeded.
    pub retries: Vec<bool>,
    pub headers: Headers,
    pub body: Option<Vec<u8>>,
    pub is_body_partial: bool,
    pub response_headers: Headers,
    pub state: BTreeMap<String, Vec<u8>>,
    pub log_fields: BTreeMap<String, String>,
}

impl Request {
    getters!(method: String, path_with_query: String, authority: String, scheme: String, client_ip: String);
    getters!(tenant: Option<String>, sni: Option<String>, claims: Option<String>, endpoint: Option<String>);
    getters!(client_certificate: Option<Certificate>, token: Option<String>);
    message_methods!();

    pub fn protocol(&self) -> Protocol {
        if self.0.borrow().is_tcp { Protocol::Tcp } else { Protocol::Http }
    }

    pub fn set_method(&self, method: &str) -> Edit {
        ensure(http::Method::try_from(method).is_ok(), Kind::InvalidValue)?;
        let affects_framing = |method: &str| matches!(method, "HEAD" | "CONNECT");
        ensure(!affects_framing(method) && !affects_framing(&self.method()), Kind::Forbidden)?;
        self.0.borrow_mut().method = method.to_owned();
        Ok(())
    }

    pub fn set_path_with_query(&self, target: &str) -> Edit {
        ensure(target.len() <= self.path_with_query().len().max(8 << 10), Kind::TooLarge)?;
        ensure(
            target.starts_with('/') && target.parse::<http::uri::PathAndQuery>().is_ok(),
            Kind::InvalidValue,
        )?;
        self.0.borrow_mut().path_with_query = target.to_owned();
        Ok(())
    }

    pub fn set_endpoint(&self, id: &str) -> Edit {
        check_endpoint(id)?;
        let mut request = self.0.borrow_mut();
        if request.endpoint.as_deref() != Some(id) {
            request.upstream = None;
        }
        request.endpoint = Some(id.to_owned());
        Ok(())
    }

    pub fn set_upstream(&self, id: &str, strict: bool) -> Edit {
        ensure((1..=32).contains(&id.len()), Kind::InvalidValue)?;
        ensure(id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'), Kind::InvalidValue)?;
        self.0.borrow_mut().upstream = Some((id.to_owned(), strict));
        Ok(())
    }

    pub fn set_fallbacks(&self, ids: &[String], _any_method: bool) -> Edit {
        ensure(ids.len() <= 4, Kind::TooLarge)?;
        for id in ids {
            check_endpoint(id)?;
        }
        self.0.borrow_mut().fallbacks = ids.to_vec();
        Ok(())
    }

    pub fn retry(&self, with_body: bool) -> Edit {
        let mut request = self.0.borrow_mut();
        ensure(!request.is_tcp && request.retries.len() < 4, Kind::Forbidden)?;
        ensure(!(with_body && request.is_body_partial), Kind::TooLarge)?;
        request.retries.push(with_body);
        Ok(())
    }

    pub fn set_response_header(&self, name: &str, value: &[u8]) -> Edit {
        set(&mut self.0.borrow_mut().response_headers, name, value)
    }

    pub fn append_response_header(&self, name: &str, value: &[u8]) -> Edit {
        append(&mut self.0.borrow_mut().response_headers, name, value)
    }

    pub fn state(&self, key: &str) -> Option<Vec<u8>> {
        self.0.borrow().state.get(key).cloned()
    }

    pub fn set_state(&self, key: &str, value: &[u8]) -> Edit {
        ensure(value.len() <= 256 << 10, Kind::TooLarge)?;
        self.0.borrow_mut().state.insert(key.to_owned(), value.to_vec());
        Ok(())
    }

    pub fn set_log_field(&self, key: &str, value: &str) -> Edit {
        let is_name = !key.is_empty() && key.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
        ensure(is_name, Kind::InvalidName)?;
        ensure(value.len() <= 256, Kind::TooLarge)?;
        self.0.borrow_mut().log_fields.insert(key.to_owned(), value.to_owned());
        Ok(())
    }
}

#[derive(Default)]
pub struct ResponseHead(pub(super) RefCell<ResponseData>);

#[derive(Default)]
pub(super) struct ResponseData {
    pub status: u16,
    pub endpoint: String,
    pub upstream: Option<String>,
    pub headers: Headers,
    pub body: Option<Vec<u8>>,
    pub is_body_partial: bool,
    pub error_code: Option<String>,
}

impl ResponseHead {
    getters!(status: u16, endpoint: String, upstream: Option<String>, error_code: Option<String>);
    message_methods!();

    pub fn set_status(&self, status: u16) -> Edit {
        ensure((200..600).contains(&status), Kind::InvalidValue)?;
        let affects_framing = |status| matches!(status, 204 | 205 | 304);
        ensure(!affects_framing(status) && !affects_framing(self.status()), Kind::Forbidden)?;
        self.0.borrow_mut().status = status;
        Ok(())
    }
}
