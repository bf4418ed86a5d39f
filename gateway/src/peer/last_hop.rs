//! The checks before a relayed request goes to one of this node's agents. See [`crate::policy::last_hop`].

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderName, HeaderValue, Response, header, request};
use piko_wire::{Protocol, headers};
use pingora_http::RequestHeader;

use crate::downstream::head::forwarded;
use crate::policy::auth::request::AuthRequest;
use crate::policy::last_hop;
use crate::policy::request::Stop;
use crate::policy::set::PolicySet;
use crate::route::listener_guard::ListenerGuard;

/// Applies the listener's policy, and adds the user to `head`. Returns the headers to add to the response, or `None` if
/// the request was denied and has had its response.
pub(super) async fn admit(
    guard: &ListenerGuard,
    set: &PolicySet,
    (head, protocol): (&mut request::Parts, Protocol),
    respond: &mut SendResponse<Bytes>,
) -> Option<Vec<(HeaderName, HeaderValue)>> {
    let copy = RequestHeader::from(head.clone());
    let request = AuthRequest {
        head: &copy,
        host: copy.uri.authority().map_or("", |authority| authority.as_str()),
        is_secure: copy
            .headers
            .get(forwarded::PROTO)
            .is_some_and(|proto| proto.as_bytes().eq_ignore_ascii_case(b"https")),
        client: forwarded::relayed_client(&copy.headers, &set.trusted_proxies),
        tls: None,
    };
    let mut denial = match last_hop::check(guard, set, &request, protocol).await {
        Ok(None) => return Some(Vec::new()),
        Ok(Some(identity)) => {
            identity.write("login", &mut head.headers);
            return Some(identity.response_headers);
        }
        Err(denial) => denial,
    };
    let cookies = std::mem::take(&mut denial.response_headers);
    let mut response = match denial.into_stop() {
        Stop::Respond(response) => *response,
        Stop::Fail(failure) => {
            let reply = failure.reply();
            let mut response =
                Response::new(Bytes::from(reply.body(None, head.headers.get(headers::REQUEST_ID))));
            *response.status_mut() = reply.status;
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            response.headers_mut().insert(headers::ERROR, HeaderValue::from_static(reply.code));
            response
        }
    };
    for (name, value) in cookies {
        response.headers_mut().append(name, value);
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    let body = std::mem::take(response.body_mut());
    response.headers_mut().insert(header::CONTENT_LENGTH, body.len().into());
    let is_bodiless = body.is_empty() || head.method == http::Method::HEAD;
    // Sending fails only if the other node has given up on the request.
    if let Ok(mut stream) = respond.send_response(response.map(drop), is_bodiless)
        && !is_bodiless
    {
        let _ = stream.send_data(body, true);
    }
    None
}
