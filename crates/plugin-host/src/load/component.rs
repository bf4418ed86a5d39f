//! Loading, validation and compilation of a plugin component.

use sha2::{Digest as _, Sha256};
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, ComponentExportIndex, InstancePre};

use crate::builtin::UnknownBuiltin;
use crate::call::store::State;
use crate::call::wasi;
use crate::contract::hooks::Hook;
use crate::load::cache::Cache;
use crate::load::engine::Runtime;
use crate::remote::RemoteError;

/// The WIT package prefix of interface names.
const PACKAGE: &str = "piko:plugin/";
/// Interfaces a plugin may import. Contract 0.1 has the first seven.
const IMPORTS: [&str; 15] = [
    "types", "http", "log", "clock", "metrics", "kv", "router", "fetch", "secrets", "files", "random",
    "cache", "counters", "body", "crypto",
];
/// Maximum file size in bytes. Python plugins are about 20 MB.
pub(crate) const MAX_FILE: u64 = 128 << 20;

/// A version of the contract in `wit/`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contract {
    V1,
    V2,
}

impl Contract {
    const ALL: [Contract; 2] = [Contract::V2, Contract::V1];

    pub(crate) fn version(self) -> &'static str {
        match self {
            Contract::V1 => "0.1.0",
            Contract::V2 => "0.2.0",
        }
    }
}

/// The reason a plugin file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file cannot be read.
    #[error("cannot be read: {0}")]
    Read(#[from] std::io::Error),
    /// The path starts with `builtin:`, but no such plugin exists.
    #[error(transparent)]
    UnknownBuiltin(#[from] UnknownBuiltin),
    /// The download failed, or the source is malformed.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// A backend, secret or file is unusable. The message starts with its key.
    #[error("cannot use {0}")]
    Grant(String),
    /// `lifecycle.hooks` returned an empty set.
    #[error("implements no hook")]
    NoHooks,
    /// The file exceeds the size limit. The value is its size in bytes.
    #[error("has {0} bytes, more than {MAX_FILE}")]
    TooLarge(u64),
    /// The file does not match the configured digest.
    #[error("has sha256 {got}, but the configuration expects {want}")]
    Digest {
        /// The configured `sha256`.
        want: String,
        /// The file's digest.
        got: String,
    },
    /// The WebAssembly magic number is missing. Most likely the file is empty or the wrong one.
    #[error("is not a WebAssembly component: it does not begin with \\0asm")]
    NotWasm,
    /// The file is WebAssembly, but not a component.
    #[error(
        "is a core WebAssembly module, not a component; for Rust set `linker = \"wasm-component-ld\"` for \
         wasm32-unknown-unknown, for other languages run `wasm-tools component new`"
    )]
    CoreModule,
    /// The component is invalid or unsupported by this wasmtime version.
    #[error("cannot be compiled: {0}")]
    Compile(String),
    /// The component imports an interface that the host does not provide.
    #[error("imports {name}, which is not available to plugins; {hint}")]
    Import {
        /// The interface, with its version.
        name: String,
        /// How to build the plugin without it.
        hint: String,
    },
    /// A required export is missing.
    #[error("exports no {PACKAGE}{missing}@0.2.0 or @0.1.0{}", found(.exports))]
    World {
        /// The interface that it should export.
        missing: &'static str,
        /// Its actual exports, which often include the right interface in another version.
        exports: Vec<String>,
    },
    /// The interface names match, but the function types do not.
    #[error("does not match piko:plugin: {0}; rebuild it with the WIT file of this version")]
    Link(String),
    /// `init` returned an error. The plugin's reason is truncated like a log message.
    #[error("refuses its config: {0}")]
    Refused(String),
    /// `init` trapped, timed out or exceeded the memory limit.
    #[error("fails in init: {0}")]
    Init(String),
}

fn found(exports: &[String]) -> String {
    match exports {
        [] => "; it exports nothing".into(),
        names => format!("; it exports {}", names.join(", ")),
    }
}

/// A validated, linked component that can be instantiated without further checks.
pub(crate) struct CompiledPlugin {
    pub(crate) digest: String,
    pub(crate) size: usize,
    pub(crate) imports: Vec<String>,
    pub(crate) imports_retry: bool,
    pub(crate) imports_fallbacks: bool,
    pub(crate) imports_transform: bool,
    pub(crate) imports_set_upstream: bool,
    pub(crate) pre: InstancePre<State>,
    pub(crate) init: ComponentExportIndex,
    pub(crate) contract: Contract,
    /// The export `lifecycle.hooks`, which contract 0.1 lacks.
    pub(crate) hooks: Option<ComponentExportIndex>,
    pub(crate) more_hooks: Option<ComponentExportIndex>,
    /// The export of each hook, indexed by [`Hook`].
    pub(crate) exports: Vec<Option<ComponentExportIndex>>,
}

