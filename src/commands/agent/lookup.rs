//! What of a folder `--serve` shows, and what a request for it has to be before `ServeDir` answers it.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::path::{Component, Path};

use hyper::header::{HeaderMap, HeaderValue, IF_RANGE, RANGE};
use hyper::{Request, Uri};
use percent_encoding::percent_decode_str;

/// The only hidden folder that is meant for others (RFC 8615).
const WELL_KNOWN: &str = ".well-known";

/// Looks up what a request asks for. Returns `None` where others may not have it: what is hidden (`.git`, `.env`), what a
/// link fetches from outside of the folder, and what is no file, such as a pipe, on which one would wait for ever.
pub(super) fn find(folder: &Path, path: &str) -> Option<Metadata> {
    let folder = folder.canonicalize().ok()?;
    let mut file = folder.join(&*percent_decode_str(path.trim_start_matches('/')).decode_utf8().ok()?);
    if path.ends_with('/') {
        file.push("index.html");
    }
    // With every link on the way followed.
    let file = file.canonicalize().ok()?;
    if file.strip_prefix(&folder).ok()?.components().any(is_hidden) {
        return None;
    }
    file.metadata().ok().filter(|about| about.is_file() || about.is_dir())
}

fn is_hidden(part: Component<'_>) -> bool {
    let name = part.as_os_str();
    name.as_encoded_bytes().starts_with(b".") && name != OsStr::new(WELL_KNOWN)
}

/// Puts right what `ServeDir` takes otherwise than it is meant.
pub(super) fn settle<B>(request: &mut Request<B>, about: &Metadata) {
    // It redirects to what was asked for and a slash. `//folder/` would be another host.
    if let Some(rest) = request.uri().path_and_query().and_then(|path| path.as_str().strip_prefix("//"))
        && let Ok(path) = format!("/{}", rest.trim_start_matches('/')).parse::<Uri>()
    {
        *request.uri_mut() = path;
    }
    let headers = request.headers_mut();
    match range(headers, about).map(HeaderValue::try_from) {
        Some(Ok(range)) => drop(headers.insert(RANGE, range)),
        // Who asks for a part has to take the whole, too (RFC 9110, section 14.2).
        _ => drop(headers.remove(RANGE)),
    }
}

/// The part of a file to send: one range of bytes, and only if the client's other parts are of the same file.
fn range(headers: &HeaderMap, about: &Metadata) -> Option<String> {
    let asked = headers.get(RANGE)?.to_str().ok()?;
    let range = asked.strip_prefix("bytes=").filter(|range| !range.contains(',') && about.len() > 0)?;
    if let Some(known) = headers.get(IF_RANGE) {
        let modified = httpdate::fmt_http_date(about.modified().ok()?);
        if known.as_bytes() != modified.as_bytes() {
            return None;
        }
    }
    let last = range.strip_prefix('-').and_then(|last| last.parse::<u64>().ok());
    // More than there is means all of it (section 14.1.2).
    Some(if last.is_some_and(|last| last > about.len()) { "bytes=0-".into() } else { asked.into() })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_files_of_the_folder_that_are_not_hidden_are_shown() {
        let dir = tempfile::tempdir().unwrap();
        let site = dir.path().join("site");
        for folder in ["sub", ".git", ".well-known", "empty"] {
            std::fs::create_dir_all(site.join(folder)).unwrap();
        }
        for file in
            ["index.html", "a b", "sub/index.html", ".env", ".git/config", ".well-known/x", "../outside"]
        {
            std::fs::write(site.join(file), file).unwrap();
        }
        symlink("../outside", site.join("out")).unwrap();
        symlink("..", site.join("up")).unwrap();
        symlink("sub", site.join("in")).unwrap();
        symlink(".env", site.join("env")).unwrap();
        symlink(&site, dir.path().join("current")).unwrap();
        let _pipe = std::process::Command::new("mkfifo").arg(site.join("pipe")).status().unwrap();
        for folder in [site, dir.path().join("current")] {
            for path in
                ["/", "/a%20b", "/sub", "/sub/", "//sub", "/in/index.html", "/.well-known/x", "/empty"]
            {
                assert!(find(&folder, path).is_some(), "{path}");
            }
            for path in [
                "/.env",
                "/%2eenv",
                "/env",
                "/.git/",
                "/.git/config",
                "/out",
                "/up/outside",
                "/up",
                "/pipe",
                "/empty/",
                "/nothing",
                "/../outside",
                "/%2e%2e/outside",
                "/%2Fetc/passwd",
                "/a%20b/",
                "/%ff",
                "/%00",
            ] {
                assert!(find(&folder, path).is_none(), "{path}");
            }
        }
    }

    /// What is asked of `ServeDir`: the path, and the range.
    fn settled(path: &str, about: &Metadata, fields: &[(&str, &str)]) -> (String, Option<String>) {
        let request =
            fields.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
        let mut request = request.body(()).unwrap();
        settle(&mut request, about);
        let range = request.headers().get(RANGE).map(|range| range.to_str().unwrap().to_owned());
        (request.uri().to_string(), range)
    }

    #[test]
    fn no_redirect_leads_to_another_host() {
        let about = std::fs::metadata(".").unwrap();
        let path = |path| settled(path, &about, &[]).0;
        assert_eq!(path("//evil.example?a=//b"), "/evil.example?a=//b");
        assert_eq!(path("///evil.example"), "/evil.example");
        assert_eq!(path("/a//b?c"), "/a//b?c");
    }

    /// A download that was resumed after the file had changed was half of each.
    #[test]
    fn a_part_is_sent_where_it_fits_to_the_others() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let about = || file.as_file().metadata().unwrap();
        let range = |fields: &[(&str, &str)]| settled("/", &about(), fields).1;
        assert_eq!(range(&[("range", "bytes=0-")]), None, "nothing is there");
        std::fs::write(file.path(), "hello").unwrap();
        let modified = httpdate::fmt_http_date(about().modified().unwrap());
        for same in ["bytes=2-", "bytes=0-3", "bytes=-5", "bytes=9-"] {
            assert_eq!(range(&[("range", same)]).as_deref(), Some(same));
            assert_eq!(range(&[("range", same), ("if-range", &modified)]).as_deref(), Some(same));
        }
        assert_eq!(range(&[("range", "bytes=-6")]).as_deref(), Some("bytes=0-"));
        for whole in ["bytes=0-1,3-4", "lines=0-1"] {
            assert_eq!(range(&[("range", whole)]), None, "{whole}");
        }
        for other in ["\"etag\"", "Sun, 06 Nov 1994 08:49:37 GMT"] {
            assert_eq!(range(&[("range", "bytes=2-"), ("if-range", other)]), None, "{other}");
        }
    }
}
