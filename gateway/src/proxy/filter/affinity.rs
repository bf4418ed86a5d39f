//! Session affinity: `proxy.endpoints.NAME.affinity`. It derives the key that [`crate::route::affinity`] hashes.

use http::{HeaderMap, HeaderValue, header};
use piko_wire::header_log::Recipient;

use crate::config::Affinity;
use crate::proxy::context::RequestContext;
use crate::route::affinity::Key;

/// Keys a request by a header, a cookie or the client address. A client without the cookie gets one. `client` has the
/// client's own headers.
pub(crate) fn assign(by: &Affinity, client: &HeaderMap, ctx: &mut RequestContext) {
    let headers = &*ctx.current.edits.borrowed_view(client, Recipient::RequestHook);
    ctx.current.affinity_key = match by {
        Affinity::Header(name) => {
            // A credential that a guard has taken away still tells its clients apart.
            let is_credential = name == header::AUTHORIZATION || name == header::COOKIE;
            let credential = if is_credential { client.get(name) } else { None };
            headers.get(name).or(credential).map(|value| Key::of(value.as_bytes()))
        }
        Affinity::ClientIp => {
            ctx.client_info.address.ip().map(|address| Key::of(address.to_string().as_bytes()))
        }
        Affinity::Cookie(name) => match cookie(headers, name) {
            Some(value) => Some(Key::of(value)),
            None => {
                // The value is random, so it reveals nothing about the agents.
                let value = format!("{:032x}", rand::random::<u128>());
                ctx.current.affinity_cookie = set_cookie(name, &value, ctx.client_info.is_secure(headers));
                Some(Key::of(value.as_bytes()))
            }
        },
    };
}

/// The first non-empty value of a cookie (RFC 6265, section 4.2.1), as most servers read it.
fn cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h [u8]> {
    let lines = headers.get_all(header::COOKIE).into_iter().map(HeaderValue::as_bytes);
    let pairs = lines.flat_map(|line| line.split(|byte| *byte == b';')).map(<[u8]>::trim_ascii);
    let mut values = pairs.filter_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    values.find(|value| !value.is_empty())
}

/// A site-wide session cookie, hidden from scripts and from cross-site subrequests.
fn set_cookie(name: &str, value: &str, secure: bool) -> Option<HeaderValue> {
    let secure = if secure { "; Secure" } else { "" };
    HeaderValue::try_from(format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax{secure}")).ok()
}
