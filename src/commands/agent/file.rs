//! Static file responses for `--serve`.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http::{HeaderMap, Method, Response, StatusCode, header};
use http_body_util::Either;
use hyper::body::Frame;
use piko_net::fd_limit;
use tokio::io::{AsyncReadExt as _, Take};
use tokio_util::io::poll_read_buf;
use tracing::debug;

use super::lookup::{self, Entry};
use super::own_files::OwnFiles;
use super::validators::Validators;

/// Bytes per read, and how much of a text file is checked for UTF-8.
const CHUNK: usize = 64 << 10;

type Body = Either<FileBody, String>;

/// Responds to a request for something below `root`. Blocks on the file system.
pub(super) fn respond(root: &Path, own_files: &OwnFiles, request: &Parts) -> Response<Body> {
    let found = match lookup::find(root, request.uri.path()) {
        None => Err(io::ErrorKind::NotFound.into()),
        Some(_) if !matches!(request.method, Method::GET | Method::HEAD) => {
            Ok(empty(StatusCode::METHOD_NOT_ALLOWED, header::ALLOW, "GET,HEAD"))
        }
        Some(Entry::Directory) => {
            // One leading slash: `//folder/` and `/\folder/` would name another host.
            let path = request.uri.path().trim_start_matches('/').replace('\\', "%5C");
            let query = request.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
            Ok(empty(StatusCode::TEMPORARY_REDIRECT, header::LOCATION, &format!("/{path}/{query}")))
        }
        Some(Entry::File { path, name }) => {
            open(&path, own_files).and_then(|file| send(file, &name, &request.headers))
        }
    };
    found.unwrap_or_else(|error| {
        let (status, message) = match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
                (StatusCode::NOT_FOUND, "File not found.\n")
            }
            _ if fd_limit::is_exhausted(&error) => {
                (StatusCode::SERVICE_UNAVAILABLE, "Too many files are open.\n")
            }
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "The file cannot be read.\n"),
        };
        debug!(%error, %status, "cannot serve a file");
        empty(status, header::CONTENT_TYPE, "text/plain; charset=utf-8")
            .map(|_| Either::Right(message.into()))
    })
}

