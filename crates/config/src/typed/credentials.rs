//! Copies of private files that systemd passes to a service (systemd.exec(5), "Credentials").
//!
//! A copy is named after the path that the configuration gives, and stands in for that path only. Once the configuration
//! names another file, the copy is ignored, so a unit cannot keep an old secret in use.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

/// The name of the credential that stands in for a path, as the configuration writes it. No two paths share a name.
pub fn credential_name(written: &Path) -> String {
    let mut name = "path-".to_owned();
    for &byte in written.as_os_str().as_encoded_bytes() {
        match byte {
            b'/' => name.push('_'),
            b'.' | b'-' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => name.push(char::from(byte)),
            _ => write!(name, "+{byte:02x}").expect("writing to a string cannot fail"),
        }
    }
    name
}

/// The copy that this process has been given for a path, if any.
pub(super) fn copy_of(written: &Path) -> Option<PathBuf> {
    let dir = PathBuf::from(std::env::var_os("CREDENTIALS_DIRECTORY")?);
    Some(dir.join(credential_name(written))).filter(|copy| copy.is_file())
}
