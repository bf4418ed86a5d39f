//! The spelling of header names over HTTP/1.1. HTTP/2 has lowercased them in the tunnel, but PHP scripts and small
//! devices look for `Authorization` and `Content-Length`.

/// How a request's header names are written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum HeaderCase {
    /// Names are written as Go writes them, such as `Content-Type`. Piko's own `x-piko-*` headers stay in lowercase.
    #[default]
    Capitalized,
    /// Names are written in lowercase, such as `content-type`.
    Lower,
}

impl HeaderCase {
    /// Appends a header line. `name` is in lowercase.
    #[inline]
    pub(super) fn write(self, out: &mut Vec<u8>, name: &str, value: &[u8]) {
        self.write_name(out, name);
        out.extend_from_slice(value);
        out.extend_from_slice(b"\r\n");
    }

    /// Appends a header's name and the colon and space after it.
    #[inline]
    pub(super) fn write_name(self, out: &mut Vec<u8>, name: &str) {
        let start = out.len();
        out.extend_from_slice(name.as_bytes());
        if self == HeaderCase::Capitalized && !name.starts_with("x-piko-") {
            let words = out[start..].split_mut(|byte| *byte == b'-');
            for initial in words.filter_map(<[u8]>::first_mut) {
                initial.make_ascii_uppercase();
            }
            // Some devices need the spelling of RFC 6455.
            if name.starts_with("sec-websocket-") {
                out[start + "Sec-Web".len()] = b'S';
            }
        }
        out.extend_from_slice(b": ");
    }
}
