//! The WASI 0.2 subset for plugins: clocks, random numbers, and stdout and stderr written to the log.
//!
//! Language runtimes import all of `wasi:cli` whether they use it or not, so file system and socket functions link but
//! trap when called. This module replaces `wasmtime-wasi` so that the node contains no code that could give a plugin a
//! file or a socket.
//!
//! Start with `functions`, which maps each imported name to its implementation. It leaves sleeping to `timers`, and
//! stdout and stderr to `output`.

mod functions;
mod output;
mod timers;

use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, Linker, ResourceType};

use crate::call::store::State;
use crate::call::wasi_state::Handle;
pub(crate) use output::{flush, take_stderr};

/// WASI packages that a plugin may import.
pub(crate) const PACKAGES: [&str; 6] = ["cli", "clocks", "filesystem", "io", "random", "sockets"];

/// Returns the `package/interface` part of an import name, if the import belongs to the supported subset.
pub(crate) fn interface(import: &str) -> Option<&str> {
    let (interface, version) = import.strip_prefix("wasi:")?.split_once('@')?;
    let (package, _) = interface.split_once('/')?;
    (version.starts_with("0.2.") && PACKAGES.contains(&package)).then_some(interface)
}

/// Defines every WASI item that `component` imports, under the exact version that it names.
pub(crate) fn link(linker: &mut Linker<State>, component: &Component) -> wasmtime::Result<()> {
    let engine = component.engine();
    for (import, item) in component.component_type().imports(engine) {
        let Some(interface) = interface(import) else { continue };
        let ComponentItem::ComponentInstance(items) = item.ty else { continue };
        let mut instance = linker.instance(import)?;
        for (name, item) in items.exports(engine) {
            match item.ty {
                ComponentItem::ComponentFunc(_) => functions::define(&mut instance, interface, name)?,
                ComponentItem::Resource(_) => {
                    instance.resource(name, ResourceType::host::<Handle>(), |mut store, handle| {
                        store.data_mut().wasi.close(handle);
                        Ok(())
                    })?;
                }
                _ => {}
            }
        }
    }
    Ok(())
}
