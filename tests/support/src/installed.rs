//! Third-party programs, which a machine with only the build tools lacks.

use std::cell::RefCell;
use std::path::PathBuf;

/// Where Debian puts servers. An ordinary user's `PATH` omits these.
const SYSTEM_DIRECTORIES: [&str; 2] = ["/usr/sbin", "/sbin"];

thread_local! {
    static REQUIRED: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
}

/// Skips the current test, by name, unless all these programs are installed.
#[macro_export]
macro_rules! require {
    ($($name:expr),+) => {
        if !$crate::installed::check(&[$($name),+]) {
            return;
        }
    };
}

/// The implementation of [`require!`](crate::require).
pub fn check(names: &[&'static str]) -> bool {
    REQUIRED.with_borrow_mut(|required| required.extend(names));
    let missing: Vec<_> = names.iter().copied().filter(|name| find(name).is_none()).collect();
    if !missing.is_empty() {
        crate::skip(&format!("needs {}, which `make test` installs", missing.join(", ")));
    }
    missing.is_empty()
}

/// Returns the path of a program.
///
/// # Panics
/// If the test has not named it in [`require!`](crate::require), so that the omission shows on every machine.
pub fn installed(name: &str) -> PathBuf {
    assert!(
        REQUIRED.with_borrow(|required| required.contains(&name)),
        "start the test with require!({name:?})"
    );
    find(name).expect("a required program is installed")
}

/// `REDIS_SERVER` may name a replacement for `redis-server`, such as `valkey-server`.
fn find(name: &str) -> Option<PathBuf> {
    let replacement = if name == "redis-server" { std::env::var("REDIS_SERVER").ok() } else { None };
    let name = replacement.as_deref().unwrap_or(name);
    if name.contains('/') {
        return Some(name.into());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(SYSTEM_DIRECTORIES.map(PathBuf::from));
    directories.map(|directory| directory.join(name)).find(|path| path.is_file())
}
