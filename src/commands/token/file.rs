//! The file of `piko token new --out`. A renewal must leave it readable by the agent, and by nobody new.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use anyhow::{Context as _, bail};
use piko_auth::sign;
use piko_units::file;

use crate::commands::support::secrets::{exists_message, write_new};

/// What a renewed file has in common with the one that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(unix), expect(dead_code, reason = "only Unix has owners and modes"))]
enum Kept {
    Everything,
    /// The file has a new owner, since only root can give a file to another user.
    GroupAccess,
    /// Only the owner can read the file, because all users could, or because its group could not be kept.
    OwnerAccess,
}

/// Writes a token. An existing token is replaced atomically, since agents read the file when they connect. Any other
/// existing file is an error.
pub(super) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    let shown = path.display();
    if !path.exists() {
        return write_new(path, text, true);
    }
    if !is_replaceable(path).with_context(|| format!("read {shown} to check that it holds a token"))? {
        bail!(exists_message(path));
    }

    let kept = replace(path, text)
        .with_context(|| format!("replace {shown} with a new file in the same directory"))?;
    let change = match kept {
        Kept::Everything => return Ok(()),
        Kept::GroupAccess => "now belongs to you, since only root can keep its owner",
        Kept::OwnerAccess => "is now readable only by its owner",
    };
    let advice = "an agent that runs as another user needs the file to have that user's group and mode 640";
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
    file::replace_with(&path, &temporary, text.as_bytes(), |new| copy_access(&path, new))
}

#[cfg(unix)]
fn copy_access(old: &Path, new: &File) -> io::Result<Kept> {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};

    let metadata = fs::metadata(old)?;
    // A member of the group may set the group but not the owner, so each is tried by itself.
    let has_same_group = fchown(new, None, Some(metadata.gid())).is_ok();
    let has_same_owner = fchown(new, Some(metadata.uid()), None).is_ok();

    let is_public = metadata.mode() & 0o007 != 0;
    let would_open_to_another_group = metadata.mode() & 0o070 != 0 && !has_same_group;
    if is_public || would_open_to_another_group {
        new.set_permissions(fs::Permissions::from_mode(metadata.mode() & 0o700))?;
        return Ok(Kept::OwnerAccess);
    }

    #[cfg(target_os = "linux")]
    copy_acl(old, new)?;
    new.set_permissions(metadata.permissions())?;
    Ok(if has_same_owner { Kept::Everything } else { Kept::GroupAccess })
}

#[cfg(not(unix))]
fn copy_access(old: &Path, new: &File) -> io::Result<Kept> {
    new.set_permissions(fs::metadata(old)?.permissions())?;
    Ok(Kept::Everything)
}

/// The extended attribute that holds a file's POSIX access control list.
#[cfg(target_os = "linux")]
const ACL: &str = "system.posix_acl_access";

/// Gives the new file the old one's ACL, or none. With an ACL, a mode's group bits are the mask of its entries, so the
/// mode alone would grant them to the file's group, or to the users in the directory's default ACL.
#[cfg(target_os = "linux")]
fn copy_acl(old: &Path, new: &File) -> io::Result<()> {
    use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr};
    use rustix::io::Errno;

    /// The size of the largest extended attribute (`XATTR_SIZE_MAX`).
    const MAX_SIZE: usize = 64 << 10;

    let mut acl = vec![0; MAX_SIZE];
    let copied = match getxattr(old, ACL, &mut acl[..]) {
        Ok(length) => fsetxattr(new, ACL, &acl[..length], XattrFlags::empty()),
        Err(Errno::NODATA) => match fremovexattr(new, ACL) {
            Err(Errno::NODATA) => Ok(()),
            removed => removed,
        },
        // The file system has no ACLs.
        Err(Errno::NOTSUP) => Ok(()),
        Err(error) => Err(error),
    };
    Ok(copied?)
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

    #[cfg(target_os = "linux")]
    #[test]
    fn a_renewal_keeps_the_acl_and_inherits_none() {
        use rustix::fs::{XattrFlags, getxattr, setxattr};

        // This is `u::rw,u:UID:r,g::-,m::r,o::-` in the format of Linux's `posix_acl_xattr.h`: the version, and then
        // each entry's tag, permissions and ID.
        let user = rustix::process::geteuid().as_raw();
        let entries: [(u16, u16, u32); 5] =
            [(1, 6, !0), (2, 4, user), (4, 0, !0), (0x10, 4, !0), (0x20, 0, !0)];
        let mut acl = 2_u32.to_le_bytes().to_vec();
        for (tag, permissions, id) in entries {
            acl.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
        }
        let acl_of = |path: &Path| {
            let mut buffer = [0; 256];
            getxattr(path, ACL, &mut buffer[..]).ok().map(|length| buffer[..length].to_vec())
        };

        let dir = tempfile::tempdir().unwrap();
        let [with_acl, plain] = ["with-acl", "plain"].map(|name| dir.path().join(name));
        write(&with_acl, &token("{}")).unwrap();
        write(&plain, &token("{}")).unwrap();
        fs::set_permissions(&plain, fs::Permissions::from_mode(0o640)).unwrap();
        if let Err(error) = setxattr(&with_acl, ACL, &acl, XattrFlags::empty()) {
            return piko_test_support::skip(&format!("cannot set an ACL: {error}"));
        }
        write(&with_acl, &token("{}")).unwrap();
        assert_eq!(acl_of(&with_acl), Some(acl.clone()));

        setxattr(dir.path(), "system.posix_acl_default", &acl, XattrFlags::empty()).unwrap();
        write(&plain, &token("{}")).unwrap();
        assert_eq!((acl_of(&plain), mode(&plain)), (None, 0o640));
    }
}
