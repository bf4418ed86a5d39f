//! Reading and writing of secrets. They come from a file, standard input or an environment variable, never from an
//! argument, which other local users could see. They are written to files readable only by their owner.

use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use piko_auth::sign;
use piko_units::file::{self, Access};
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

fn exists_message(path: &Path) -> String {
    format!("{} already exists and may be in use: choose another file", path.display())
}

/// Writes a token. An existing token is replaced atomically, since agents read the file when they connect, and keeps
/// its owner and the access of its group. Any other existing file is an error.
pub(crate) fn write_token(path: &Path, text: &str) -> anyhow::Result<()> {
    if !path.exists() {
        return write_new(path, text, true);
    }
    let is_token = |old: String| old.trim().is_empty() || sign::read(&old).is_ok();
    if file::is_stream(path) || !file::read_text(path).is_ok_and(is_token) {
        bail!(exists_message(path));
    }
    // A rename would replace a symbolic link instead of its target.
    let path = &std::fs::canonicalize(path).with_context(|| format!("write {}", path.display()))?;
    let temporary = path.with_added_extension(format!("new-{}", std::process::id()));
    let permissions = || std::fs::metadata(path).map(|metadata| metadata.permissions()).ok();
    let before = permissions();
    file::replace(path, &temporary, text.as_bytes(), Access::NotPublic)
        .with_context(|| format!("write {}", path.display()))?;
    if permissions() != before {
        let _ = writeln!(
            std::io::stderr(),
            "warning: {} is now readable only by its owner; if an agent runs as another user, make that user the \
             file's owner, or give the file that user's group and mode 640",
            path.display()
        );
    }
    Ok(())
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

    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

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

    /// Allows unattended renewal, as from `cron`.
    #[test]
    fn a_token_replaces_a_token_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("agent.token");
        let key = dir.path().join("key");
        let token =
            |claims: &str| format!("eyJhbGciOiJIUzI1NiJ9.{}.c2lnbmVk\n", URL_SAFE_NO_PAD.encode(claims));
        write_token(&file, &token("{}")).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
        write_token(&file, &token(r#"{"exp":1}"#)).unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), token(r#"{"exp":1}"#));
        assert_eq!(
            std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
            0o640,
            "permissions are preserved"
        );
        std::fs::write(&key, "a secret").unwrap();
        assert!(write_token(&key, &token("{}")).unwrap_err().to_string().contains("already exists"));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2, "no temporary file remains");
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&file, &link).unwrap();
        write_token(&link, &token("{}")).unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), token("{}"), "a link's target is replaced");
    }

    #[test]
    fn a_new_token_is_not_readable_by_all_users() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("agent.token");
        let token = "eyJhbGciOiJIUzI1NiJ9.e30.c2lnbmVk\n";
        for old in ["", token] {
            std::fs::write(&file, old).unwrap();
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
            write_token(&file, token).unwrap();
            assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600, "{old:?}");
        }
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
