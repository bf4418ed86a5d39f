//! No-op plugin cache for platforms without Unix ownership checks. Write access to the cache would allow running native
//! code, so every start recompiles.

use std::io;
use std::path::Path;

use wasmtime::Engine;
use wasmtime::component::Component;

pub(crate) struct Cache;

impl Cache {
    pub(crate) fn lock(&self, _: &str) -> Option<()> {
        None
    }

    pub(crate) fn dir(&self) -> Option<&Path> {
        None
    }

    pub(crate) fn open(_: &Path) -> io::Result<Cache> {
        Ok(Cache)
    }

    pub(crate) fn get(&self, _: &Engine, _: &str) -> Option<Component> {
        None
    }

    pub(crate) fn put(&self, _: &Engine, _: &str, _: &Component) -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn prune(&self, _: &Engine, _: &[String]) {}
}
