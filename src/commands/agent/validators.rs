//! A file's `ETag` and `Last-Modified`, and conditional requests (RFC 9110, section 13).
//!
//! A modification time alone does not identify a version: Nix, reproducible builds and `cp -p` give different contents the
//! same one. The inode's change time cannot be set, so it is part of every comparison.

use std::fs::Metadata;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName};

/// The validators of one version of a file. Times are seconds since 1970.
pub(super) struct Validators {
    pub(super) etag: String,
    /// `None` before 1970, in the future, and within the current second, in which the file may change again.
    modified: Option<u64>,
    changed: u64,
}

impl Validators {
    pub(super) fn new(file: &Metadata, now: SystemTime) -> Validators {
        let mut hasher = DefaultHasher::new();
        (file.ino(), file.len(), file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec())
            .hash(&mut hasher);
        Validators {
            etag: format!("\"{:016x}\"", hasher.finish()),
            modified: u64::try_from(file.mtime()).ok().filter(|modified| Some(*modified) < seconds(now)),
            changed: u64::try_from(file.ctime()).unwrap_or_default(),
        }
    }

    pub(super) fn last_modified(&self) -> Option<String> {
        self.modified.map(|modified| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(modified)))
    }

    /// 304 or 412 if a precondition of a GET or HEAD is false (section 13.2.2).
    pub(super) fn failed_precondition(&self, request: &HeaderMap) -> Option<StatusCode> {
        let unchanged = match request.contains_key(header::IF_MATCH) {
            true => tags(request, header::IF_MATCH).any(|tag| tag == "*" || tag == self.etag),
            false => date(request, header::IF_UNMODIFIED_SINCE).is_none_or(|since| self.changed <= since),
        };
        if !unchanged {
            return Some(StatusCode::PRECONDITION_FAILED);
        }
        let cached = match request.contains_key(header::IF_NONE_MATCH) {
            true => tags(request, header::IF_NONE_MATCH)
                .any(|tag| tag == "*" || tag.trim_start_matches("W/") == self.etag),
            false => self.is_identified_by(date(request, header::IF_MODIFIED_SINCE)),
        };
        cached.then_some(StatusCode::NOT_MODIFIED)
    }

    /// Whether the parts that the client already has, if any, are of this version (section 13.1.5).
    pub(super) fn permits_range(&self, request: &HeaderMap) -> bool {
        request.get(header::IF_RANGE).is_none_or(|known| *known == self.etag)
            || self.is_identified_by(date(request, header::IF_RANGE))
    }

    /// A date identifies this version only if the file has not been touched since: a later date may be that of a newer
    /// version that was rolled back.
    fn is_identified_by(&self, date: Option<u64>) -> bool {
        date == Some(self.changed) && date == self.modified
    }
}

fn tags(request: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = request.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

fn date(request: &HeaderMap, name: HeaderName) -> Option<u64> {
    seconds(httpdate::parse_http_date(request.get(name)?.to_str().ok()?).ok()?)
}

fn seconds(time: SystemTime) -> Option<u64> {
    time.duration_since(UNIX_EPOCH).ok().map(|since| since.as_secs())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn headers(fields: &[(&'static str, &str)]) -> HeaderMap {
        fields.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect()
    }

    #[test]
    fn preconditions() {
        const DATE: &str = "Thu, 01 Jan 1970 00:00:10 GMT";
        const EARLIER: &str = "Thu, 01 Jan 1970 00:00:09 GMT";
        const LATER: &str = "Thu, 01 Jan 1970 00:00:11 GMT";
        // The last two columns: a file written at DATE, and one put in place later with that modification time.
        for (fields, written, restored) in [
            (&[][..], 200, 200),
            (&[("if-none-match", "\"b\", W/\"a\"")], 304, 304),
            (&[("if-none-match", "*")], 304, 304),
            (&[("if-none-match", "\"b\""), ("if-modified-since", DATE)], 200, 200),
            (&[("if-modified-since", DATE)], 304, 200),
            (&[("if-modified-since", EARLIER)], 200, 200),
            (&[("if-modified-since", LATER)], 200, 200),
            (&[("if-modified-since", "never")], 200, 200),
            (&[("if-match", "\"a\""), ("if-unmodified-since", EARLIER)], 200, 200),
            (&[("if-match", "W/\"a\"")], 412, 412),
            (&[("if-unmodified-since", DATE)], 200, 412),
        ] {
            let statuses = [10, 11].map(|changed| {
                let file = Validators { etag: "\"a\"".into(), modified: Some(10), changed };
                file.failed_precondition(&headers(fields)).map_or(200, |status| status.as_u16())
            });
            assert_eq!(statuses, [written, restored], "{fields:?}");
        }
        for (known, expected) in [
            ("\"a\"", [true, true]),
            ("W/\"a\"", [false, false]),
            (DATE, [true, false]),
            (LATER, [false, false]),
        ] {
            let permitted = [10, 11].map(|changed| {
                let file = Validators { etag: "\"a\"".into(), modified: Some(10), changed };
                file.permits_range(&headers(&[("if-range", known)]))
            });
            assert_eq!(permitted, expected, "{known}");
        }
    }

    #[test]
    fn last_modified_is_sent_for_past_seconds_since_1970() {
        let file = tempfile::tempfile().unwrap();
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let last_modified = |modified| {
            file.set_modified(modified).unwrap();
            Validators::new(&file.metadata().unwrap(), at(100)).last_modified()
        };
        assert_eq!(last_modified(at(99)).unwrap(), "Thu, 01 Jan 1970 00:01:39 GMT");
        for modified in [at(100), at(1 << 31), UNIX_EPOCH - Duration::from_secs(3600)] {
            assert_eq!(last_modified(modified), None, "{modified:?}");
        }
    }
}
