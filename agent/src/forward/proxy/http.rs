//! The HTTP side of the proxy: CONNECT (RFC 9110, section 9.3.6), and the absolute-form requests (RFC 9112, section
//! 3.2.2) that clients send for `http://` URLs.

use std::convert::Infallible;
use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self as client, SendRequest};
use hyper::server::conn::http1 as server;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use piko_service::io::copy::copy_bidirectional;
use piko_tunnel::io::BoxIo;
use piko_wire::failure::Failure;
use piko_wire::{DestinationAddr, headers};
use tokio_util::task::AbortOnDropHandle;

use super::session::{Access, HANDSHAKE_TIMEOUT, Session};
use crate::error::{AgentError, DialError};

type Body = Either<Incoming, String>;

/// One client connection. Its requests are sequential.
struct Connection<'a> {
    access: &'a Access,
    /// Both ends of an accepted CONNECT.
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
    let service = service_fn(|request| async {
        Ok::<_, Infallible>(connection.handle(request).await.unwrap_or_else(Refusal::into_response))
    });
    server::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HANDSHAKE_TIMEOUT)
        .half_close(true)
        .preserve_header_case(true)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(client), service)
        .with_upgrades()
        .await
        .map_err(io::Error::other)?;
    let Some((upgrade, far)) = connection.tunnel.into_inner() else { return Ok(()) };
    let near = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
    copy_bidirectional(near, far, std::future::pending(), false).await
}

impl Connection<'_> {
    async fn handle(&self, mut request: Request<Incoming>) -> Result<Response<Body>, Refusal> {
        let destination = destination(&request)?;
        let login = basic_login(request.headers());
        let session = self.access.session(login.as_ref().and_then(|login| login.split_once(':')));
        let session = session.ok_or_else(|| Refusal {
            status: StatusCode::PROXY_AUTHENTICATION_REQUIRED,
            code: "unauthenticated".into(),
            message: "send the endpoint as the proxy's user name, and a token as its password".into(),
        })?;
        if request.method() != Method::CONNECT {
            return self.forward(request, (session, destination)).await;
        }
        let far = self.dial(&session, &destination).await?;
        *self.tunnel.lock() = Some((hyper::upgrade::on(&mut request), far));
        Ok(Response::new(Either::Right(String::new())))
    }

    async fn forward(
        &self,
        mut request: Request<Incoming>,
        key: (Session, DestinationAddr),
    ) -> Result<Response<Body>, Refusal> {
        let uri = std::mem::take(request.uri_mut());
        *request.uri_mut() = uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
        *request.version_mut() = Version::HTTP_11;
        remove_hop_by_hop(request.headers_mut());
        // The target replaces `Host` (RFC 9112, section 3.2.2).
        let host = uri.authority().and_then(|authority| authority.as_str().rsplit('@').next()?.parse().ok());
        request.headers_mut().extend(host.map(|host: HeaderValue| (header::HOST, host)));
        let last = self.origin.lock().take();
        let mut origin = match last.filter(|origin| origin.key == key && origin.sender.is_ready()) {
            Some(origin) => origin,
            None => {
                let far = TokioIo::new(self.dial(&key.0, &key.1).await?);
                let handshake = client::Builder::new().preserve_header_case(true).handshake(far).await;
                let (sender, driver) = handshake.map_err(|_| Failure::Closed)?;
                Origin { key, sender, _driver: AbortOnDropHandle::new(tokio::spawn(driver)) }
            }
        };
        let mut response = origin.sender.send_request(request).await.map_err(|e| match e.is_parse() {
            true => Failure::BadResponse,
            false => Failure::Closed,
        })?;
        *self.origin.lock() = Some(origin);
        remove_hop_by_hop(response.headers_mut());
        *response.version_mut() = Version::HTTP_11;
        Ok(response.map(Either::Left))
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

/// The address in the request's target. `Host` is ignored: kube-apiserver sends a constant one.
fn destination<B>(request: &Request<B>) -> Result<DestinationAddr, Refusal> {
    let uri = request.uri();
    let invalid = |message| Refusal { message, ..Failure::InvalidDestination.into() };
    let port = match (request.method(), uri.scheme_str()) {
        (&Method::CONNECT, None) => uri.port_u16(),
        (_, Some("http")) => uri.port_u16().or(uri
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

/// `USER:PASSWORD` from `Proxy-Authorization` (RFC 7617).
fn basic_login(request: &HeaderMap) -> Option<String> {
    let (scheme, encoded) = request.get(header::PROXY_AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    String::from_utf8(decoded).ok()
}

/// RFC 9110, section 7.6.1. hyper rebuilds the framing from the headers that describe it.
fn remove_hop_by_hop(fields: &mut HeaderMap) {
    let (nominated, _) = headers::normalize_connection(fields).unwrap_or_default();
    for name in nominated.iter().chain(&[header::CONNECTION, header::UPGRADE, header::PROXY_AUTHORIZATION]) {
        fields.remove(name);
    }
    for name in headers::CONNECTION_ONLY {
        fields.remove(name);
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        let row = failure.row();
        Refusal { status: row.status, code: row.code.into(), message: row.message.into() }
    }
}

impl Refusal {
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
