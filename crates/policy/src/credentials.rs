//! The client's own credentials. Guards verify these, whatever plugins and auth services have put in their place.

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};
use piko_wire::headers::remove_values;
use pingora_http::RequestHeader;

use crate::head::edit_headers;

const NAMES: [HeaderName; 2] = [AUTHORIZATION, COOKIE];

#[derive(Clone, Default)]
pub(crate) struct Credentials {
    sent: Vec<(HeaderName, HeaderValue)>,
    /// `Authorization` has a password for `basic_auth`, and so for nobody else.
    pub(crate) has_password: bool,
}

impl Credentials {
    pub(crate) fn of(headers: &HeaderMap) -> Credentials {
        let all = |name: HeaderName| {
            headers.get_all(&name).into_iter().map(move |value| (name.clone(), value.clone()))
        };
        Credentials { sent: NAMES.into_iter().flat_map(all).collect(), has_password: false }
    }

    pub(crate) fn get(&self, name: HeaderName) -> impl Iterator<Item = &HeaderValue> {
        self.sent.iter().filter(move |(sent, _)| *sent == name).map(|(_, value)| value)
    }

    pub(crate) fn has_authorization(&self, value: &HeaderValue) -> bool {
        self.get(AUTHORIZATION).any(|sent| sent == value)
    }

    /// Leaves a value that a plugin or an auth service has set.
    pub(crate) fn remove_password(&self, headers: &mut HeaderMap) {
        if self.has_password {
            remove_values(headers, &AUTHORIZATION, |value| self.has_authorization(value));
        }
    }

    /// A copy of `head` with these `headers` and the client's credentials. `None` if that is `head` itself.
    pub(crate) fn restore(
        &self,
        head: &RequestHeader,
        headers: Option<&HeaderMap>,
    ) -> Option<Box<RequestHeader>> {
        if headers.is_none()
            && NAMES.into_iter().all(|name| head.headers.get_all(&name).iter().eq(self.get(name)))
        {
            return None;
        }
        let mut head = Box::new(head.clone());
        edit_headers(&mut head, |current| {
            headers.inspect(|headers| current.clone_from(headers));
            NAMES.iter().for_each(|name| drop(current.remove(name)));
            current.extend(self.sent.iter().cloned());
        });
        Some(head)
    }
}
