//! HTML error pages for browsers, built in or operator supplied, with the same codes as the JSON errors.
//!
//! Pages are rendered up front. Only the request ID, which correlates the node, agent and service logs, is filled in
//! per response.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use piko_wire::failure::{AgentFailure, LOGIN_REQUIRED};
use piko_wire::{grpc, headers};
use pingora_error::Result;
use pingora_http::ResponseHeader;

use piko_policy::{Failure, Reply};

use super::page_text;

/// The template variable for the request ID.
const ID_PLACEHOLDER: &str = "{{request_id}}";
/// The maximum page size, in bytes. A page is sent with every error and kept in memory once per error code.
const MAX_PAGE: u64 = 256 << 10;
/// The content security policy of the built-in page, which can neither load nor run anything, as a defense in depth.
const BUILTIN_CSP: &str =
    "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'";

/// The rendered error pages. Node and agent failures are separate, because the same code can have a different message
/// in each.
#[derive(Debug)]
pub(crate) struct Pages {
    /// The pages of the node's failures, by code and message, since a full tunnel and a full link share a code.
    nodes: HashMap<(&'static str, &'static str), Page>,
    /// The pages of the agents' failures, by code.
    agents: HashMap<&'static str, Page>,
}

/// An invalid error page directory.
#[derive(Debug, thiserror::Error)]
pub enum PagesError {
    /// The directory or one of its files cannot be read.
    #[error("proxy.error_pages.dir: cannot read {path}: {source}")]
    Read {
        /// The directory or file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A page exceeds the size limit.
    #[error("proxy.error_pages.dir: {path} is {size} bytes; the limit is 256 KiB")]
    TooLarge {
        /// The file that is too large.
        path: PathBuf,
        /// The file's size in bytes.
        size: u64,
    },
    /// A file name matches no error code or status.
    #[error(
        "proxy.error_pages.dir: {path} matches no error; name it CODE.html or STATUS.html (see \
         docs/reference/errors.md), or error.html for the fallback page"
    )]
    Name {
        /// The misnamed file.
        path: PathBuf,
    },
}

/// The page for one error, which is complete except for the request ID.
#[derive(Debug)]
pub(crate) struct Page {
    body: Bytes,
    builtin: bool,
    /// The body contains the request ID placeholder.
    has_id: bool,
}

/// The values that a template shows for one error.
struct Row {
    status: StatusCode,
    code: &'static str,
    message: &'static str,
}

impl Pages {
    /// Loads the pages in `dir`, falling back to the built-in page.
    ///
    /// # Errors
    /// Fails if a file is unreadable, too large, or named so that it would never be served.
    pub(crate) fn load(dir: Option<&Path>) -> Result<Pages, PagesError> {
        let nodes = Failure::ALL.iter().map(|failure| (failure.reply(), failure.page_message()));
        let nodes: Vec<_> =
            nodes.map(|(row, message)| Row { status: row.status, code: row.code, message }).collect();
        let agents = AgentFailure::ALL.iter().map(|failure| failure.row()).chain([LOGIN_REQUIRED]);
        let agents: Vec<_> =
            agents.map(|row| Row { status: row.status, code: row.code, message: row.message }).collect();

        let known = |name: &str| {
            name == "error"
                || nodes.iter().chain(&agents).any(|row| row.code == name || row.status.as_str() == name)
        };
        let files = match dir {
            Some(dir) => read(dir, &known)?,
            None => HashMap::new(),
        };

        let keys =
            Failure::ALL.iter().map(|failure| failure.reply()).map(|reply| (reply.code, reply.message));
        Ok(Pages {
            nodes: keys.zip(nodes.iter().map(|row| row.page(&files))).collect(),
            agents: agents.iter().map(|row| (row.code, row.page(&files))).collect(),
        })
    }

    /// Returns the page for a node failure, or `None` unless the client accepts HTML.
    pub(crate) fn of_node(&self, reply: &Reply, request: &HeaderMap) -> Option<&Page> {
        let page = self.nodes.get(&(reply.code, reply.message))?;
        if wants_page(request) { Some(page) } else { None }
    }

