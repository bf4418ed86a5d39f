//! The cookbook's examples, as files that replace those of a template.

use anyhow::Context as _;
use serde_yaml::{Mapping, Value};

use super::sdks::Lang;

macro_rules! sources {
    ($($name:literal: $module:ident),*) => {
        &[$(($name, include_str!(concat!("../../../plugins/examples/src/", stringify!($module), ".rs")))),*]
    };
}

const RUST: &[(&str, &str)] = sources! {
    "ab-test": ab_test, "allow-list": allow_list, "audit": audit, "ban": ban, "basic-auth": basic_auth,
    "block-list": block_list, "claim-router": claim_router, "client-cert": client_cert, "cors": cors,
    "error-format": error_format, "fallback": fallback, "geo-ip": geo_ip, "llm-rewrite": llm_rewrite,
    "mcp-sessions": mcp_sessions, "mirror": mirror, "oidc": oidc, "opa": opa, "quota": quota,
    "response-cache": response_cache, "tcp-router": tcp_router, "token-count": token_count, "wake": wake
};

/// An example with a directory of its own in `plugins/`.
struct Project {
    name: &'static str,
    lang: Lang,
    cases: &'static str,
    files: &'static [(&'static str, &'static str)],
}

macro_rules! project {
    ($dir:literal / $name:literal, $lang:ident: $($path:literal),*) => {
        Project {
            name: $name,
            lang: Lang::$lang,
            cases: include_str!(concat!("../../../plugins/", $dir, "/", $name, "/cases.yaml")),
            files: &[$(($path, include_str!(concat!("../../../plugins/", $dir, "/", $name, "/", $path)))),*],
        }
    };
}

const PROJECTS: &[Project] = &[
    project! { "examples-go" / "internal-redirect", Go: "plugin.go" },
    project! { "examples-go" / "key-or-login", Go: "plugin.go" },
    project! { "examples-typescript" / "model-failover", Ts: "plugin.ts" },
    project! { "examples-typescript" / "session-cookie", Ts: "plugin.ts", "package.json" },
    project! { "examples-python" / "signed-identity", Python: "plugin.py", "requirements.txt", "test-jwks.json" },
    project! { "examples-python" / "token-exchange", Python: "plugin.py" },
    project! { "examples-go" / "waf", Go: "plugin.go", "go.mod", "go.sum", "Makefile" },
];

/// The crates that some examples import, beyond those of the template.
const CRATES: [(&str, &str); 4] = [
    ("base64", r#""0.23""#),
    ("ipnet", r#"{ version = "2", features = ["serde"] }"#),
    ("sha2", r#""0.11""#),
    ("subtle", r#""2""#),
];

pub(super) fn names() -> Vec<&'static str> {
    RUST.iter().map(|(name, _)| *name).chain(PROJECTS.iter().map(|project| project.name)).collect()
}

fn find_project(name: &str) -> Option<&'static Project> {
    PROJECTS.iter().find(|project| project.name == name)
}

pub(super) fn lang(name: &str) -> Lang {
    find_project(name).map_or(Lang::Rust, |project| project.lang)
}

/// Paths and contents, with the placeholders of a template.
pub(super) fn files(name: &str) -> anyhow::Result<Vec<(&'static str, String)>> {
    let (mut files, mut cases): (_, Mapping) = match find_project(name) {
        Some(project) => (relocate(project), serde_yaml::from_str(project.cases)?),
        None => {
            let (_, source) = RUST.iter().find(|(other, _)| *other == name).context("unknown example")?;
            let all: Value = serde_yaml::from_str(include_str!("../../../plugins/examples/cases.yaml"))?;
            (rust(source), all[name].as_mapping().context("the example has no cases")?.clone())
        }
    };
    cases.retain(|key, _| key.as_str() != Some("plugin"));
    if name == "geo-ip" {
        files.push(("countries.csv", include_str!("../../../plugins/examples/countries.csv").into()));
    }
    files.push(("README.md", include_str!("templates/example.md").replace("{{example}}", name)));
    files.push(("cases.yaml", "plugin: {{wasm}}\n".to_owned() + &serde_yaml::to_string(&cases)?));
    files.push(("dev.yaml", serde_yaml::to_string(&dev_keys(cases))?));
    Ok(files)
}

fn rust(source: &str) -> Vec<(&'static str, String)> {
    let mut manifest = include_str!("templates/rust/Cargo.toml.in").to_owned();
    for (name, version) in CRATES {
        if source.contains(&format!("use {name}::")) {
            manifest = manifest.replace("[dependencies]", &format!("[dependencies]\n{name} = {version}"));
        }
    }
    vec![("Cargo.toml", manifest), ("src/lib.rs", source.into())]
}

/// Replaces the paths of the SDK and the component in the repository with those of a new project.
fn relocate(project: &Project) -> Vec<(&'static str, String)> {
    let wasm = format!("{}.wasm", project.name);
    let edit = |text: &str| text.replace("../../sdk-go", "./sdk").replace(&wasm, "{{wasm}}");
    project.files.iter().map(|&(path, text)| (path, edit(text))).collect()
}

/// Converts the keys of a cases file to those of a node. The echo service stands in for each backend.
fn dev_keys(mut keys: Mapping) -> Mapping {
    let entry = |key: &str, value: Value| Value::Mapping(Mapping::from_iter([(Value::from(key), value)]));
    // Cases get their `token` without the grant that a node requires.
    let cases = keys.get("cases").and_then(Value::as_sequence);
    if cases.is_some_and(|cases| cases.iter().any(|case| case.get("token").is_some())) {
        keys.insert("token".into(), true.into());
    }
    keys.retain(|key, _| !matches!(key.as_str(), Some("cases" | "live" | "now" | "upstreams")));
    for (_, backend) in keys.get_mut("backends").and_then(Value::as_mapping_mut).into_iter().flatten() {
        *backend = entry("endpoint", "app".into());
    }
    for (_, secret) in keys.get_mut("secrets").and_then(Value::as_mapping_mut).into_iter().flatten() {
        *secret = entry("value", secret.clone());
    }
    keys
}
