//! Settings that a node's systemd unit pins with a variable, which overrides later edits of the configuration file.
//!
//! Every unit pins `data_dir`. Those that releases up to 0.6.0 have installed also pin `cluster.secret_file` to a copy of
//! the file that the configuration named at the time.

use std::path::{Component, Path, PathBuf};

use piko_config::{Flags, PathSetting, check_all, escape};
use piko_gateway::config::Config;
use piko_units::file::read_secret;
use tracing::warn;

use super::exit::BadConfig;

const SECRET_KEY: &str = "cluster.secret_file";
const SECRET_VARIABLE: &str = "PIKO_CLUSTER_SECRET_FILE";
const DATA_DIR_VARIABLE: &str = "PIKO_DATA_DIR";
/// The value of [`SECRET_VARIABLE`] in such a unit, and the start of the line that names the copy's source.
const COPY: &str = "/run/credentials/piko-server.service/cluster.secret";
const LOAD_CREDENTIAL: &str = "LoadCredential=cluster.secret:";
const UNIT: &str = "/etc/systemd/system/piko-server.service";
const DROP_INS: &str = "/etc/systemd/system/piko-server.service.d";

/// Fails if a variable keeps a cluster secret in use that the file has replaced, and warns about other overridden paths.
pub(crate) fn check(flags: &Flags<Config>, config: &Config) -> Result<(), BadConfig> {
    let secret = from_variable(SECRET_VARIABLE, config.cluster.secret_file.as_deref());
    let data_dir = from_variable(DATA_DIR_VARIABLE, config.data_dir.as_deref());
    let Some(file) = flags.path().map(PathBuf::from).filter(|file| file.is_file()) else { return Ok(()) };
    if secret.is_none() && data_dir.is_none() {
        return Ok(());
    }
    let paths = check_all::<Config>(&file, true).paths;
    let in_file = |key: &str| paths.iter().find(|path| path.key == key);
    if let (Some(pinned), Some(named)) = (data_dir, in_file("data_dir"))
        && !is_same_file(named, pinned)
    {
        warn!(
            "data_dir: has no effect, because {DATA_DIR_VARIABLE} overrides it; under systemd, set that variable in \
             server.env, and add the directory to ReadWritePaths"
        );
    }
    let Some(pinned) = secret else { return Ok(()) };
    let named = in_file(SECRET_KEY);
    let is_replaced = pinned == COPY && is_stale_copy(pinned, named, installed_source().as_deref());
    let accepted = config.cluster.accepted_secret_file.as_deref();
    let overrides = named.is_some_and(|named| differs(named, pinned));
    // In the second step of a rotation, the file has moved the pinned secret to `accepted_secret_file`.
    let is_demoted =
        overrides && accepted.is_some_and(|accepted| has_same_secret(accepted, pinned) == Some(true));
    if is_replaced || is_demoted {
        return Err(BadConfig(escape(&format!(
            "{SECRET_KEY}: has changed in {}, but {SECRET_VARIABLE} keeps the old secret in use; run `piko service \
             install server` again, or remove that variable",
            file.display()
        ))));
    }
    if overrides && pinned != COPY {
        warn!("{SECRET_KEY}: has no effect, because {SECRET_VARIABLE} overrides it; remove one of the two");
    }
    Ok(())
}

/// The path in effect, if it comes from the variable.
fn from_variable<'p>(variable: &str, in_effect: Option<&'p Path>) -> Option<&'p Path> {
    let value = std::env::var_os(variable)?;
    in_effect.filter(|path| *path == value)
}

/// Whether `copy`, which the unit makes of `source`, is not the secret that the configuration names.
fn is_stale_copy(copy: &Path, named: Option<&PathSetting>, source: Option<&Path>) -> bool {
    let Some(named) = named else { return source.is_some() };
    match has_same_secret(&named.resolved, copy) {
        Some(is_same) => !is_same,
        // The service's user cannot read the file, which is why there is a copy.
        None => source.is_some_and(|source| !is_same_file(named, source)),
    }
}

/// The source of the copy, if `piko service install` has written the unit that makes it.
fn installed_source() -> Option<PathBuf> {
    let mut text = std::fs::read_to_string(UNIT).ok().filter(|unit| unit.contains(LOAD_CREDENTIAL))?;
    let entries = std::fs::read_dir(DROP_INS).into_iter().flatten().flatten();
    let mut drop_ins: Vec<_> = entries.map(|entry| entry.path()).collect();
    drop_ins.retain(|path| path.extension().is_some_and(|extension| extension == "conf"));
    drop_ins.sort();
    for path in drop_ins {
        text.push('\n');
        text += &std::fs::read_to_string(path).unwrap_or_default();
    }
    source_in(&text)
}

/// The last setting wins.
fn source_in(unit: &str) -> Option<PathBuf> {
    let source = unit.lines().rev().find_map(|line| line.trim().strip_prefix(LOAD_CREDENTIAL))?;
    Some(source.replace("%%", "%").into())
}

/// Whether the configuration names another file than `pinned`, which is not known to have the same secret.
fn differs(named: &PathSetting, pinned: &Path) -> bool {
    !is_same_file(named, pinned) && has_same_secret(&named.resolved, pinned) != Some(true)
}

/// `None` if a file cannot be read. A pipe is not tried, since it can be read only once.
fn has_same_secret(one: &Path, other: &Path) -> Option<bool> {
    let read = |path: &Path| if path.is_file() { read_secret(path).ok() } else { None };
    Some(read(one)?.trim() == read(other)?.trim())
}

fn is_same_file(named: &PathSetting, path: &Path) -> bool {
    if let (Ok(named), Ok(path)) = (named.resolved.canonicalize(), path.canonicalize()) {
        return named == path;
    }
    // A relative path stays unresolved if the service's user may not enter its directory.
    let named: PathBuf = named.resolved.components().filter(|part| *part != Component::CurDir).collect();
    path.ends_with(named)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_stale_once_the_configuration_names_another_secret() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, secret: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, secret).unwrap();
            path
        };
        let copy = file("copy", "old");
        let source = source_in("[Service]\nLoadCredential=cluster.secret:/private/100%%/old.secret\n");
        let is_stale = |path: PathBuf| {
            let named = PathSetting { key: SECRET_KEY.into(), written: path.clone(), resolved: path };
            is_stale_copy(&copy, Some(&named), source.as_deref())
        };
        assert!(!is_stale("/private/100%/old.secret".into()));
        assert!(!is_stale("./100%/old.secret".into()));
        assert!(!is_stale(file("same", "old\n")));
        assert!(is_stale("/private/100%/new.secret".into()));
        assert!(is_stale(file("readable", "new")));
        assert!(is_stale_copy(&copy, None, source.as_deref()), "the key has been removed");
        assert!(!is_stale_copy(&copy, None, None), "the operator has written the unit");
    }
}