/// Opens a file, unless it is one of the agent's own.
fn open(path: &Path, own_files: &OwnFiles) -> io::Result<File> {
    let file = File::open(path)?;
    if own_files.contains(path, &file.metadata()?)? {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(file)
}

fn empty(status: StatusCode, name: header::HeaderName, value: &str) -> Response<Body> {
    let mut response = Response::new(Either::Right(String::new()));
    *response.status_mut() = status;
    response.headers_mut().extend(value.as_bytes().try_into().ok().map(|value| (name, value)));
    response
}

/// Validators, length and content all come from the open file, so they agree even if its path is replaced meanwhile.
fn send(mut file: File, name: &Path, request: &HeaderMap) -> io::Result<Response<Body>> {
    let metadata = file.metadata()?;
    let size = metadata.len();
    let validators = Validators::new(&metadata, SystemTime::now());
    // Without `no-cache`, browsers keep a file for a tenth of its age: years, where builds set the time to 1970.
    let mut response =
        Response::builder().header(header::ETAG, &validators.etag).header(header::CACHE_CONTROL, "no-cache");
    if let Some(status) = validators.failed_precondition(request) {
        return response.status(status).body(Either::Right(String::new())).map_err(io::Error::other);
    }
    if let Some(date) = validators.last_modified() {
        response = response.header(header::LAST_MODIFIED, date);
    }
    let range = match request.get(header::RANGE) {
        Some(range) if validators.permits_range(request) => range.to_str().ok(),
        _ => None,
    };
    let Range { start, end } = match range.and_then(|range| byte_range(range, size)) {
        None => 0..size,
        Some(range) if range.is_empty() => {
            return Ok(empty(
                StatusCode::RANGE_NOT_SATISFIABLE,
                header::CONTENT_RANGE,
                &format!("bytes */{size}"),
            ));
        }
        Some(range) => {
            let content_range = format!("bytes {}-{}/{size}", range.start, range.end - 1);
            response =
                response.status(StatusCode::PARTIAL_CONTENT).header(header::CONTENT_RANGE, content_range);
            range
        }
    };
    file.seek(SeekFrom::Start(start))?;
    response
        .header(header::CONTENT_TYPE, content_type(&file, name)?)
        .header(header::CONTENT_LENGTH, end - start)
        .header(header::ACCEPT_RANGES, "bytes")
        .body(Either::Left(FileBody(tokio::fs::File::from_std(file).take(end - start))))
        .map_err(io::Error::other)
}

/// Parses a single-range `Range` header. The range is empty if unsatisfiable. Returns `None` for multiple ranges, other
/// units and invalid syntax, which get the whole file (RFC 9110, section 14.2).
fn byte_range(value: &str, size: u64) -> Option<Range<u64>> {
    if size == 0 {
        return None;
    }
    let (first, last) = value.strip_prefix("bytes=")?.trim().split_once('-')?;
    match (first.parse::<u64>(), last.parse::<u64>()) {
        (Err(_), Ok(suffix)) if first.is_empty() => Some(size.saturating_sub(suffix)..size),
        (Ok(first), Err(_)) if last.is_empty() => Some(first..size),
        (Ok(first), Ok(last)) if first <= last => Some(first..last.min(size - 1) + 1),
        _ => None,
    }
}

/// The media type for the name's extension. Text gets `charset=utf-8` unless its start is in another encoding, since the
/// parameter would override a page's own `<meta charset>`.
fn content_type(file: &File, name: &Path) -> io::Result<String> {
    let media_type = mime_guess::from_path(name).first_raw().unwrap_or("application/octet-stream");
    if media_type.starts_with("text/") || media_type.ends_with("javascript") || media_type.ends_with("json") {
        let mut start = vec![0; CHUNK];
        let read = file.read_at(&mut start, 0)?;
        // A full chunk may end inside a character.
        if str::from_utf8(&start[..read]).err().is_none_or(|e| e.error_len().is_none() && read == CHUNK) {
            return Ok(format!("{media_type}; charset=utf-8"));
        }
    }
    Ok(media_type.to_owned())
}

/// A range of a file as a response body.
pub(super) struct FileBody(Take<tokio::fs::File>);

impl hyper::body::Body for FileBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut chunk = BytesMut::with_capacity(self.0.limit().min(CHUNK as u64) as usize);
        let read = ready!(poll_read_buf(Pin::new(&mut self.0), cx, &mut chunk))?;
        Poll::Ready((read > 0).then(|| Ok(Frame::data(chunk.freeze()))))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use http::Request;
    use http_body_util::BodyExt as _;

    use super::*;

    async fn get(root: &Path, path: &str, headers: &[(&str, &str)]) -> Response<Bytes> {
        let request =
            headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
        let (head, body) =
            respond(root, &OwnFiles::default(), &request.body(()).unwrap().into_parts().0).into_parts();
        Response::from_parts(head, body.collect().await.unwrap().to_bytes())
    }

    #[tokio::test]
    async fn a_replaced_file_with_the_same_time_and_size_is_sent_again() {
        let dir = tempfile::tempdir().unwrap();
        for modified in [UNIX_EPOCH + Duration::from_secs(1), UNIX_EPOCH - Duration::from_secs(3600)] {
            let publish = |text: &str| {
                let next = dir.path().join("next");
                std::fs::write(&next, text).unwrap();
                File::options().write(true).open(&next).unwrap().set_modified(modified).unwrap();
                std::fs::rename(next, dir.path().join("a")).unwrap();
            };
            publish("one");
            let first = get(dir.path(), "/a", &[]).await;
            assert_eq!((first.status().as_u16(), &first.body()[..]), (200, &b"one"[..]));
            assert_eq!(first.headers()["cache-control"], "no-cache");
            let etag = first.headers()["etag"].to_str().unwrap();
            assert_eq!(get(dir.path(), "/a", &[("if-none-match", etag)]).await.status(), 304);
            publish("two");
            for headers in [
                &[("if-none-match", etag)][..],
                &[("if-modified-since", "Thu, 01 Jan 1970 00:00:01 GMT")],
                &[("range", "bytes=1-"), ("if-range", etag)],
            ] {
                assert_eq!(get(dir.path(), "/a", headers).await.body(), "two", "{headers:?}");
            }
        }
    }

    #[tokio::test]
    async fn ranges() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a.txt"), "hello").unwrap();
        for (range, status, content_range, body) in [
            ("bytes=2-", 206, "bytes 2-4/5", "llo"),
            ("bytes=0-3", 206, "bytes 0-3/5", "hell"),
            ("bytes=4-18446744073709551615", 206, "bytes 4-4/5", "o"),
            ("bytes=-2", 206, "bytes 3-4/5", "lo"),
            ("bytes=-6", 206, "bytes 0-4/5", "hello"),
            ("bytes=5-", 416, "bytes */5", ""),
            ("bytes=-0", 416, "bytes */5", ""),
            ("bytes=3-1", 200, "", "hello"),
            ("bytes=0-1,3-4", 200, "", "hello"),
            ("lines=0-1", 200, "", "hello"),
        ] {
            let response = get(dir.path(), "/a.txt", &[("range", range)]).await;
            let sent = response.headers().get("content-range").map_or("", |value| value.to_str().unwrap());
            assert_eq!((response.status().as_u16(), sent), (status, content_range), "{range}");
            assert_eq!(response.body(), body, "{range}");
        }
    }

    #[tokio::test]
    async fn text_in_utf8_has_a_charset() {
        let dir = tempfile::tempdir().unwrap();
        let long = "你".repeat(CHUNK);
        for (name, content, expected) in [
            ("a.txt", long.as_bytes(), "text/plain; charset=utf-8"),
            ("a.html", "Grüße".as_bytes(), "text/html; charset=utf-8"),
            ("a.js", b"", "text/javascript; charset=utf-8"),
            ("a.json", b"{}", "application/json; charset=utf-8"),
            ("latin1.html", b"<meta charset=latin1>caf\xe9", "text/html"),
            ("a.png", b"", "image/png"),
            ("a", b"", "application/octet-stream"),
        ] {
            std::fs::write(dir.path().join(name), content).unwrap();
            let response = get(dir.path(), &format!("/{name}"), &[]).await;
            assert_eq!(response.headers()["content-type"], expected);
            assert_eq!(response.body(), content);
        }
    }

    #[tokio::test]
    async fn directory_redirects_to_the_same_host() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("evil.example")).unwrap();
        let response = get(dir.path(), "///evil.example?a=//b", &[]).await;
        assert_eq!(response.status(), 307);
        assert_eq!(response.headers()["location"], "/evil.example/?a=//b");
    }
}
