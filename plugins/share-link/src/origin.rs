//! The request's own origin, and what the pages of other origins may do with the cookie.
//!
//! The cookie is `SameSite=None` so that it works in an iframe. A stricter value would not help, because hosts under
//! one domain are the same site.

use piko_plugin_sdk::Request;

/// Returns whether `authority` has the request's host and port. Case does not matter, nor does the scheme's default
/// port (RFC 9110, section 4.2.3).
pub(crate) fn is_own_authority(authority: &str, request: &Request) -> bool {
    let default_port = if request.scheme() == "https" { ":443" } else { ":80" };
    let own = request.authority();
    let own = own.strip_suffix(default_port).unwrap_or(&own);
    let other = authority.strip_suffix(default_port).unwrap_or(authority);
    !own.is_empty() && own.eq_ignore_ascii_case(other)
}

/// Returns whether the host's own page has caused the request, or another page is only navigating to it.
pub(crate) fn may_use_cookie(request: &Request) -> bool {
    // A link or an iframe shows the page to the visitor, but not to the page that contains the link or iframe.
    let is_navigation = request.header("sec-fetch-mode").as_deref() == Some("navigate");
    if is_navigation && matches!(request.method().as_str(), "GET" | "HEAD") {
        return true;
    }
    let site = request.header("sec-fetch-site");
    if !matches!(site.as_deref(), None | Some("same-origin" | "none")) {
        return false;
    }
    // Not every browser sends `Sec-Fetch-Site` with a WebSocket, but all send `Origin`.
    match request.header("origin").as_deref() {
        None => true,
        // The form of a page with `Referrer-Policy: no-referrer` has the origin `null`, but so does a sandboxed frame.
        Some("null") => site.as_deref() == Some("same-origin"),
        Some(origin) => is_own_origin(origin, request),
    }
}

fn is_own_origin(origin: &str, request: &Request) -> bool {
    match origin.split_once("://") {
        // The node sees plain HTTP behind a load balancer that does not report the scheme.
        Some(("https", authority)) => is_own_authority(authority, request),
        Some(("http", authority)) => request.scheme() == "http" && is_own_authority(authority, request),
        _ => false,
    }
}
