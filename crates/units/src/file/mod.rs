//! File reader for secrets, tokens, keys, certificates, logins and configuration.
//!
//! Every such file goes through this module, so all of them accept the same input:
//!
//! - UTF-8 with or without a byte order mark, and UTF-16 as PowerShell's `>` writes it.
//! - `-` for standard input, and pipes such as `/dev/stdin` or `<(command)`. A pipe can be read only once, so its
//!   content is cached for the life of the process.
//! - A leading `~` for the home directory.
//!
//! [`replace`] is the counterpart for writing a file that others may be reading.

mod access;
mod encoding;
mod fingerprint;
mod path;
mod replace;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

pub use access::{Access, Kept};
pub use fingerprint::Fingerprint;
use path::is_stdin;
pub use path::{expand_home, is_stream};
pub use replace::replace;

/// Default size limit in bytes. The largest ordinary input, a system CA bundle, is about 250 KiB.
pub const MAX_SIZE: u64 = 4 << 20;

/// Reads a text file of at most [`MAX_SIZE`] bytes.
///
/// # Errors
/// If the file is unreadable, too large, or not in a supported encoding. The error never quotes the content.
pub fn read_text(path: &Path) -> io::Result<String> {
    read_text_limited(path, MAX_SIZE)
}

/// Like [`read_text`], with a size limit of `max_size` bytes.
///
/// # Errors
/// As [`read_text`]. An oversized file has the kind [`io::ErrorKind::FileTooLarge`].
pub fn read_text_limited(path: &Path, max_size: u64) -> io::Result<String> {
    encoding::validate(encoding::to_utf8(read_raw(path, max_size)?)?)
}

/// Reads a secret: surrounding whitespace is removed and CRLF becomes LF.
///
/// # Errors
/// As [`read_text`].
pub fn read_secret(path: &Path) -> io::Result<String> {
    Ok(read_text(path)?.trim().replace("\r\n", "\n"))
}

/// Reads a PEM file. Comments between the sections may be in any encoding, and each of several concatenated files may
/// start with a byte order mark.
///
/// # Errors
/// If the file is unreadable or too large.
pub fn read_pem(path: &Path) -> io::Result<String> {
    let bytes = encoding::to_utf8(read_raw(path, MAX_SIZE)?)?;
    Ok(String::from_utf8_lossy(&bytes).replace('\u{FEFF}', ""))
}

fn read_raw(path: &Path, max_size: u64) -> io::Result<Vec<u8>> {
    static STREAMS: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());
    let read_file = || read_limited(File::open(expand_home(path))?, max_size);
    if !is_stream(path) {
        return read_file();
    }
    let stdin = is_stdin(path);
    let key = if stdin { Path::new("-") } else { path };
    // Held during the read, so that two readers cannot split the stream between them.
    let mut streams = STREAMS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(bytes) = streams.get(key) {
        return Ok(bytes.clone());
    }
    let bytes = if stdin { read_limited(io::stdin(), max_size)? } else { read_file()? };
    streams.insert(key.to_owned(), bytes.clone());
    Ok(bytes)
}

fn read_limited(source: impl Read, max_size: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(max_size.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_size {
        let message =
            format!("larger than the limit of {}; is it the right file?", crate::ByteSize(max_size));
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn saved<T>(bytes: &[u8], read: fn(&Path) -> io::Result<T>) -> Result<T, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        read(file.path()).map_err(|e| e.to_string())
    }

    fn encodings(text: &str) -> Vec<Vec<u8>> {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        let marked = format!("\u{FEFF}{text}");
        let forms = |text: &str| [text.into(), utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes)];
        forms(text).into_iter().chain(forms(&marked)).collect()
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "a: ä\r\nb: 😀\r\n";
        for bytes in encodings(text) {
            assert_eq!(saved(&bytes, read_text).unwrap(), text, "{bytes:?}");
            assert_eq!(saved(&bytes, read_pem).unwrap(), text, "{bytes:?}");
            assert_eq!(saved(&bytes, read_secret).unwrap(), "a: ä\nb: 😀", "{bytes:?}");
        }
        assert_eq!(saved(b"", read_text).unwrap(), "");
    }

    #[test]
    fn invalid_encodings_name_the_line_and_the_remedy() {
        assert!(saved(b"a: b\nc: \xE4\n", read_text).unwrap_err().starts_with("line 2 "));
        assert!(saved(b"\xFF\xFEa", read_text).unwrap_err().contains("save the file as UTF-8"));
    }

    #[test]
    fn pem_tolerates_latin1_comments_and_inner_byte_order_marks() {
        let text = saved(b"# M\xFCller\nfirst\n\xEF\xBB\xBFsecond\n", read_pem).unwrap();
        assert!(text.ends_with("\nfirst\nsecond\n"), "{text}");
    }

    #[test]
    fn the_size_limit_is_exact() {
        assert_eq!(saved(b"1234", |path| read_text_limited(path, 4)).unwrap(), "1234");
        assert!(saved(b"12345", |path| read_text_limited(path, 4)).unwrap_err().contains("limit"));
    }

    #[cfg(unix)]
    #[test]
    fn a_pipe_is_read_once_and_an_endless_device_is_refused() {
        use std::io::Write as _;
        use std::os::fd::AsRawFd as _;
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(b"token\n").unwrap();
        drop(writer);
        let path = PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd()));
        assert_eq!(read_secret(&path).unwrap(), "token");
        assert_eq!(read_secret(&path).unwrap(), "token");
        assert_eq!(read_text(Path::new("/dev/zero")).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn only_a_leading_tilde_component_is_expanded() {
        let home = std::env::home_dir().unwrap();
        assert_eq!(expand_home(Path::new("~/piko/token")), home.join("piko/token"));
        for path in ["~other/token", "a/~/token", "token"] {
            assert_eq!(expand_home(Path::new(path)), Path::new(path));
        }
    }
}
