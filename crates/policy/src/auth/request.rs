//! The input and result of an authentication method.

use std::net::IpAddr;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, Uri};
use piko_wire::header_alias::has_prefix;
use piko_wire::header_log::{Author, Edit, HeaderLog};
use piko_wire::headers::{FORWARDED_PREFIX, remove_if};
use serde_json::Value;
use smol_str::SmolStr;

use crate::failure::Failure;
use crate::matcher::claims::{Claims, as_list, claim};
use crate::request::PolicyRequest;
use crate::request::client_address::Distrust;

/// The prefix of the headers that carry a verified identity to the service. Clients and plugins cannot set them.
const PREFIX: &str = "x-piko-auth-";
const METHOD: HeaderName = HeaderName::from_static("x-piko-auth-method");
const USER: HeaderName = HeaderName::from_static("x-piko-auth-user");
const EMAIL: HeaderName = HeaderName::from_static("x-piko-auth-email");
const GROUPS: HeaderName = HeaderName::from_static("x-piko-auth-groups");
/// Maximum length of `x-piko-auth-groups`. NGINX, Apache and Tomcat reject a header line, or all of them, above 8 KiB.
pub(super) const MAX_GROUPS_LEN: usize = 4 << 10;
/// Maximum length of the user and the email address. A longer one is left out, since a part would name someone else.
const MAX_NAME_LEN: usize = 1 << 10;
/// The header that is present if some groups were left out.
const GROUPS_TRUNCATED: HeaderName = HeaderName::from_static("x-piko-auth-groups-truncated");

/// The request that a method checks.
#[derive(Clone, Copy)]
pub(crate) struct AuthRequest<'a> {
    pub(crate) method: &'a Method,
    pub(crate) uri: &'a Uri,
    pub(crate) headers: &'a HeaderMap,
    /// The host as the client sent it, with its port.
    pub(crate) host: &'a str,
    pub(crate) is_secure: bool,
    pub(crate) client: Option<IpAddr>,
    pub(crate) certificates: &'a [Vec<u8>],
}

/// A verified client.
#[derive(Debug, Clone, Default)]
pub(crate) struct Identity {
    pub(crate) user: Option<String>,
    pub(crate) email: Option<String>,
    pub(crate) groups: Vec<String>,
    /// The plugin that has named the user.
    pub(crate) plugin: Option<SmolStr>,
    /// The edits of an auth service or a plugin, each with whether its value is known to be a credential.
    pub(crate) edits: Vec<(Edit, bool)>,
    /// The headers to append to the response, such as a renewed cookie.
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
}

/// The verdict of one method on one request.
pub(crate) enum AuthResult {
    Allowed(Identity),
    /// The request has no valid credential for this method. The value is a `WWW-Authenticate` challenge.
    Unauthenticated(Option<HeaderValue>),
    /// A response for the client, such as a redirect, unless another method allows the request.
    Respond(Box<Response<Bytes>>),
    /// A plugin's response to a credential that was meant for it. Unlike `Respond`, it takes precedence over a login.
    Rejected(Box<Response<Bytes>>),
    /// The credential is valid, but not sufficient.
    Forbidden,
    /// The request has an address or a credential for the method, but the node does not accept it.
    Distrusted(Distrust),
    /// The method could not decide, because something that it depends on has failed.
    Unavailable(Failure),
    /// The redirect that starts the login of this name.
    Login(String, Box<Response<Bytes>>),
    /// A login cannot start for this request.
    LoginFailed,
    /// A result for a login session and its renewed cookies, without which a rotated refresh token is lost.
    Renewed(Box<AuthResult>, Vec<(HeaderName, HeaderValue)>),
}

impl<'a> AuthRequest<'a> {
    /// Describes `request` to a method that gets these headers.
    pub(crate) fn new(request: &'a PolicyRequest<'_>, headers: &'a HeaderMap) -> AuthRequest<'a> {
        AuthRequest {
            method: &request.head.method,
            uri: &request.head.uri,
            headers,
            host: request.host,
            is_secure: request.is_secure,
            client: request.client.ip(),
            certificates: request.certificates,
        }
    }
}

impl Identity {
    /// Reads the identity from the standard claims.
    pub(crate) fn of_claims(claims: &Claims) -> Identity {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        Identity {
            user: claims.get("sub").and_then(text),
            email: claim(claims, "email").and_then(text),
            groups: claims.get("groups").map_or(&[][..], as_list).iter().filter_map(text).collect(),
            ..Identity::default()
        }
    }

