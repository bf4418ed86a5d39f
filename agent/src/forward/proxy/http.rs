//! The HTTP side of the proxy: CONNECT (RFC 9110, section 9.3.6), and the absolute-form requests (RFC 9112, section
//! 3.2.2) that clients send for `http://` URLs.

use std::io;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self as client, SendRequest};
use hyper::server::conn::http1 as server;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use piko_service::io::copy::{HalfClose, copy_bidirectional};
use piko_service::limits::MAX_HEADERS;
use piko_tunnel::io::BoxIo;
use piko_wire::failure::AgentFailure;
use piko_wire::{DestinationAddr, headers};
use tokio::io::{AsyncWriteExt as _, BufReader, join, split};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::message;
use super::session::{Access, HANDSHAKE_TIMEOUT, Session};
use super::target::{Position, TargetEncoder};
use crate::error::{AgentError, DialError};

type Body = Either<Incoming, String>;

/// One client connection. Its requests are sequential.
struct Connection<'a> {
    access: &'a Access,
    /// Both ends of an accepted CONNECT or upgrade.
    tunnel: Mutex<Option<(OnUpgrade, BoxIo)>>,
    origin: Mutex<Option<Origin>>,
}

/// The connection of the last absolute-form request, which the next one may reuse.
struct Origin {
    key: (Session, DestinationAddr),
    sender: SendRequest<Incoming>,
    _driver: AbortOnDropHandle<hyper::Result<()>>,
}

/// An error response.
struct Refusal {
    status: StatusCode,
    code: String,
    message: String,
}

pub(super) async fn serve(client: BoxIo, access: &Access) -> io::Result<()> {
    let connection = Connection { access, tunnel: Mutex::default(), origin: Mutex::default() };
    let (reader, writer) = split(client);
    let position = Arc::new(Mutex::new(Position::Path));
    let reader = TargetEncoder { reader: BufReader::new(reader), position: position.clone() };
    let client: BoxIo = Box::new(join(reader, writer));
    let service = service_fn(|request: Request<Incoming>| {
        *position.lock() = Position::after(&request);
        connection.respond(request)
    });
    let mut serving = server::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HANDSHAKE_TIMEOUT)
        .max_headers(MAX_HEADERS)
        .half_close(true)
        .preserve_header_case(true)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(client), service)
        .with_upgrades();
    let ended = (&mut serving).await;
    let client = serving.into_parts().map(|parts| parts.io.into_inner());
    match (ended, client) {
        // Dropping an idle connection would reset it (RFC 9112, section 9.5).
        (Err(error), Some(mut client)) if error.is_timeout() => return client.shutdown().await,
        (Err(error), _) if error.is_parse() => warn!(%error, "invalid HTTP request"),
        (ended, _) => ended.map_err(io::Error::other)?,
    }
    let tunnel = connection.tunnel.lock().take();
    let Some((upgrade, far)) = tunnel else { return Ok(()) };
    let near = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
    copy_bidirectional(near, far, std::future::pending(), HalfClose::Unlimited).await
}

