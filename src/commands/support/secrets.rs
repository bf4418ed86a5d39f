//! Reading and writing of secrets. They come from a file, standard input or an environment variable, never from an
//! argument, which other local users could see. They are written to files readable only by their owner.

use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use piko_auth::sign;
use piko_units::file;
use rand::TryRng as _;
use rand::rngs::SysRng;

/// Generates 32 random bytes in base64, like `openssl rand -base64 32`.
pub(crate) fn random() -> anyhow::Result<String> {
    let mut bytes = [0; 32];
    SysRng.try_fill_bytes(&mut bytes).context("the system's random number generator failed")?;
    Ok(STANDARD.encode(bytes))
}

/// Reads a file, or standard input for `-`.
pub(crate) fn read(file: &str) -> anyhow::Result<String> {
    // The error below would print it.
    if sign::read(file).is_ok() {
        bail!("expected a file name, not a token; pass the file that contains it, or - for standard input");
    }
    let name = if file == "-" { "standard input" } else { file };
    file::read_secret(Path::new(file)).with_context(|| format!("read {name}"))
}

/// Creates a set of files, each given as `(path, text, private)`. If one exists or cannot be written, none are created,
/// since half of a key pair is useless.
pub(crate) fn write_all_new(files: &[(&Path, &str, bool)]) -> anyhow::Result<()> {
    if let Some((path, ..)) = files.iter().find(|(path, ..)| path.exists()) {
        bail!(exists_message(path));
    }
    for (n, (path, text, private)) in files.iter().enumerate() {
        if let Err(e) = write_new(path, text, *private) {
            for (written, ..) in &files[..n] {
                let _ = std::fs::remove_file(written);
            }
            return Err(e);
        }
    }
    Ok(())
}

pub(crate) fn exists_message(path: &Path) -> String {
    format!("{} already exists and may be in use: choose another file", path.display())
}

/// Creates a file, failing if it exists. `private` makes it readable only by its owner; on Windows it inherits the
/// directory's permissions.
pub(crate) fn write_new(path: &Path, text: &str, private: bool) -> anyhow::Result<()> {
    let mut options = std::fs::OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, if private { 0o600 } else { 0o644 });
    #[cfg(not(unix))]
    let _ = private;
    let opened = options.write(true).create_new(true).open(path);
    let mut file = match opened {
        Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists => bail!(exists_message(path)),
        opened => opened.with_context(|| format!("write {}", path.display()))?,
    };
    // Remove a partial file, as on a full disk, which would block the next attempt.
    let written = file.write_all(text.as_bytes()).inspect_err(|_| drop(std::fs::remove_file(path)));
    written.with_context(|| format!("write {}", path.display()))
}

/// Parses a duration, also accepting days (`30d`). 0 means no expiry.
pub(crate) fn parse_lifetime(text: &str) -> Result<std::time::Duration, String> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok());
    match days {
        Some(days) => Ok(std::time::Duration::from_secs(u64::from(days) * 24 * 3600)),
        None => match text.parse::<piko_units::HumanDuration>() {
            Ok(duration) => Ok(duration.get()),
            Err(_) => Err(format!(
                "{text:?} is not a valid duration; use a value like 90d, 12h or 30m, or 0 for no expiry"
            )),
        },
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn secret_is_private_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        write_new(&file, "one", true).unwrap();
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let again = write_new(&file, "two", true).unwrap_err().to_string();
        assert!(again.contains("already exists"), "{again}");
        assert_eq!(read(file.to_str().unwrap()).unwrap(), "one");
        assert!(random().unwrap().len() >= 32 && random().unwrap() != random().unwrap());
    }

    /// An existing private key must not end up next to the public key of a different pair.
    #[test]
    fn related_files_are_created_all_or_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let [key, public] = ["key", "key.pub"].map(|name| dir.path().join(name));
        let pair = [(&*public, "public", false), (&*key, "private", true)];
        std::fs::write(&key, "old").unwrap();
        assert!(write_all_new(&pair).unwrap_err().to_string().contains("already exists"));
        assert!(!public.exists());
        std::fs::remove_file(&key).unwrap();
        write_all_new(&pair).unwrap();
        assert_eq!(read(key.to_str().unwrap()).unwrap(), "private");
    }

    #[test]
    fn a_lifetime_may_be_days() {
        assert_eq!(parse_lifetime("2d").unwrap().as_secs(), 2 * 24 * 3600);
        assert_eq!(parse_lifetime("90m").unwrap().as_secs(), 90 * 60);
        assert!(parse_lifetime("0").unwrap().is_zero());
        assert!(parse_lifetime("soon").unwrap_err().contains("90d"));
    }
}
