//! The `dynamic.url` source, which polls an HTTP server for the document.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use piko_net::http_client::{HttpClient, Limits, bearer};
use piko_net::tls::LiveClientTls;
use piko_units::Invalid;
use piko_units::file::read_secret;
use sha2::{Digest as _, Sha256};
use tokio::task::spawn_blocking;
use url::Url;

use crate::config::DynamicConfig;
use crate::dynamic::{Document, MAX_DOCUMENT_BYTES, parse_document};

const TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT: HeaderValue = HeaderValue::from_static("application/json, application/yaml, */*;q=0.1");

pub(super) struct UrlSource {
    url: Uri,
    token_file: Option<PathBuf>,
    client: HttpClient,
    etag: Option<HeaderValue>,
    /// The hash of the last body and the result of parsing it, so that an unchanged body is not parsed again.
    last: Option<(Vec<u8>, Result<(), String>)>,
}

impl UrlSource {
    pub(super) fn new(config: &DynamicConfig) -> Result<UrlSource, Invalid> {
        let url = Url::parse(config.url.expose()).ok().and_then(|url| url.as_str().parse().ok());
        let tls = LiveClientTls::load(&config.tls).map_err(|e| Invalid::new("dynamic.tls", e.to_string()))?;
        Ok(UrlSource {
            url: url.ok_or_else(|| Invalid::new("dynamic.url", "is not a valid URL"))?,
            token_file: config.token_file.clone(),
            client: HttpClient::new(tls, Limits { timeout: TIMEOUT, max_body: MAX_DOCUMENT_BYTES }),
            etag: None,
            last: None,
        })
    }

    /// Replaces `document` with the server's document. After an error, `document` is unchanged.
    pub(super) async fn pull(&mut self, document: &mut Option<Arc<Document>>) -> Result<(), String> {
        let response = self.fetch().await.map_err(|error| format!("dynamic.url: {error}"))?;
        if let Some(response) = response {
            let etag = usable_etag(&response);
            let hash = Sha256::digest(response.body()).to_vec();
            if self.last.as_ref().is_none_or(|(last, _)| *last != hash) {
                let current = document.clone().unwrap_or_default();
                let read = spawn_blocking(move || replace(current, response.body())).await;
                let result = match read.map_err(|e| e.to_string())? {
                    Ok(next) => {
                        *document = Some(next);
                        Ok(())
                    }
                    Err(error) => Err(format!("dynamic.url: {error}")),
                };
                self.last = Some((hash, result));
            }
            self.etag = etag;
        }
        self.last.as_ref().map_or(Ok(()), |(_, result)| result.clone())
    }

    /// Requests the document. Returns `None` if it has not been modified.
    async fn fetch(&self) -> Result<Option<Response<Bytes>>, String> {
        let mut request = Request::new(Bytes::new());
        request.uri_mut().clone_from(&self.url);
        request.headers_mut().insert(header::ACCEPT, ACCEPT);
        if let Some(etag) = &self.etag {
            request.headers_mut().insert(header::IF_NONE_MATCH, etag.clone());
        }
        if let Some(path) = self.token_file.clone() {
            let bearer = spawn_blocking(move || read_token(&path)).await.map_err(|e| e.to_string())??;
            request.headers_mut().insert(header::AUTHORIZATION, bearer);
        }

        let response = self.client.send(request).await.map_err(|e| e.to_string())?;
        match response.status() {
            StatusCode::OK => Ok(Some(response)),
            StatusCode::NOT_MODIFIED if self.etag.is_some() => Ok(None),
            status => Err(format!("the server responded with {status}")),
        }
    }
}

fn read_token(path: &std::path::Path) -> Result<HeaderValue, String> {
    let invalid = |problem: &str| format!("dynamic.token_file: {}: {problem}", path.display());
    let token = read_secret(path).map_err(|e| invalid(&e.to_string()))?;
    bearer(&token).map_err(invalid)
}

/// Returns the response's ETag, unless the file was modified in the second of the response. NGINX and Apache derive an
/// ETag from a file's size and its modification time in seconds, so within that second the file can change again under
/// the same tag (RFC 9110, section 8.8.2.2).
fn usable_etag(response: &Response<Bytes>) -> Option<HeaderValue> {
    let headers = response.headers();
    if let Some(modified) = headers.get(header::LAST_MODIFIED)
        && headers.get(header::DATE) == Some(modified)
    {
        return None;
    }
    headers.get(header::ETAG).cloned()
}

/// Returns `current` edited to have exactly the entries in `text`.
fn replace(current: Arc<Document>, text: &[u8]) -> Result<Arc<Document>, String> {
    let mut edits = parse_document(text)?;
    current.delete_others(&mut edits);
    Ok(current.edit(edits)?.map_or(current, Arc::new))
}
