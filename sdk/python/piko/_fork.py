"""The closing of inherited sockets in a forked child, which would keep a dead parent's tunnels open."""

import contextlib
import os
import stat

from . import _native


def install() -> None:
    os.register_at_fork(
        before=_native.before_fork, after_in_parent=_native.after_fork_in_parent, after_in_child=_close_inherited
    )


def _close_inherited() -> None:
    for descriptor, inode in _native.after_fork_in_child():
        with contextlib.suppress(OSError):  # closed before the fork
            status = os.fstat(descriptor)
            # Their owner is a thread that the child does not have, so nothing closes them again.
            if stat.S_ISSOCK(status.st_mode) and status.st_ino == inode:
                os.close(descriptor)
