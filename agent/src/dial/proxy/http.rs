//! The HTTP CONNECT handshake (RFC 9110, section 9.3.6).
//!
//! hyper's clients do not accept every 2xx as success, and do not report the status of a refusal.

use std::io::{Error, ErrorKind, Result};

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use piko_tunnel::io::{BoxIo, rewind};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// The maximum total size of the response heads of one handshake, in bytes.
const MAX_HEADS: u64 = 64 << 10;

/// Opens a tunnel to `host` (without brackets) on a connection to an HTTP proxy.
pub(super) async fn handshake(
    mut io: BoxIo,
    (host, port): (&str, u16),
    authorization: Option<&HeaderValue>,
    user_agent: &HeaderValue,
) -> Result<BoxIo> {
    let target = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n").into_bytes();
    for (name, value) in [("User-Agent: ", Some(user_agent)), ("Proxy-Authorization: ", authorization)] {
        if let Some(value) = value {
            request.extend([name.as_bytes(), value.as_bytes(), b"\r\n"].concat());
        }
    }
    request.extend(b"\r\n");
    io.write_all(&request).await?;
    io.flush().await?;

    let mut reader = BufReader::new(io).take(MAX_HEADS);
    loop {
        let status = read_status(&mut reader).await?;
        let interim = status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS;
        if !interim && !status.is_success() {
            return Err(refused(status, &target, authorization.is_some()));
        }
        // No header matters: a 2xx has no content, whatever `Content-Length` or `Transfer-Encoding` say.
        while !read_line(&mut reader).await?.is_empty() {}
        if !interim {
            let reader = reader.into_inner();
            return Ok(rewind(Bytes::copy_from_slice(reader.buffer()), reader.into_inner()));
        }
    }
}

async fn read_status(reader: &mut (impl AsyncBufRead + Unpin)) -> Result<StatusCode> {
    let mut line = Vec::new();
    while line.is_empty() {
        line = read_line(reader).await?;
    }
    let mut parts = line.split(u8::is_ascii_whitespace).filter(|part| !part.is_empty());
    let is_http = parts.next().is_some_and(|version| version.starts_with(b"HTTP/1."));
    let status = if is_http { parts.next() } else { None };
    status.and_then(|status| StatusCode::from_bytes(status).ok()).ok_or_else(|| {
        Error::new(
            ErrorKind::InvalidData,
            "the response to CONNECT is not HTTP (check the proxy's scheme and port)",
        )
    })
}

/// Reads a line without its ending, which may be a bare LF (RFC 9112, section 2.2).
async fn read_line(reader: &mut (impl AsyncBufRead + Unpin)) -> Result<Vec<u8>> {
    let mut line = Vec::new();
    reader.read_until(b'\n', &mut line).await?;
    if line.pop() != Some(b'\n') {
        let message =
            "the response to CONNECT is incomplete or above 64 KiB (check the proxy's scheme and port)";
        return Err(Error::new(ErrorKind::InvalidData, message));
    }
    line.pop_if(|last| *last == b'\r');
    Ok(line)
}

fn refused(status: StatusCode, target: &str, sent_credentials: bool) -> Error {
    let hint = match status.as_u16() {
        407 if sent_credentials => {
            " (check the credentials in the proxy URL; only Basic authentication is supported)"
        }
        407 => " (add credentials to the proxy URL: http://USER:PASSWORD@HOST:PORT)",
        403 | 405 => " (the proxy has to allow CONNECT to this host and port; many allow port 443 only)",
        _ => "",
    };
    let reason = status.canonical_reason().map(|reason| format!(" {reason}")).unwrap_or_default();
    // Squid responds 403 at `maxconn`.
    let kind = if matches!(status.as_u16(), 403 | 429) { ErrorKind::QuotaExceeded } else { ErrorKind::Other };
    Error::new(kind, format!("CONNECT {target} was refused with {}{reason}{hint}", status.as_u16()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::dial::proxy::tests::scripted;

    async fn connect(response: &str) -> (std::result::Result<String, String>, Vec<u8>) {
        let authorization = HeaderValue::from_static("Basic YTpi");
        let agent = HeaderValue::from_static("test");
        scripted(response.as_bytes(), |io| handshake(io, ("::1", 8001), Some(&authorization), &agent)).await
    }

    #[tokio::test]
    async fn every_2xx_opens_the_tunnel() {
        for head in [
            "HTTP/1.1 200 OK\r\n\r\n",
            "HTTP/1.0 200 Connection established\nProxy-Agent: x\n\n",
            "HTTP/1.1 204 No Content\r\n\r\n",
            "\r\nHTTP/1.1 299\r\n\r\n",
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201 \r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n",
            &format!("HTTP/1.1 200 OK\r\nX-Long: {}\r\n\r\n", "x".repeat(20_000)),
        ] {
            let (tunnel, sent) = connect(&format!("{head}payload")).await;
            assert_eq!(tunnel.as_deref(), Ok("payload"), "{head}");
            assert_eq!(
                String::from_utf8(sent).unwrap(),
                "CONNECT [::1]:8001 HTTP/1.1\r\nHost: [::1]:8001\r\nUser-Agent: test\r\n\
                 Proxy-Authorization: Basic YTpi\r\n\r\n"
            );
        }
    }

    #[tokio::test]
    async fn errors_name_the_status_or_the_cause() {
        for (response, expected) in [
            ("HTTP/1.1 403 \x1b[2J\r\n\r\n", "CONNECT [::1]:8001 was refused with 403 Forbidden (the proxy"),
            ("HTTP/1.1 407 X\r\n\r\n", "407 Proxy Authentication Required (check the credentials"),
            ("HTTP/1.1 599 X\r\n\r\n", "refused with 599"),
            ("HTTP/1.1 101 X\r\n\r\n", "refused with 101"),
            ("SSH-2.0-OpenSSH 200\r\n", "is not HTTP"),
            ("HTTP/1.1 200 OK\r\n", "incomplete"),
            (&"HTTP/1.1 100 Continue\r\n\r\n".repeat(3000), "above 64 KiB"),
        ] {
            let error = connect(response).await.0.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
