//! Protection of in-memory keys and tokens from other processes of the same user.

use piko_config::DUMPABLE;
use tracing::warn;

/// Disables core dumps, and allows only root to attach to this process or read its memory and environment
/// (`PR_SET_DUMPABLE`, prctl(2)). `RLIMIT_CORE` is not enough: it is ignored if `core_pattern` pipes dumps to a
/// program.
///
/// The cost is no core dump after a crash, and no `gdb` or `strace` as the same user. A panic still logs its location.
pub(crate) fn protect_secrets() {
    if std::env::var(DUMPABLE).is_ok_and(|value| value == "true") {
        return warn!("{DUMPABLE} is set: core dumps and debuggers can expose the keys and tokens in memory");
    }
    if let Err(e) = disable_core_dumps() {
        warn!(error = %e, "cannot disable core dumps");
    }
}

#[cfg(target_os = "linux")]
fn disable_core_dumps() -> rustix::io::Result<()> {
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)
}

/// macOS does not pipe core dumps to programs, and debuggers need the user's consent.
#[cfg(all(unix, not(target_os = "linux")))]
fn disable_core_dumps() -> rustix::io::Result<()> {
    use rustix::process::{Resource, Rlimit, setrlimit};
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })
}

/// Windows stores crash dumps in a directory that is private to the user.
#[cfg(windows)]
fn disable_core_dumps() -> std::io::Result<()> {
    Ok(())
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use rustix::process::DumpableBehavior;

    use super::*;

    #[test]
    fn disables_core_dumps() {
        protect_secrets();
        assert!(matches!(rustix::process::dumpable_behavior(), Ok(DumpableBehavior::NotDumpable)));
    }
}
