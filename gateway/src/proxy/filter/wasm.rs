//! Plugins on the way of a request: heads handed over, edits applied, answers written.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, StatusCode, header, request};
use piko_auth::{AdmittedRequest, Claims};
use piko_plugin_host::{Answer, Chain, Edit, Outcome, RequestHead, ResponseChain, ResponseHead};
use piko_wire::EndpointKey;
use pingora_http::{RequestHeader, ResponseHeader};
use pingora_proxy::Session;
use smol_str::{SmolStr, ToSmolStr as _};

use crate::error::Failure;
use crate::proxy::head::forwarded;
use crate::route::Destination;

/// What is known about a request before the plugins are known.
pub(crate) struct RequestFacts<'a> {
    pub(crate) found: Result<Destination, Failure>,
    pub(crate) authority: SmolStr,
    /// The client's address, as the node's trusted proxies tell it.
    pub(crate) client: Option<IpAddr>,
    pub(crate) admitted: &'a AdmittedRequest,
}

/// What the plugins made of it.
pub(crate) enum Decision {
    /// It goes on, to where it was going.
    Go(Destination, ResponseChain),
    /// It goes on, to an endpoint that a plugin names.
    Elsewhere(EndpointKey, ResponseChain),
    /// The client, which had asked for this endpoint, gets this answer.
    Answer(Option<EndpointKey>, Box<ResponseHeader>, Bytes, ResponseChain),
    /// A plugin failed, and may not be left out.
    Failed(ResponseChain),
}

/// Asks the plugins, and does what they say. Without an endpoint they may still know one.
pub(crate) async fn on_request(
    chain: Arc<Chain>,
    session: &mut Session,
    known: RequestFacts<'_>,
) -> pingora_error::Result<Decision> {
    let RequestFacts { found, authority, client, admitted } = known;
    let found = match found {
        Err(Failure::MissingEndpoint) => None,
        found => Some(found.map_err(Failure::into_error)?),
    };
    let asked = found.as_ref().map(|found| found.endpoint.to_smolstr());
    let scheme = SmolStr::new_static(scheme(session));
    // The session has no fields while the plugins borrow them: do not return before they are put back below.
    let lent = Arc::new(replace_fields(session.req_header_mut(), HeaderMap::new()));
    let head = RequestHead {
        method: session.req_header().method.clone(),
        target: String::from_utf8_lossy(session.req_header().raw_path()).into(),
        authority,
        scheme,
        client,
        claims: admitted.claims.as_deref().map(json),
        tenant: admitted.tenant.as_ref().map(|tenant| tenant.as_str().into()),
        endpoint: asked.clone(),
        headers: lent.clone(),
    };
    let (mut outcome, taken) = chain.on_request(head).await;
    // They are copied only if a call that failed still holds them.
    let mut fields = Arc::unwrap_or_clone(lent);
    if let Outcome::Next { edits, .. } = &mut outcome {
        edits.drain(..).for_each(|edit| edit.apply(&mut fields));
    }
    replace_fields(session.req_header_mut(), fields);
    match outcome {
        Outcome::Next { endpoint, .. } => {
            // Where no plugin has named another, its name need not be read again.
            let found = found.filter(|found| endpoint == asked && !found.endpoint.endpoint.is_wildcard());
            if let Some(found) = found {
                return Ok(Decision::Go(found, taken));
            }
            let endpoint = endpoint.ok_or_else(|| Failure::MissingEndpoint.into_error())?;
            let endpoint: EndpointKey =
                endpoint.parse().map_err(|_| Failure::InvalidEndpoint.into_error())?;
            if endpoint.endpoint.is_wildcard() {
                return Err(Failure::InvalidEndpoint.into_error());
            }
            Ok(Decision::Elsewhere(endpoint, taken))
        }
        Outcome::Answer(answer) => {
            let (head, body) = own_answer(answer)?;
            Ok(Decision::Answer(found.map(|found| found.endpoint), Box::new(head), body, taken))
        }
        Outcome::Failed => Ok(Decision::Failed(taken)),
    }
}

/// Shows the response's head to the plugins that saw its request.
pub(crate) async fn on_response(
    taken: &ResponseChain,
    response: &mut ResponseHeader,
    endpoint: Option<&EndpointKey>,
) -> pingora_error::Result<()> {
    let head = ResponseHead {
        status: response.status,
        endpoint: endpoint.map(EndpointKey::to_smolstr).unwrap_or_default(),
        headers: Arc::new(response.headers.clone()),
    };
    let Some((status, edits)) = taken.on_response(head).await else {
        return Err(Failure::Plugin.into_error());
    };
    if status != response.status {
        response.set_status(status)?;
    }
    for edit in edits {
        match edit {
            Edit::Set(name, value) => response.insert_header(name, value)?,
            Edit::Append(name, value) => drop(response.append_header(name, value)?),
            Edit::Remove(name) => drop(response.remove_header(&name)),
        }
    }
    Ok(())
}

/// `http` or `https`, as the client sees it: by the word of a proxy that is trusted, where there is one.
fn scheme(session: &Session) -> &'static str {
    match session.req_header().headers.get(forwarded::PROTO).map(HeaderValue::as_bytes) {
        Some(b"https") => "https",
        Some(b"http") => "http",
        _ => forwarded::scheme(session),
    }
}

fn json(claims: &Claims) -> Bytes {
    serde_json::to_vec(claims.json()).unwrap_or_default().into()
}

/// Gives a head other fields, and returns those it had. Pingora gives no mutable access to the map, so the head is taken
/// apart. That loses nothing: our sessions build their heads from the same parts.
fn replace_fields(head: &mut RequestHeader, fields: HeaderMap) -> HeaderMap {
    let (empty, ()) = Request::new(()).into_parts();
    let mut parts = request::Parts::from(std::mem::replace(head, empty.into()));
    let old = std::mem::replace(&mut parts.headers, fields);
    *head = parts.into();
    old
}

/// A plugin's answer, with framing of our own.
fn own_answer(answer: Answer) -> pingora_error::Result<(ResponseHeader, Bytes)> {
    let bodiless = matches!(answer.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    let mut head = ResponseHeader::build(answer.status, Some(answer.headers.len() + 1))?;
    for (name, value) in &answer.headers {
        head.append_header(name, value)?;
    }
    if bodiless {
        return Ok((head, Bytes::new()));
    }
    // RFC 9110, section 15.3.6.
    let body = if answer.status == StatusCode::RESET_CONTENT { Bytes::new() } else { answer.body };
    head.insert_header(header::CONTENT_LENGTH, body.len())?;
    Ok((head, body))
}
