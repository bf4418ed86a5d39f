//! Session affinity: `proxy.endpoints.NAME.affinity`. It derives the key that [`crate::route::affinity`] hashes.

use http::{HeaderMap, HeaderValue, header};
use pingora_http::ResponseHeader;
use pingora_proxy::Session;

use super::{Filter, Flow, Step};
use crate::config::{Affinity, EndpointConfig, ProxyConfig};
use crate::proxy::context::RequestContext;
use crate::route::affinity::Key;

/// Keys a request by a header, a cookie or the client address.
pub(crate) struct AffinityFilter(Affinity);

/// The `Set-Cookie` value for a client that had no affinity cookie.
#[derive(Clone)]
struct NewCookie(HeaderValue);

impl AffinityFilter {
    pub(crate) fn new(config: &ProxyConfig, endpoint: &EndpointConfig) -> Option<AffinityFilter> {
        // The name is only for error messages, and the configuration has been validated.
        endpoint.affinity.as_ref()?.checked("", config.http.passes_underscores()).ok().map(AffinityFilter)
    }
}

impl Filter for AffinityFilter {
    fn proxy_upstream_filter<'a>(
        &'a self,
        session: &'a mut Session,
        ctx: &'a mut RequestContext,
    ) -> Step<'a, Flow> {
        let headers = &session.req_header().headers;
        ctx.affinity_key = match &self.0 {
            Affinity::Header(name) => headers.get(name).map(|value| Key::of(value.as_bytes())),
            Affinity::ClientIp => {
                ctx.client_info.address().map(|address| Key::of(address.to_string().as_bytes()))
            }
            Affinity::Cookie(name) => Some(cookie(headers, name).map(Key::of).unwrap_or_else(|| {
                // Random, so it reveals nothing about the agents.
                let value = format!("{:032x}", rand::random::<u128>());
                if let Some(cookie) = set_cookie(name, &value, ctx.client_info.is_secure(headers)) {
                    ctx.extensions.insert(NewCookie(cookie));
                }
                Key::of(value.as_bytes())
            })),
        };
        Step::Ready(Ok(Flow::Continue))
    }

    fn response_filter<'a>(
        &'a self,
        _: &'a Session,
        response: &'a mut ResponseHeader,
        ctx: &'a mut RequestContext,
    ) -> Step<'a, ()> {
        Step::Ready(match ctx.extensions.get() {
            Some(NewCookie(cookie)) => response.append_header(header::SET_COOKIE, cookie.clone()).map(drop),
            None => Ok(()),
        })
    }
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
