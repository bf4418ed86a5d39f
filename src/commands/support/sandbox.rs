//! The files that a service can read under the systemd units in deploy/systemd.

use std::path::Path;

use anyhow::bail;

/// Directories that the units hide from the service (`ProtectHome`, `PrivateTmp`).
const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// Fails if the unit's sandbox hides `path` from the service. The error suggests copying it to `suggestion`.
pub(crate) fn check_visible(path: &Path, suggestion: &str) -> anyhow::Result<()> {
    // A missing file is reported when it is read.
    let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if HIDDEN.iter().any(|dir| real.starts_with(dir)) {
        bail!(
            "{} is hidden from services, like everything under {}: copy it to {suggestion}",
            real.display(),
            HIDDEN.join(", ")
        );
    }
    Ok(())
}

/// Whether `path` is a file that the service's dynamic user may not read, by its mode or that of a directory above it.
pub(crate) fn is_private(path: &Path) -> bool {
    let Ok(real) = path.canonicalize() else { return false };
    real.is_file()
        && (denies_others(&real, 0o004) || real.ancestors().skip(1).any(|dir| denies_others(dir, 0o001)))
}

#[cfg(unix)]
fn denies_others(path: &Path, permission: u32) -> bool {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::metadata(path).is_ok_and(|meta| meta.permissions().mode() & permission == 0)
}

#[cfg(not(unix))]
fn denies_others(_: &Path, _: u32) -> bool {
    false
}
