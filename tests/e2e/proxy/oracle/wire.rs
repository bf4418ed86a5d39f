//! HTTP/1 wire format: a paced writer and an incremental reader.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::case::{Body, Framing, Headers, Pace};

pub(super) type Error = Box<dyn std::error::Error + Send + Sync>;

/// A received message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ReadMessage {
    /// Preceding 103 responses.
    pub(super) hints: Vec<Headers>,
    /// Method and target, or the status.
    pub(super) line: String,
    /// Headers, with lowercase names.
    pub(super) headers: Headers,
    pub(super) body: Body,
    pub(super) trailers: Headers,
}

impl ReadMessage {
    /// Refuses what a strict server does: a repeated singleton header, ambiguous framing and invalid characters.
    pub(super) fn validate(&self) -> Result<(), String> {
        const SINGLE: [&str; 7] = [
            "host",
            "content-length",
            "transfer-encoding",
            "upgrade",
            "x-forwarded-for",
            "x-forwarded-host",
            "x-forwarded-proto",
        ];
        let count = |name: &str| self.headers.iter().filter(|(other, _)| other == name).count();
        let is_valid = SINGLE.iter().all(|name| count(name) <= 1)
            && count("content-length") + count("transfer-encoding") <= 1
            && super::client::map(&self.headers).is_ok();
        if is_valid { Ok(()) } else { Err(format!("malformed or repeated headers: {:?}", self.headers)) }
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }
}

/// Encodes text as Latin-1.
pub(super) fn bytes(text: &str) -> Vec<u8> {
    text.chars().map(|char| u8::try_from(u32::from(char)).expect("Latin-1")).collect()
}

