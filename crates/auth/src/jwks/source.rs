//! The location of a key set: a file or an HTTP server.

use std::path::PathBuf;

use bytes::Bytes;
use http::{Request, Uri, header};
use piko_net::http_client::{HttpClient, Limits, bearer};
use piko_net::tls::LiveClientTls;
use piko_units::file;
use url::Url;

use crate::config::{JwksConfig, KeyError};

/// Maximum size of a key set, in bytes.
pub(crate) const MAX_SIZE: usize = 1 << 20;

pub(super) enum Source {
    File(PathBuf),
    Http { url: Uri, token_file: Option<PathBuf>, client: Box<HttpClient> },
}

/// Checks `jwks.endpoint` without opening a file.
pub(crate) fn parse_endpoint(endpoint: &str) -> Result<Url, KeyError> {
    // Never quote the URL: it may contain a password.
    let invalid = |problem: String| {
        let message = format!("{problem}; write it like https://host/jwks.json or file:///path/jwks.json");
        KeyError::new("jwks.endpoint", message)
    };
    if let Some(path) = relative_path(endpoint) {
        let may_have_credentials = path.contains([':', '@', '?', '#']);
        let name = if may_have_credentials { "that it names" } else { path };
        let message = format!("cannot find the file {name}; create it, or give its absolute path");
        return Err(KeyError::new("jwks.endpoint", message));
    }

    let url = Url::parse(endpoint).map_err(|e| invalid(format!("invalid URL ({e})")))?;
    match url.scheme() {
        "file" if url.to_file_path().is_err() => Err(invalid("invalid file path".into())),
        "http" | "https" if url.as_str().parse::<Uri>().is_err() => Err(invalid("invalid URL".into())),
        "file" | "http" | "https" => Ok(url),
        scheme => Err(invalid(format!("unsupported scheme: {scheme}"))),
    }
}

/// Returns the path of a URL such as `file://keys.json`. Loading the configuration makes such a path absolute if the
/// file exists, so one that is still relative names a missing file.
fn relative_path(endpoint: &str) -> Option<&str> {
    let path = endpoint.strip_prefix("file://")?;
    let is_absolute =
        path.starts_with('/') || Url::parse(endpoint).is_ok_and(|url| url.to_file_path().is_ok());
    if is_absolute { None } else { Some(path) }
}

impl Source {
    /// Returns the source and its name for logs, which omits credentials and the query.
    pub(super) fn new(config: &JwksConfig) -> Result<(Source, String), KeyError> {
        let url = parse_endpoint(&config.endpoint)?;
        if let ("file", Ok(path)) = (url.scheme(), url.to_file_path()) {
            let name = path.display().to_string();
            return Ok((Source::File(path), name));
        }

        let tls = LiveClientTls::load(&config.tls).map_err(|e| KeyError::new("jwks.tls", e.to_string()))?;
        let client = HttpClient::new(tls, Limits { timeout: config.timeout.get(), max_body: MAX_SIZE });
        let client = Box::new(if config.follow_redirects { client } else { client.without_redirects() });
        let name = format!("{}{}", url.origin().ascii_serialization(), url.path());
        let url = url.as_str().parse().map_err(|_| KeyError::new("jwks.endpoint", "invalid URL"))?;
        Ok((Source::Http { url, token_file: config.token_file.clone(), client }, name))
    }

    /// Reads or downloads the text of the key set.
    pub(super) async fn fetch(&self) -> Result<Bytes, String> {
        let (url, token_file, client) = match self {
            Source::File(path) => return read(path.clone()).await.map(Bytes::from),
            Source::Http { url, token_file, client } => (url, token_file, client),
        };

        let mut request = Request::new(Bytes::new());
        request.uri_mut().clone_from(url);
        if let Some(path) = token_file {
            let invalid = |problem: &str| format!("jwks.token_file: {}: {problem}", path.display());
            let token = read(path.clone()).await.map_err(|e| invalid(&e))?;
            request.headers_mut().insert(header::AUTHORIZATION, bearer(&token).map_err(invalid)?);
        }

        let response = client.send(request).await.map_err(|e| e.to_string())?;
        if !response.status().is_success() {
            return Err(format!("the server responded with {}", response.status()));
        }
        let body = response.into_body();
        // A byte order mark would make the JSON invalid.
        Ok(if body.starts_with("\u{FEFF}".as_bytes()) { body.slice(3..) } else { body })
    }
}

async fn read(path: PathBuf) -> Result<String, String> {
    let read = tokio::task::spawn_blocking(move || file::read_text_limited(&path, MAX_SIZE as u64));
    read.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
}
