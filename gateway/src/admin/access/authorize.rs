//! Authorization of admin requests. The node that the client reached decides, also for `?forward=`.

use http::{HeaderValue, Method, Request, StatusCode, header};
use piko_auth::{AdminScope, Denied};

use crate::admin::message::query::value;
use crate::admin::message::response::{AdminResponse, error};
use crate::admin::remote::requests;
use crate::admin::state::AdminAuth;

/// It returns secrets, so it needs a token that may write.
pub(crate) const EXPORT_PATH: &str = "/config/export";

/// Whether a method only reads.
pub(crate) fn is_query(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Captured requests hold the data of clients and an export holds keys, which a token for monitoring must not reveal.
fn needs_write<B>(request: &Request<B>) -> bool {
    let method = request.method();
    let path = request.uri().path();
    let query = request.uri().query();
    !is_query(method) || path == EXPORT_PATH || requests::parse(method, path, query).is_some()
}

/// Returns the response to a request that is not allowed.
pub(crate) async fn refusal<B>(request: &Request<B>, auth: &AdminAuth) -> Option<AdminResponse> {
    let method = request.method();
    let path = request.uri().path();
    let query = request.uri().query();
    let is_local_query = is_query(method) && value(query, "forward").is_none();
    if auth.open_probes && is_local_query && matches!(path, "/health" | "/ready") {
        return None;
    }
    let claims = match auth.guards.operators.admit(request.headers(), None).await {
        Ok(admitted) => admitted.claims?,
        // The token cannot be verified, but failing the liveness probe would restart the node and drop its clients.
        Err(Denied::KeysUnavailable) if is_local_query && path == "/health" => return None,
        Err(denied) => return Some(unauthenticated(denied)),
    };
    let needed = if needs_write(request) { AdminScope::Write } else { AdminScope::Read };
    let message = match auth.guards.admin_scope(&claims) {
        Ok(scope) if scope >= needed => return None,
        Ok(_) => "this token may only read; use one from `piko token new --admin write`".to_owned(),
        Err(reason) => format!("this token's {reason}"),
    };
    Some(error(StatusCode::FORBIDDEN, "insufficient_scope", &message))
}

fn unauthenticated(denied: Denied) -> AdminResponse {
    let mut response = error(denied.status(), denied.code(), denied.message());
    let (name, value) = match denied {
        Denied::KeysUnavailable => (header::RETRY_AFTER, "1"),
        _ => (header::WWW_AUTHENTICATE, "Bearer"),
    };
    response.headers_mut().insert(name, HeaderValue::from_static(value));
    response
}