/// Decodes bytes as Latin-1.
pub(super) fn text(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Serializes a start line, headers, and the framing headers for a body of `length` bytes.
pub(super) fn head(line: &str, headers: &Headers, framing: &Framing, length: usize) -> Vec<u8> {
    let mut head = bytes(&format!("{line}\r\n"));
    let mut header = |name: &str, value: &str| head.extend(bytes(&format!("{name}: {value}\r\n")));
    for (name, value) in headers {
        header(name, value);
    }
    match framing {
        Framing::None | Framing::Close => {}
        Framing::Length => header("Content-Length", &length.to_string()),
        Framing::Chunked(chunks) => {
            header("Transfer-Encoding", "chunked");
            if chunks.announced && !chunks.trailers.is_empty() {
                header("Trailer", &names(&chunks.trailers));
            }
        }
    }
    head.extend(b"\r\n");
    head
}

/// The value of `Trailer`.
pub(super) fn names(trailers: &Headers) -> String {
    trailers.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Serializes a body with the given framing.
pub(super) fn framed(framing: &Framing, body: &[u8]) -> Vec<u8> {
    let Framing::Chunked(chunks) = framing else { return body.to_vec() };
    let mut framed = Vec::with_capacity(body.len() * 2);
    for chunk in body.chunks(chunks.size) {
        framed.extend(format!("{:x}\r\n", chunk.len()).bytes());
        framed.extend(chunk);
        framed.extend(b"\r\n");
    }
    framed.extend(b"0\r\n");
    for (name, value) in &chunks.trailers {
        framed.extend(bytes(&format!("{name}: {value}\r\n")));
    }
    framed.extend(b"\r\n");
    framed
}

/// Writes `bytes`, split at the points in `pace`.
pub(super) async fn paced(
    stream: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
    pace: &Pace,
) -> std::io::Result<()> {
    let mut cuts: Vec<_> = pace.iter().map(|(at, waits)| (at.index(bytes.len() + 1), *waits)).collect();
    cuts.sort_unstable();
    let mut from = 0;
    for (to, waits) in cuts.into_iter().chain([(bytes.len(), false)]) {
        stream.write_all(&bytes[from..to]).await?;
        from = to;
        if waits {
            tokio::time::sleep(Duration::from_millis(1)).await;
        } else {
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Reads messages from one side of a connection.
pub(super) struct Reader<R> {
    stream: R,
    /// Buffered bytes that are not parsed yet.
    bytes: Vec<u8>,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(super) fn new(stream: R) -> Reader<R> {
        Reader { stream, bytes: Vec::new() }
    }

    /// Reads more bytes. Returns `false` at EOF.
    async fn more(&mut self) -> Result<bool, Error> {
        let mut chunk = [0; 16_384];
        let n = self.stream.read(&mut chunk).await?;
        self.bytes.extend_from_slice(&chunk[..n]);
        Ok(n > 0)
    }

    fn broken(&self) -> Error {
        let first = self.bytes[..self.bytes.len().min(400)].escape_ascii();
        format!("broke off after {} bytes: {first}", self.bytes.len()).into()
    }

    /// Reads the start line and headers.
    pub(super) async fn head(&mut self) -> Result<(String, Headers), Error> {
        loop {
            if let Some((line, headers, end)) = parse_head(&self.bytes)? {
                self.bytes.drain(..end);
                return Ok((line, headers));
            }
            if !self.more().await? {
                return Err(self.broken());
            }
        }
    }

    /// Reads a request head. Use [`Reader::body`] for its body.
    pub(super) async fn request(&mut self) -> Result<ReadMessage, Error> {
        let (line, headers) = self.head().await?;
        let line = line.rsplit_once(' ').ok_or("a request line has three words")?.0.to_owned();
        Ok(ReadMessage { line, headers, ..ReadMessage::default() })
    }

    /// Returns whether the next response is `100 Continue`, without consuming it.
    pub(super) async fn got_continue(&mut self) -> Result<bool, Error> {
        const CONTINUE: &[u8] = b"HTTP/1.1 100 ";
        while self.bytes.len() < CONTINUE.len() {
            if !self.more().await? {
                return Err(self.broken());
            }
        }
        Ok(self.bytes.starts_with(CONTINUE))
    }

    /// Reads a complete response. With `bodiless`, expects no body regardless of the headers.
    pub(super) async fn response(&mut self, bodiless: bool) -> Result<ReadMessage, Error> {
        let mut hints = Vec::new();
        loop {
            let (line, headers) = self.head().await?;
            let status = line.split(' ').nth(1).ok_or("a status line has two words")?.to_owned();
            match status.as_str() {
                "100" => continue,
                "103" => {
                    hints.push(headers);
                    continue;
                }
                _ => {}
            }
            let none = bodiless || matches!(status.as_str(), "101" | "204" | "304");
            let mut seen = ReadMessage { hints, line: status, headers, ..ReadMessage::default() };
            if !none {
                self.body(&mut seen, false).await?;
            }
            return Ok(seen);
        }
    }

    /// Reads the body of a message whose head has been read.
    pub(super) async fn body(&mut self, seen: &mut ReadMessage, request: bool) -> Result<(), Error> {
        if seen.header("transfer-encoding").is_some() {
            return self.chunks(seen).await;
        }
        if let Some(length) = seen.header("content-length") {
            seen.body = Body(self.exactly(length.parse()?).await?);
        } else if !request {
            seen.body = Body(self.rest().await?);
        }
        Ok(())
    }

    async fn chunks(&mut self, seen: &mut ReadMessage) -> Result<(), Error> {
        loop {
            let end = loop {
                match self.bytes.windows(2).position(|two| two == b"\r\n") {
                    Some(end) => break end,
                    None if self.more().await? => {}
                    None => return Err(self.broken()),
                }
            };
            let size = text(&self.bytes[..end]);
            let size = usize::from_str_radix(&size, 16).map_err(|_| format!("no chunk's size: {size:?}"))?;
            if size == 0 {
                // Trailers parse like a head whose start line is the last chunk's size line.
                seen.trailers = self.head().await?.1;
                return Ok(());
            }
            self.bytes.drain(..end + 2);
            let data = self.exactly(size + 2).await?;
            seen.body.0.extend_from_slice(data.strip_suffix(b"\r\n").ok_or("a chunk ends with CRLF")?);
        }
    }

    async fn exactly(&mut self, length: usize) -> Result<Vec<u8>, Error> {
        while self.bytes.len() < length {
            if !self.more().await? {
                return Err(self.broken());
            }
        }
        let rest = self.bytes.split_off(length);
        Ok(std::mem::replace(&mut self.bytes, rest))
    }

    /// Reads until EOF.
    pub(super) async fn rest(&mut self) -> Result<Vec<u8>, Error> {
        while self.more().await? {}
        Ok(std::mem::take(&mut self.bytes))
    }

    /// Returns the bytes buffered beyond the last message.
    pub(super) fn left(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns the start line, the headers and the length of the head.
fn parse_head(bytes: &[u8]) -> Result<Option<(String, Headers, usize)>, Error> {
    let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else { return Ok(None) };
    let all = text(&bytes[..end]);
    let mut lines = all.split("\r\n");
    let line = lines.next().unwrap_or_default().to_owned();
    let header = |line: &str| {
        let (name, value) = line.split_once(':').ok_or_else(|| format!("no field: {line:?}"))?;
        Ok::<_, Error>((name.to_ascii_lowercase(), value.trim_matches([' ', '\t']).to_owned()))
    };
    Ok(Some((line, lines.map(header).collect::<Result<_, _>>()?, end + 4)))
}