    /// Returns the page for an error response that an agent generated.
    pub(crate) fn of_agent(&self, response: &ResponseHeader, request: &HeaderMap) -> Option<&Page> {
        if response.status.is_success() {
            return None;
        }
        let code = response.headers.get(headers::ERROR)?.to_str().ok()?;
        let page = self.agents.get(code)?;
        if wants_page(request) { Some(page) } else { None }
    }
}

impl Page {
    /// Sets the page's headers on `head` and returns its body.
    pub(crate) fn render(&self, head: &mut ResponseHeader, request: &HeaderMap) -> Result<Bytes> {
        let body = if self.has_id {
            let id = escaped(request.get(headers::REQUEST_ID));
            String::from_utf8_lossy(&self.body).replace(ID_PLACEHOLDER, &id).into()
        } else {
            self.body.clone()
        };

        head.insert_header(header::CONTENT_TYPE, "text/html; charset=utf-8")?;
        head.insert_header(header::CONTENT_LENGTH, body.len())?;
        head.insert_header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")?;
        // The error is transient, and the body depends on `Accept`.
        head.insert_header(header::CACHE_CONTROL, "no-store")?;
        if self.builtin {
            head.insert_header(header::CONTENT_SECURITY_POLICY, BUILTIN_CSP)?;
        }
        Ok(body)
    }
}

/// HTML-escapes the request ID, which the client may control.
fn escaped(id: Option<&HeaderValue>) -> String {
    let escape = |byte: &u8| match byte {
        b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'-' => char::from(*byte).to_string(),
        _ => format!("&#{byte};"),
    };
    id.map_or_else(|| "none".to_owned(), |id| id.as_bytes().iter().map(escape).collect())
}

impl Row {
    /// Selects the template by code, then status, then `error.html`, then the built-in page.
    fn page(&self, files: &HashMap<String, String>) -> Page {
        let file = [self.code, self.status.as_str(), "error"].into_iter().find_map(|name| files.get(name));
        let text = file.cloned().unwrap_or_else(|| page_text::template(self.code, self.status));
        let text = text.replace("{{status}}", self.status.as_str());
        let text = text.replace("{{code}}", self.code).replace("{{words}}", self.message);
        Page { builtin: file.is_none(), has_id: text.contains(ID_PLACEHOLDER), body: text.into() }
    }
}

/// Reads the pages in `dir`, keyed by file stem. Files other than `.html` are ignored.
fn read(dir: &Path, known: &dyn Fn(&str) -> bool) -> Result<HashMap<String, String>, PagesError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| PagesError::Read { path, source }
    };
    let mut files = HashMap::new();
    for entry in std::fs::read_dir(dir).map_err(failed(dir))? {
        let path = entry.map_err(failed(dir))?.path();
        if path.extension().is_none_or(|extension| extension != "html") {
            continue;
        }
        let Some(name) = path.file_stem().and_then(|stem| stem.to_str()).filter(|name| known(name)) else {
            return Err(PagesError::Name { path });
        };
        let size = std::fs::metadata(&path).map_err(failed(&path))?.len();
        if size > MAX_PAGE {
            return Err(PagesError::TooLarge { path, size });
        }
        files.insert(name.to_owned(), piko_units::file::read_text(&path).map_err(failed(&path))?);
    }
    Ok(files)
}

/// Returns whether `Accept` lists `text/html` explicitly, as it does for browser navigation but not for scripts or
/// images. gRPC clients get a gRPC status instead.
fn wants_page(request: &HeaderMap) -> bool {
    let named = request.get_all(header::ACCEPT).iter().any(accepts_html);
    named && grpc::content_type(request).is_none()
}

fn accepts_html(accept: &HeaderValue) -> bool {
    accept.as_bytes().split(|byte| *byte == b',').any(|range| {
        let mut parts = range.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let html = parts.next().is_some_and(|media| media.eq_ignore_ascii_case(b"text/html"));
        html && !parts.any(is_zero_weight)
    })
}

