//! Validation of the cluster secret: `cluster.secret` and `cluster.secret_file`.

use std::path::Path;

/// Minimum secret length in bytes: 128 bits if random.
pub(crate) const MIN_SECRET: usize = 16;

/// An unusable cluster secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// Empty or only whitespace.
    #[error("is empty; use {MIN_SECRET} bytes or more, for example from `openssl rand -base64 32`")]
    Empty,
    /// Shorter than [`MIN_SECRET`]. Holds the actual length.
    #[error("has {0} bytes; use {MIN_SECRET} bytes or more, for example from `openssl rand -base64 32`")]
    Short(usize),
    /// Its file cannot be read.
    #[error("{0}")]
    File(#[from] std::io::Error),
    /// Argon2id failed, for example because it could not allocate 64 MiB.
    #[error("key derivation failed: {0}")]
    Stretch(String),
}

/// Validates a secret without deriving a key.
///
/// # Errors
/// If it is too short.
pub(crate) fn check(secret: &str) -> Result<(), SecretError> {
    match secret.trim().len() {
        0 => Err(SecretError::Empty),
        short if short < MIN_SECRET => Err(SecretError::Short(short)),
        _ => Ok(()),
    }
}

/// Reads a secret from a file and trims surrounding whitespace.
///
/// # Errors
/// If it cannot be read or is too short.
pub(crate) fn read(path: &Path) -> Result<String, SecretError> {
    let text = piko_units::file::read_secret(path)?;
    check(&text)?;
    Ok(text)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn short_and_empty_secrets_are_refused() {
        for (secret, fits) in
            [("", false), (" \n", false), ("123456789012345", false), ("1234567890123456", true)]
        {
            assert_eq!(check(secret).is_ok(), fits, "{secret:?}");
        }
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        std::fs::write(&file, "\n").unwrap();
        assert!(matches!(read(&file), Err(SecretError::Empty)));
        std::fs::write(&file, "a secret of the tests\n").unwrap();
        assert_eq!(read(&file).unwrap(), "a secret of the tests");
    }
}