impl Connection<'_> {
    async fn respond(&self, request: Request<Incoming>) -> io::Result<Response<Body>> {
        let response = self.handle(request).await.unwrap_or_else(|refusal| Some(refusal.into_response()));
        response.ok_or_else(|| io::ErrorKind::ConnectionAborted.into())
    }

    /// Handles one request. Returning `None` closes the connection without a response.
    async fn handle(&self, mut request: Request<Incoming>) -> Result<Option<Response<Body>>, Refusal> {
        let destination = destination(&request).inspect_err(Refusal::log)?;
        let login = basic_login(request.headers());
        let session = self.access.session(login.as_ref().and_then(|login| login.split_once(':')));
        let session = session.ok_or_else(|| Refusal {
            status: StatusCode::PROXY_AUTHENTICATION_REQUIRED,
            code: "unauthenticated".into(),
            message: "send the endpoint as the proxy's user name, and a token as its password".into(),
        });
        let session = session.inspect_err(Refusal::log)?;
        if request.method() != Method::CONNECT {
            return self.forward(request, (session, destination)).await;
        }
        let far = self.dial(&session, &destination).await?;
        *self.tunnel.lock() = Some((hyper::upgrade::on(&mut request), far));
        Ok(Some(empty(StatusCode::OK)))
    }

    async fn forward(
        &self,
        mut request: Request<Incoming>,
        key: (Session, DestinationAddr),
    ) -> Result<Option<Response<Body>>, Refusal> {
        if message::max_forwards(&request) == Some(0) {
            // An echo of TRACE would show the client's credentials to a script.
            let is_trace = request.method() == Method::TRACE;
            return Ok(Some(empty(if is_trace { StatusCode::NOT_IMPLEMENTED } else { StatusCode::OK })));
        }
        message::edit_request(&mut request);
        let upgrade =
            request.headers().contains_key(header::UPGRADE).then(|| hyper::upgrade::on(&mut request));
        let last = self.origin.lock().take().filter(|origin| origin.key == key && origin.sender.is_ready());
        let is_reused = last.is_some();
        let mut origin = match last {
            Some(origin) => origin,
            None => self.open(key).await?,
        };
        let mut response = match origin.sender.send_request(request).await {
            Ok(response) => response,
            Err(error) if error.is_parse() => return Err(AgentFailure::BadResponse.into()),
            // The server may have closed the connection as idle. Clients retry after a close (RFC 9112, section 9.3.1),
            // not a 502.
            Err(_) if is_reused => return Ok(None),
            Err(_) => return Err(AgentFailure::Closed.into()),
        };
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let near = upgrade.ok_or(AgentFailure::UnexpectedUpgrade)?;
            let far = hyper::upgrade::on(&mut response).await.map_err(|_| AgentFailure::Closed)?;
            let far: BoxIo = Box::new(TokioIo::new(far));
            *self.tunnel.lock() = Some((near, far));
        }
        *self.origin.lock() = Some(origin);
        message::edit_response(&mut response);
        Ok(Some(response.map(Either::Left)))
    }

    async fn open(&self, key: (Session, DestinationAddr)) -> Result<Origin, Refusal> {
        let far = TokioIo::new(self.dial(&key.0, &key.1).await?);
        let (sender, driver) = client::Builder::new()
            .max_headers(MAX_HEADERS)
            .preserve_header_case(true)
            .title_case_headers(true)
            // A proxy must repair both of these faults (RFC 9112, sections 5.1 and 5.2).
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .handshake(far)
            .await
            .map_err(|_| AgentFailure::Closed)?;
        Ok(Origin { key, sender, _driver: AbortOnDropHandle::new(tokio::spawn(driver.with_upgrades())) })
    }

    async fn dial(&self, session: &Session, destination: &DestinationAddr) -> Result<BoxIo, Refusal> {
        self.access.dial(session, destination).await.map_err(|error| {
            let (status, message) = match &error {
                // A 401 would make the client ask its user for the destination's password.
                AgentError::Dial(DialError::Refused {
                    status: StatusCode::UNAUTHORIZED, message, ..
                }) => {
                    let is_own_token = self.access.endpoint.is_some();
                    let status = if is_own_token {
                        StatusCode::FORBIDDEN
                    } else {
                        StatusCode::PROXY_AUTHENTICATION_REQUIRED
                    };
                    (status, message.clone())
                }
                AgentError::Dial(DialError::Refused { status, message, .. }) if status.as_u16() >= 400 => {
                    (*status, message.clone())
                }
                AgentError::Dial(DialError::Late(..)) => (StatusCode::GATEWAY_TIMEOUT, "timed out".into()),
                _ => (StatusCode::BAD_GATEWAY, "the cluster is unreachable".into()),
            };
            Refusal { status, code: error.code().to_owned(), message }
        })
    }
}

/// Returns the address in the request's target. `Host` is ignored: kube-apiserver sends a constant one.
fn destination<B>(request: &Request<B>) -> Result<DestinationAddr, Refusal> {
    let uri = request.uri();
    let invalid = |message| Refusal { message, ..AgentFailure::InvalidDestination.into() };
    let port = match (request.method(), uri.scheme_str()) {
        (&Method::CONNECT, None) => uri.port_u16(),
        (_, Some("http" | "ws")) => uri.port_u16().or(uri
            .authority()
            .and_then(|authority| authority.as_str().ends_with(authority.host()).then_some(80))),
        _ => None,
    };
    let (host, port) = uri
        .host()
        .zip(port)
        .ok_or_else(|| invalid("this is a proxy; send CONNECT HOST:PORT, or an http:// URL".into()))?;
    format!("{host}:{port}").parse().map_err(|e| invalid(format!("the destination {e}")))
}

/// Returns `USER:PASSWORD` from `Proxy-Authorization` (RFC 7617).
fn basic_login(request: &HeaderMap) -> Option<String> {
    let (scheme, encoded) = request.get(header::PROXY_AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = STANDARD.decode(encoded.trim()).ok()?;
    String::from_utf8(decoded).ok()
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Either::Right(String::new()));
    *response.status_mut() = status;
    response
}

impl From<AgentFailure> for Refusal {
    fn from(failure: AgentFailure) -> Refusal {
        let row = failure.row();
        Refusal { status: row.status, code: row.code.into(), message: row.message.into() }
    }
}

impl Refusal {
    /// Logs the refusal. It is not a warning, because many clients log in only after a challenge.
    fn log(&self) {
        info!(code = %self.code, error = %self.message, "request refused");
    }

    fn into_response(self) -> Response<Body> {
        let Refusal { status, code, message } = self;
        let body = format!("{}\n", serde_json::json!({ "error": message, "code": code }));
        let mut response = Response::new(Either::Right(body));
        *response.status_mut() = status;
        let fields = response.headers_mut();
        fields.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        fields.extend(HeaderValue::try_from(code).map(|code| (headers::ERROR, code)));
        if status == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
            fields.insert(header::PROXY_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"piko\""));
        }
        response
    }
}