/// Returns whether a parameter is `q=0` or `q=0.000`, which means "not acceptable" (RFC 9110, section 12.4.2).
fn is_zero_weight(parameter: &[u8]) -> bool {
    let weight = parameter.strip_prefix(b"q=").or_else(|| parameter.strip_prefix(b"Q="));
    weight.is_some_and(|weight| weight.iter().all(|byte| matches!(byte, b'0' | b'.')))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn accept(value: &str) -> HeaderMap {
        HeaderMap::from_iter([(header::ACCEPT, value.parse().unwrap())])
    }

    #[test]
    fn page_requires_explicit_accept_html() {
        let firefox = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";
        for (value, wants) in [
            (firefox, true),
            ("application/json, Text/HTML ; q=0.5", true),
            ("*/*", false),
            ("text/*", false),
            ("application/json", false),
            ("text/html;q=0, */*", false),
            ("text/html; q=0.000", false),
            ("text/htmlx", false),
            ("", false),
        ] {
            assert_eq!(wants_page(&accept(value)), wants, "{value:?}");
        }
        let mut call = accept(firefox);
        call.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc-web"));
        assert!(!wants_page(&call), "gRPC-Web clients never get a page");
    }

    fn page(pages: &Pages, code: &str) -> (ResponseHeader, String) {
        page_of(pages, &Failure::of_code(code).unwrap().reply())
    }

    fn page_of(pages: &Pages, reply: &Reply) -> (ResponseHeader, String) {
        let page = pages.of_node(reply, &accept("text/html")).unwrap();
        let mut head = ResponseHeader::build(502, None).unwrap();
        let mut request = HeaderMap::new();
        request.insert(headers::REQUEST_ID, "a-1<b>".parse().unwrap());
        let body = page.render(&mut head, &request).unwrap();
        (head, String::from_utf8(body.to_vec()).unwrap())
    }

    #[test]
    fn every_failure_has_a_page_with_message_and_code() {
        let pages = Pages::load(None).unwrap();
        for failure in Failure::ALL {
            let reply = failure.reply();
            let (head, text) = page_of(&pages, &reply);
            assert!(text.contains(reply.message) && text.contains(reply.code), "{text}");
            assert!(!text.contains("{{"), "{text}");
            assert!(text.contains("<code>a-1&#60;b&#62;</code>"), "missing escaped request ID: {text}");
            assert!(!reply.message.contains(['<', '&', '"']), "{}", reply.message);
            assert_eq!(head.headers[header::CONTENT_LENGTH], text.len().to_string());
            assert!(head.headers.contains_key(header::CONTENT_SECURITY_POLICY));
        }
        for failure in AgentFailure::ALL {
            let row = failure.row();
            let mut response = ResponseHeader::build(row.status, None).unwrap();
            response.insert_header(headers::ERROR, row.code).unwrap();
            let body = &pages.of_agent(&response, &accept("text/html")).unwrap().body;
            let text = std::str::from_utf8(body).unwrap();
            assert!(text.contains(row.message) && text.contains(row.code), "{text}");
            assert!(!row.message.contains(['<', '&', '"']), "{}", row.message);
        }
    }

    #[test]
    fn custom_pages_match_by_code_then_status_then_fallback() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write("no_upstream.html", "by code {{code}}");
        write("502.html", "by status {{status}}");
        write("error.html", "all {{words}}");
        write("logo.svg", "not a page");
        let pages = Pages::load(Some(dir.path())).unwrap();
        assert_eq!(page(&pages, "no_upstream").1, "by code no_upstream");
        assert_eq!(page(&pages, "endpoint_unknown").1, "by status 502");
        let (head, text) = page(&pages, "draining");
        assert_eq!(text, format!("all {}", Failure::Draining.reply().message));
        let policy = head.headers.get(header::CONTENT_SECURITY_POLICY);
        assert_eq!(policy, None, "custom pages get no CSP");
    }

    #[test]
    fn rejects_invalid_directory() {
        let refused = |dir: &Path| Pages::load(Some(dir)).unwrap_err().to_string();
        let dir = tempfile::tempdir().unwrap();
        assert!(refused(&dir.path().join("none")).contains("cannot read"));
        let typo = dir.path().join("no_upstraem.html");
        std::fs::write(&typo, "x").unwrap();
        assert!(refused(dir.path()).contains("no_upstraem.html matches no error"));
        std::fs::remove_file(typo).unwrap();
        std::fs::write(dir.path().join("error.html"), vec![b'x'; (MAX_PAGE + 1) as usize]).unwrap();
        assert!(refused(dir.path()).contains("262145 bytes"));
        std::fs::write(dir.path().join("error.html"), [0xc3, 0x28]).unwrap();
        assert!(refused(dir.path()).contains("cannot read"), "not UTF-8");
    }
}
