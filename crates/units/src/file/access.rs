//! Who may read a file that replaces another. Nobody gains access by the replacement.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Who may read a file after [`replace`](super::replace()) has written it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// Only the owner may read the file. On Windows, it inherits the permissions of its directory.
    Private,
    /// The file must exist already. It keeps its owner, group and permissions, as far as this process may set them.
    Unchanged,
    /// The file is treated as with `Unchanged`, but becomes private if all users had access to it.
    UnchangedUnlessPublic,
}

/// What a new file has in common with the one that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kept {
    /// The same users have access to the file.
    Everything,
    /// The file has a new owner, since only root can give a file to another user.
    GroupAccess,
    /// Only the owner can read the file. That was asked for, or the file's group could not be kept.
    OwnerAccess,
}

/// Applies `access` to `new`, which must be private so far, and which is about to replace `old`.
pub(super) fn apply(access: Access, old: &Path, new: &File) -> io::Result<Kept> {
    if access == Access::Private {
        return Ok(Kept::OwnerAccess);
    }
    copy_access(access, old, new)
}

#[cfg(unix)]
fn copy_access(access: Access, old: &Path, new: &File) -> io::Result<Kept> {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};

    let metadata = fs::metadata(old)?;
    // A member of the group may set the group but not the owner, so each is tried by itself.
    let has_same_group = fchown(new, None, Some(metadata.gid())).is_ok();
    let has_same_owner = fchown(new, Some(metadata.uid()), None).is_ok();

    let group_bits = (metadata.mode() >> 3) & 0o7;
    let other_bits = metadata.mode() & 0o7;
    let would_open_to_another_group = !has_same_group && group_bits & !other_bits != 0;
    let would_stay_public = access == Access::UnchangedUnlessPublic && other_bits != 0;
    if would_open_to_another_group || would_stay_public {
        new.set_permissions(fs::Permissions::from_mode(metadata.mode() & 0o700))?;
        return Ok(Kept::OwnerAccess);
    }

    #[cfg(target_os = "linux")]
    copy_acl(old, new)?;
    new.set_permissions(metadata.permissions())?;
    Ok(if has_same_owner { Kept::Everything } else { Kept::GroupAccess })
}

#[cfg(not(unix))]
fn copy_access(_access: Access, old: &Path, new: &File) -> io::Result<Kept> {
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

#[cfg(target_os = "linux")]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use rustix::fs::{XattrFlags, getxattr, setxattr};

    use super::*;
    use crate::file::replace;

    fn rewrite(path: &Path) {
        replace(path, &path.with_added_extension("new"), "new".as_bytes(), Access::Unchanged).unwrap();
    }

    #[test]
    fn a_replaced_file_keeps_its_acl_and_inherits_none() {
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
        fs::write(&with_acl, "old").unwrap();
        fs::write(&plain, "old").unwrap();
        fs::set_permissions(&plain, fs::Permissions::from_mode(0o640)).unwrap();
        if let Err(error) = setxattr(&with_acl, ACL, &acl, XattrFlags::empty()) {
            return piko_test_support::skip(&format!("cannot set an ACL: {error}"));
        }
        rewrite(&with_acl);
        assert_eq!(acl_of(&with_acl), Some(acl.clone()));

        setxattr(dir.path(), "system.posix_acl_default", &acl, XattrFlags::empty()).unwrap();
        rewrite(&plain);
        assert_eq!(acl_of(&plain), None);
        assert_eq!(fs::metadata(&plain).unwrap().permissions().mode() & 0o777, 0o640);
    }
}
