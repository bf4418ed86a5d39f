//! The files of the Debian package, which `piko init` fills in so that the package's service can use the result.

use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use piko_units::file::{self, Access};

/// The directory that the service reads.
pub(super) const DIR: &str = "/etc/piko";
/// The service's `StateDirectory`.
pub(super) const DATA_DIR: &str = "/var/lib/piko";
/// The service's `EnvironmentFile`. systemd reads it as root, whereas the node runs as a user of its own.
pub(super) const ENVIRONMENT: &str = "server.env";
/// How deploy/debian/server.yaml begins.
const PLACEHOLDER: &str = "# Configuration of piko-server.service.";
/// The lines of that file that are not comments.
const SETTINGS: [&str; 4] =
    ["proxy:", r#"  trusted_proxies: ["127.0.0.0/8", "::1/128"]"#, "admin:", "  bind_addr: 127.0.0.1:8002"];

/// Whether the file is the package's configuration, and has no setting of the operator's.
pub(super) fn is_placeholder(config: &Path) -> bool {
    if !config.is_file() {
        return false;
    }
    let Ok(text) = std::fs::read_to_string(config) else {
        return false;
    };
    let is_comment = |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#');
    let settings: Vec<&str> = text.lines().filter(|line| !is_comment(line)).collect();
    // An upgrade keeps the file of an earlier package, which has only comments.
    text.starts_with(PLACEHOLDER) && (settings.is_empty() || settings == SETTINGS)
}

/// Adds a cluster secret to the service's environment, unless it has one.
pub(super) fn add_secret(dir: &Path, secret: &str) -> anyhow::Result<()> {
    let path = dir.join(ENVIRONMENT);
    let add = || {
        let mut options = std::fs::OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = options.read(true).append(true).create(true).open(&path)?;
        if std::io::read_to_string(&file)?.lines().any(sets_secret) {
            return Ok(());
        }
        #[cfg(unix)]
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        writeln!(file, "\nPIKO_CLUSTER_SECRET={secret}")
    };
    add().with_context(|| format!("write {}", path.display()))
}

fn sets_secret(line: &str) -> bool {
    line.split_once('=').is_some_and(|(name, value)| {
        matches!(name.trim(), "PIKO_CLUSTER_SECRET" | "PIKO_CLUSTER_SECRET_FILE") && !value.trim().is_empty()
    })
}

/// Replaces the placeholder in one step, and keeps its mode, which lets the service read it whatever the umask.
pub(super) fn replace(config: &Path, text: &str) -> anyhow::Result<()> {
    let temporary = config.with_added_extension("new");
    file::replace(config, &temporary, text.as_bytes(), Access::Unchanged)
        .with_context(|| format!("write {}", config.display()))?;
    Ok(())
}
