//! The file of `piko token new --out`. A renewal must leave it readable by the agent, and by nobody new.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use anyhow::{Context as _, bail};
use piko_auth::sign;
use piko_units::file::{self, Access, Kept};

use crate::commands::support::secrets::{exists_message, write_new};

/// Writes a token. An existing token is replaced atomically, since agents read the file when they connect. Any other
/// existing file is an error.
pub(super) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    let shown = path.display();
    if !path.exists() {
        return write_new(path, text, true);
    }
    if !is_replaceable(path).with_context(|| format!("read {shown} to check that it holds a token"))? {
        bail!("{}; only a file that is empty or holds a token is replaced", exists_message(path));
    }

    let kept = replace(path, text)
        .with_context(|| format!("replace {shown} with a new file in the same directory"))?;
    let change = match kept {
        Kept::Everything => return Ok(()),
        Kept::GroupAccess => "now belongs to you, since only root can keep its owner",
        Kept::OwnerAccess => "is now readable only by its owner",
    };
    let advice = "an agent that runs as another user needs the file to have mode 640, and a group that both users are in";
    let _ = writeln!(io::stderr(), "warning: {shown} {change}; {advice}");
    Ok(())
}

/// Whether a file is empty or holds a token.
fn is_replaceable(path: &Path) -> io::Result<bool> {
    if file::is_stream(path) {
        return Ok(false);
    }
    match file::read_text(path) {
        Ok(old) => Ok(old.trim().is_empty() || sign::read(&old).is_ok()),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        Err(_) => Ok(false),
    }
}

fn replace(path: &Path, text: &str) -> io::Result<Kept> {
    // A rename would replace a symbolic link instead of its target.
    let path = fs::canonicalize(path)?;
    let temporary = path.with_added_extension(format!("new-{}", std::process::id()));
    file::replace(&path, &temporary, text.as_bytes(), Access::UnchangedUnlessPublic)
}

#[cfg(unix)]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    fn token(claims: &str) -> String {
        format!("eyJhbGciOiJIUzI1NiJ9.{}.c2lnbmVk\n", URL_SAFE_NO_PAD.encode(claims))
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    /// Allows unattended renewal, as from `cron`.
    #[test]
    fn a_token_replaces_a_token_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("agent.token");
        let key = dir.path().join("key");
        write(&file, &token("{}")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        write(&file, &token(r#"{"exp":1}"#)).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), token(r#"{"exp":1}"#));
        assert_eq!(mode(&file), 0o640, "permissions are preserved");
        fs::write(&key, "a secret").unwrap();
        assert!(write(&key, &token("{}")).unwrap_err().to_string().contains("already exists"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "no temporary file remains");
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&file, &link).unwrap();
        write(&link, &token("{}")).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), token("{}"), "a link's target is replaced");
    }

    #[test]
    fn a_new_token_is_not_readable_by_all_users() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("agent.token");
        for old in [String::new(), token("{}")] {
            fs::write(&file, &old).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
            assert_eq!(replace(&file, &token("{}")).unwrap(), Kept::OwnerAccess);
            assert_eq!(mode(&file), 0o600, "{old:?}");
        }
    }
}
