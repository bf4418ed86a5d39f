//! HTTP/2 variant of the recording service.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{Request, Response, header};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::case::{Framing, HttpResponse, nominated};
use super::client::{WINDOW, list, map};
use super::recorder::Shared;
use super::wire::{self, Error, ReadMessage};

pub(super) async fn start(shared: Arc<Shared>) -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let shared = shared.clone();
            // Ignore connection errors: the client side reports any that matter.
            connections.spawn(async move {
                let _ = serve(stream, shared).await;
            });
            while connections.try_join_next().is_some() {}
        }
    });
    (addr, AbortOnDropHandle::new(task))
}

async fn serve(stream: TcpStream, shared: Arc<Shared>) -> Result<(), Error> {
    stream.set_nodelay(true)?;
    let mut builder = h2::server::Builder::new();
    let mut connection = builder.initial_connection_window_size(WINDOW).handshake(stream).await?;
    let mut streams = JoinSet::new();
    while let Some(next) = connection.accept().await {
        let (request, respond) = next?;
        let shared = shared.clone();
        streams.spawn(async move {
            let _ = handle(request, respond, &shared).await;
        });
    }
    Ok(())
}

async fn handle(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    shared: &Shared,
) -> Result<(), Error> {
    let head = request.method() == "HEAD";
    let seen = read(request).await?;
    let Some(scripted) = shared.scripted_response(&seen) else {
        respond.send_response(Response::new(()), true)?;
        return Ok(());
    };
    shared.record(seen);
    send(&scripted, &mut respond, head)
}

/// Reads a request into its HTTP/1 representation.
async fn read(request: Request<RecvStream>) -> Result<ReadMessage, Error> {
    let (parts, mut body) = request.into_parts();
    let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
    let target = wire::text(target.as_bytes());
    let mut seen = ReadMessage { line: format!("{} {target}", parts.method), ..ReadMessage::default() };
    if let Some(authority) = parts.uri.authority() {
        seen.headers.push(("host".into(), authority.to_string()));
    }
    seen.headers.extend(list(&parts.headers));
    while let Some(data) = body.data().await {
        let data = data?;
        body.flow_control().release_capacity(data.len())?;
        seen.body.0.extend_from_slice(&data);
    }
    seen.trailers = body.trailers().await?.as_ref().map(list).unwrap_or_default();
    Ok(seen)
}

/// Sends the scripted response with one DATA frame per chunk, then any trailers.
fn send(scripted: &HttpResponse, respond: &mut SendResponse<Bytes>, head: bool) -> Result<(), Error> {
    for hint in &scripted.hints {
        let mut response = Response::builder().status(103).body(())?;
        *response.headers_mut() = map(hint)?;
        respond.send_informational(response)?;
    }
    assert!(nominated(&scripted.headers, scripted.nominated).is_none(), "HTTP/2 has no `Connection`");
    let mut response = Response::builder().status(scripted.status).body(())?;
    *response.headers_mut() = map(&scripted.headers)?;
    let (size, announced, trailers) = match &scripted.framing {
        Framing::Chunked(chunks) => {
            (chunks.size, chunks.announced, Some(&chunks.trailers).filter(|all| !all.is_empty()))
        }
        _ => (10_000, false, None),
    };
    if scripted.framing == Framing::Length {
        response.headers_mut().insert(header::CONTENT_LENGTH, scripted.body.0.len().into());
    }
    if let Some(trailers) = trailers
        && announced
    {
        response.headers_mut().insert(header::TRAILER, wire::names(trailers).parse()?);
    }
    let bodiless = head || matches!(scripted.status, 204 | 304);
    let mut stream = respond.send_response(response, bodiless)?;
    if bodiless {
        return Ok(());
    }
    for chunk in scripted.body.0.chunks(size) {
        stream.send_data(Bytes::copy_from_slice(chunk), false)?;
    }
    match trailers {
        Some(trailers) => stream.send_trailers(map(trailers)?)?,
        None => stream.send_data(Bytes::new(), true)?,
    }
    Ok(())
}