/// Validates, compiles and links a plugin. This blocks for up to half a minute, so keep it off the request path.
pub(crate) fn load(
    runtime: &Runtime,
    cache: Option<&Cache>,
    bytes: &[u8],
    sha256: &str,
) -> Result<CompiledPlugin, LoadError> {
    let digest = hex::encode(Sha256::digest(bytes));
    if !sha256.is_empty() && !digest.eq_ignore_ascii_case(sha256) {
        return Err(LoadError::Digest { want: sha256.to_owned(), got: digest });
    }
    check_preamble(bytes)?;
    let _compiling = cache.and_then(|cache| cache.lock(&digest));
    let component = compile(runtime, cache, bytes, &digest)?;
    let imports = check_imports(runtime, &component)?;

    let export = |contract: Contract, interface: &str, function: &str| {
        let instance =
            component.get_export_index(None, format!("{PACKAGE}{interface}@{}", contract.version()))?;
        component.get_export_index(Some(&instance), function)
    };
    let missing = |missing| LoadError::World { missing, exports: export_names(runtime, &component) };
    let init = Contract::ALL
        .into_iter()
        .find_map(|contract| Some((contract, export(contract, "lifecycle", "init")?)));
    let (contract, init) = init.ok_or_else(|| missing("lifecycle"))?;
    let hooks = export(contract, "lifecycle", "hooks");
    let more_hooks = export(contract, "more-hooks", "more-hooks");
    let exports: Vec<_> =
        Hook::all().map(|hook| export(contract, &format!("{}-hook", hook.label()), hook.name())).collect();
    if exports.iter().all(Option::is_none) {
        return Err(missing("request-hook or response-hook"));
    }

    let mut linker = runtime.linker.clone();
    let pre = wasi::link(&mut linker, &component).and_then(|()| linker.instantiate_pre(&component));
    let pre = pre.map_err(|e| LoadError::Link(format!("{e:#}")))?;
    Ok(CompiledPlugin {
        digest,
        size: bytes.len(),
        imports,
        imports_retry: imports_function(runtime, &component, "[method]request.retry"),
        imports_fallbacks: imports_function(runtime, &component, "[method]request.set-fallbacks"),
        imports_transform: imports_function(runtime, &component, "[method]request.transform-body"),
        imports_set_upstream: imports_function(runtime, &component, "[method]request.set-upstream"),
        pre,
        init,
        contract,
        hooks,
        more_hooks,
        exports,
    })
}

/// Returns the cached component, or else compiles it and stores it in the cache.
fn compile(
    runtime: &Runtime,
    cache: Option<&Cache>,
    bytes: &[u8],
    digest: &str,
) -> Result<Component, LoadError> {
    if let Some(cache) = cache
        && let Some(component) = cache.get(&runtime.engine, digest)
    {
        return Ok(component);
    }
    let component =
        Component::new(&runtime.engine, bytes).map_err(|e| LoadError::Compile(format!("{e:#}")))?;
    if let Some(cache) = cache
        && let Err(e) = cache.put(&runtime.engine, digest, &component)
    {
        tracing::warn!(error = %e, "failed to cache compiled plugin; the next start will recompile it");
    }
    Ok(component)
}

/// Whether the component imports a function with this name, from any interface.
fn imports_function(runtime: &Runtime, component: &Component, name: &str) -> bool {
    component.component_type().imports(&runtime.engine).any(|(_, import)| match import.ty {
        ComponentItem::ComponentInstance(interface) => interface.get_export(&runtime.engine, name).is_some(),
        _ => false,
    })
}

/// Distinguishes components from core modules by the first eight bytes.
fn check_preamble(bytes: &[u8]) -> Result<(), LoadError> {
    match bytes {
        // The text format, which wasmtime accepts in tests, is rejected.
        [b'\0', b'a', b's', b'm', _, _, 1, 0, ..] => Ok(()),
        [b'\0', b'a', b's', b'm', 1, 0, 0, 0, ..] => Err(LoadError::CoreModule),
        _ => Err(LoadError::NotWasm),
    }
}

/// Returns the names of the imported interfaces, if the host provides them all.
fn check_imports(runtime: &Runtime, component: &Component) -> Result<Vec<String>, LoadError> {
    let kind = component.component_type();
    let names: Vec<String> = kind.imports(&runtime.engine).map(|(name, _)| name.to_owned()).collect();
    for name in &names {
        if let Some(hint) = hint(name) {
            return Err(LoadError::Import { name: name.clone(), hint });
        }
    }
    Ok(names)
}

/// A hint for fixing an unsupported import. Returns `None` if the import is supported.
fn hint(name: &str) -> Option<String> {
    let (interface, version) = name.split_once('@').unwrap_or((name, ""));
    let piko_interface = interface.strip_prefix(PACKAGE);
    if piko_interface.is_some() && !Contract::ALL.iter().any(|contract| contract.version() == version) {
        return Some(format!(
            "this node supports {PACKAGE}…@0.1.0 and @0.2.0: rebuild the plugin with its WIT file, or update the node"
        ));
    }
    if piko_interface.is_some_and(|interface| IMPORTS.contains(&interface)) || wasi::interface(name).is_some()
    {
        return None;
    }
    if interface.starts_with("wasi:") {
        let packages = wasi::PACKAGES.join(", ");
        return Some(format!(
            "plugins may import wasi:{{{packages}}}@0.2; disable other WASI features in the toolchain"
        ));
    }
    Some(format!("plugins may import {PACKAGE}{{{}}}", IMPORTS.join(", ")))
}

fn export_names(runtime: &Runtime, component: &Component) -> Vec<String> {
    component.component_type().exports(&runtime.engine).map(|(name, _)| name.to_owned()).collect()
}