    /// Sets the identity headers, replacing those of an earlier method.
    pub(crate) fn write(&self, method: &'static str, headers: &mut HeaderMap) {
        for edit in self.edits(method) {
            edit.apply(headers);
        }
    }

    /// Records the edits of [`Identity::write`] in the log, since admission leaves the headers themselves unchanged.
    pub(crate) fn record(&self, method: &'static str, log: &mut HeaderLog) {
        for edit in self.edits(method) {
            // The client's own values are gone already, so only those of an earlier identity need a removal.
            if edit.added().is_some() || log.has_edit_of(edit.name()) {
                log.record(Author::Node, edit);
            }
        }
    }

    /// Records the subject of a token, for a request that has no other identity.
    pub(crate) fn record_subject(subject: &str, log: &mut HeaderLog) {
        log.record(Author::Node, Edit::Set(METHOD, HeaderValue::from_static("token")));
        log.record(Author::Node, set_name(USER, Some(subject)));
    }

    fn edits(&self, method: &'static str) -> [Edit; 5] {
        let (groups, is_truncated) = self.joined_groups();
        let groups = if groups.is_empty() { None } else { Some(groups.as_str()) };
        [
            Edit::Set(METHOD, HeaderValue::from_static(method)),
            set_name(USER, self.user.as_deref()),
            set_name(EMAIL, self.email.as_deref()),
            set_text(GROUPS, groups),
            set_text(GROUPS_TRUNCATED, is_truncated.then_some("true")),
        ]
    }

    /// Joins the groups that fit in the header, and returns whether any was left out.
    fn joined_groups(&self) -> (String, bool) {
        let mut joined = String::new();
        let mut is_truncated = false;
        for group in &self.groups {
            // A comma in a group's name would let it pose as two groups.
            let group = group.replace('%', "%25").replace(',', "%2C");
            let separator = if joined.is_empty() { "" } else { "," };
            if joined.len() + separator.len() + group.len() > MAX_GROUPS_LEN
                || group.contains(char::is_control)
                || is_padded(&group)
            {
                is_truncated = true;
            } else {
                joined.extend([separator, &group]);
            }
        }
        (joined, is_truncated)
    }
}

fn set_name(header: HeaderName, name: Option<&str>) -> Edit {
    set_text(header, name.filter(|name| name.len() <= MAX_NAME_LEN))
}

/// Sets the header, or removes it if there is no text that a header can hold.
fn set_text(header: HeaderName, text: Option<&str>) -> Edit {
    if let Some(text) = text
        && !is_padded(text)
        && let Ok(value) = HeaderValue::from_bytes(text.as_bytes())
    {
        return Edit::Set(header, value);
    }
    Edit::Remove(header)
}

/// Whether the text starts or ends with a blank. An HTTP/1 service would read " admin" as "admin", and an HTTP/2
/// service may reject it (RFC 9113, section 8.2.1).
fn is_padded(text: &str) -> bool {
    text.trim_matches([' ', '\t']).len() != text.len()
}

/// Whether a service could take this header for an identity header.
pub fn is_identity_header(name: &HeaderName) -> bool {
    has_prefix(name, PREFIX)
}

/// Removes identity headers from a client's trailers, which some servers merge into the headers.
pub fn remove_identity(trailers: &mut HeaderMap) {
    remove_if(trailers, is_identity_header);
}

/// The prefix that routes or a plugin have removed from the path.
pub(crate) fn stripped_prefix(headers: &HeaderMap) -> &str {
    let prefix = headers.get(FORWARDED_PREFIX).and_then(|prefix| prefix.to_str().ok());
    // A trusted proxy may have passed on a client's value, which must not name another host.
    let is_path =
        |prefix: &&str| prefix.starts_with('/') && !prefix.contains("//") && !prefix.contains(['\\', '\t']);
    prefix.filter(is_path).map_or("", |prefix| prefix.trim_end_matches('/'))
}
