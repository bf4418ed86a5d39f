//! The messages of forward authentication, following the conventions of Traefik and Caddy.

use bytes::Bytes;
use http::header::{AUTHORIZATION, COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use piko_wire::header_alias::{has_prefix, is_same_header};
use piko_wire::header_log::Edit;
use piko_wire::headers::{self, remove_if};

use crate::auth::request::{AuthRequest, Identity};
use crate::config::ForwardAuthSettings;

/// The response headers in which oauth2-proxy, Authelia and authentik report an identity.
const USER: [&str; 4] = ["x-auth-request-user", "remote-user", "x-authentik-username", "x-forwarded-user"];
const EMAIL: [&str; 4] = ["x-auth-request-email", "remote-email", "x-authentik-email", "x-forwarded-email"];
const GROUPS: [&str; 3] = ["x-auth-request-groups", "remote-groups", "x-forwarded-groups"];

/// The prefixes of the client's headers that are withheld. Auth services trust the first four to come from the proxy.
/// The others describe a body, an upgrade or a resource that the auth request does not have.
const WITHHELD_PREFIXES: [&str; 7] =
    ["x-forwarded-", "x-original-", "x-auth-request-", "x-piko-", "content-", "sec-websocket-", "if-"];
const WITHHELD: [&str; 6] = ["host", "forwarded", "x-real-ip", "proxy-authorization", "range", "te"];

/// Builds the `GET` request that describes the client's request. Returns `None` if it cannot be described.
/// `stripped` is the prefix that routes have removed from the path.
pub(super) fn request(
    original: &AuthRequest<'_>,
    stripped: &str,
    settings: &ForwardAuthSettings,
) -> Option<Request<Bytes>> {
    let mut fields = original.headers.clone();
    headers::strip(&mut fields);
    piko_login::strip_cookies(&mut fields);
    headers::join_cookies(&mut fields);
    remove_if(&mut fields, |name| is_withheld(name, &settings.copy_headers));

    let target = original.uri.path_and_query().map_or("/", |target| target.as_str());
    // The path must belong to the host: the client's own, or the endpoint's if its host is fixed.
    let target = [if settings.host.is_some() { "" } else { stripped }, target].concat();
    for (name, value) in [
        ("x-forwarded-method", original.method.as_str()),
        ("x-forwarded-proto", if original.is_secure { "https" } else { "http" }),
        ("x-forwarded-host", settings.host.as_deref().unwrap_or(original.host)),
        ("x-forwarded-uri", &target),
    ] {
        fields.insert(name, HeaderValue::from_bytes(value.as_bytes()).ok()?);
    }
    if let Some(destination) = original.headers.get(headers::DESTINATION) {
        fields.insert("x-forwarded-destination", destination.clone());
    }
    if let Some(client) = original.client {
        let client = HeaderValue::try_from(client.to_string()).ok()?;
        fields.insert("x-forwarded-for", client.clone());
        fields.insert(headers::REAL_IP, client);
    }

    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = settings.uri.clone();
    *request.headers_mut() = fields;
    Some(request)
}

fn is_withheld(name: &HeaderName, copied: &[HeaderName]) -> bool {
    // The auth service needs the credentials, even if it replaces them.
    if *name == AUTHORIZATION || *name == COOKIE {
        return false;
    }
    copied.iter().any(|copied| is_same_header(name, copied))
        || WITHHELD.iter().any(|withheld| is_same_header(name, withheld))
        || WITHHELD_PREFIXES.iter().any(|prefix| has_prefix(name, prefix))
}

/// Reads the identity from a 2xx response. `copied` lists the headers to copy to the request.
pub(super) fn identity(response: &HeaderMap, copied: &[HeaderName]) -> Identity {
    let text = |names: &[&str]| {
        let value = names.iter().find_map(|name| response.get(*name).filter(|value| !value.is_empty()))?;
        str::from_utf8(value.as_bytes()).ok().map(str::to_owned)
    };
    let groups = text(&GROUPS).unwrap_or_default();
    Identity {
        user: text(&USER),
        email: text(&EMAIL),
        groups: groups
            .split(',')
            .map(str::trim)
            .filter(|group| !group.is_empty())
            .map(str::to_owned)
            .collect(),
        plugin: None,
        edits: copies(response, copied),
        response_headers: response
            .get_all(SET_COOKIE)
            .iter()
            .map(|cookie| (SET_COOKIE, cookie.clone()))
            .collect(),
    }
}

/// Returns the edits that replace the request's values of the `copied` headers with those of the response. None of them
/// is known to be a credential.
fn copies(response: &HeaderMap, copied: &[HeaderName]) -> Vec<(Edit, bool)> {
    let is_credential = false;
    let mut edits = Vec::new();
    for name in response.keys().filter(|name| copied.contains(name)) {
        for (at, value) in response.get_all(name).iter().enumerate() {
            let edit = if at == 0 { Edit::Set } else { Edit::Append };
            edits.push((edit(name.clone(), value.clone()), is_credential));
        }
    }
    edits
}

/// Prepares a 3xx or 4xx response for the client.
pub(super) fn denial(response: Response<Bytes>) -> Response<Bytes> {
    let (mut head, body) = response.into_parts();
    headers::strip(&mut head.headers);
    remove_if(&mut head.headers, |name| name.as_str().starts_with("x-piko-"));
    let mut denial = Response::new(body);
    *denial.status_mut() = head.status;
    *denial.headers_mut() = head.headers;
    denial
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_headers_are_withheld_in_either_spelling() {
        let name = HeaderName::from_static;
        for copied in ["app-user-id", "app_user_id"] {
            for sent in ["app-user-id", "app_user_id", "app_user-id"] {
                assert!(is_withheld(&name(sent), &[name(copied)]), "{sent} with {copied} in copy_headers");
            }
            assert!(!is_withheld(&name("app-user"), &[name(copied)]));
        }
    }
}
