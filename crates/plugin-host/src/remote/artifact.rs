//! The CNCF Wasm OCI artifact layout: a manifest, a config and one layer, which is the component itself.

use bytes::Bytes;
use serde_json::{Value, json};
use wasmtime::component::Component;
use wasmtime::{Config, Engine, OptLevel};

use super::digest::Digest;
use super::error::RemoteError;

pub(super) const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// The manifest types to request. Indexes are included, or a registry would report a container image as missing.
pub(super) const ACCEPTED_MANIFESTS: &str = "application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json, application/vnd.oci.image.index.v1+json";

const CONFIG: &str = "application/vnd.wasm.config.v0+json";
const LAYER: &str = "application/wasm";
/// The standard layer type, that of wasm-to-oci, and the one that Wasm runtimes document for `oras push`.
const WASM_LAYERS: [&str; 3] = [
    LAYER,
    "application/vnd.wasm.content.layer.v1+wasm",
    "application/vnd.module.wasm.content.layer.v1+wasm",
];
/// The annotation with a layer's file name.
const TITLE: &str = "org.opencontainers.image.title";

/// Builds the config blob. Its timestamp is fixed, so that pushing a component again gives the same manifest.
///
/// This blocks while it compiles, since wasmtime lists the imports and exports of compiled components only.
pub(super) fn config(component: &[u8]) -> Result<Bytes, RemoteError> {
    let mut settings = Config::new();
    settings.cranelift_opt_level(OptLevel::None);
    let engine = Engine::new(&settings).map_err(|e| RemoteError::InvalidComponent(format!("{e:#}")))?;
    let compiled =
        Component::new(&engine, component).map_err(|e| RemoteError::InvalidComponent(format!("{e:#}")))?;

    let kind = compiled.component_type();
    let imports: Vec<String> = kind.imports(&engine).map(|(name, _)| name.to_owned()).collect();
    let exports: Vec<String> = kind.exports(&engine).map(|(name, _)| name.to_owned()).collect();
    let config = json!({
        "created": "1970-01-01T00:00:00Z",
        "architecture": "wasm",
        "os": "wasip2",
        "layerDigests": [Digest::of(component).to_string()],
        "component": { "imports": imports, "exports": exports },
    });
    Ok(Bytes::from(config.to_string()))
}

/// The manifest for the repository `name`.
pub(super) fn manifest(name: &str, config: &[u8], component: &[u8]) -> Bytes {
    let mut layer = descriptor(LAYER, component);
    // `oras pull` skips layers without a file name.
    layer["annotations"][TITLE] = Value::from(format!("{}.wasm", name.rsplit('/').next().unwrap_or(name)));
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": descriptor(CONFIG, config),
        "layers": [layer],
    });
    Bytes::from(manifest.to_string())
}

fn descriptor(media_type: &str, blob: &[u8]) -> Value {
    json!({ "mediaType": media_type, "digest": Digest::of(blob).to_string(), "size": blob.len() })
}

/// The digest of the component that a manifest describes.
pub(super) fn component_digest(manifest: &[u8]) -> Result<Digest, RemoteError> {
    let manifest: Value =
        serde_json::from_slice(manifest).map_err(|_| RemoteError::Protocol("a manifest that is not JSON"))?;
    let mut layers = manifest["layers"].as_array().into_iter().flatten().filter(|layer| is_wasm(layer));
    let layer = layers.next().ok_or(RemoteError::NotAnArtifact)?;
    if layers.next().is_some() {
        return Err(RemoteError::NotAnArtifact);
    }
    let digest = layer["digest"].as_str().and_then(Digest::parse_prefixed);
    digest.ok_or(RemoteError::Protocol("a layer without a SHA-256 digest"))
}

fn is_wasm(layer: &Value) -> bool {
    // By default `oras push` labels any file as a tar layer, although it uploads the file unchanged.
    layer["mediaType"].as_str().is_some_and(|media_type| WASM_LAYERS.contains(&media_type))
        || layer["annotations"][TITLE].as_str().is_some_and(|title| title.ends_with(".wasm"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_wasm_layer_is_required() {
        let find = |layers: Value| component_digest(json!({ "layers": layers }).to_string().as_bytes()).ok();
        let tar = descriptor("application/vnd.oci.image.layer.v1.tar", b"other");
        let mut oras = descriptor("application/vnd.oci.image.layer.v1.tar", b"wasm");
        oras["annotations"][TITLE] = Value::from("a.wasm");
        for layer in WASM_LAYERS.map(|media_type| descriptor(media_type, b"wasm")).into_iter().chain([oras]) {
            assert_eq!(find(json!([tar, layer])), Some(Digest::of(b"wasm")));
            assert_eq!(find(json!([layer, layer])), None);
        }
        assert_eq!(find(json!([tar])), None);
        assert_eq!(find(Value::Null), None);
        assert_eq!(find(json!([{ "mediaType": LAYER, "digest": "sha256:../../a" }])), None);
    }
}
