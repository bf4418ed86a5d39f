//! The `piko plugin new` command: project scaffolding.

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, bail};

/// The plugin interface that this build implements.
const WIT: &str = include_str!("../../../wit/plugin.wit");
/// Test cases shared by all templates, which behave identically.
const CASES: &str = include_str!("templates/cases.yaml");

/// Paths and contents of a template's files. `{{name}}` expands to the plugin's name, `{{ident}}` to the name as an
/// identifier and `{{wasm}}` to the path of the built component.
type Template = &'static [(&'static str, &'static str)];

/// Vendors this build's SDK, so that the project needs no registry or checkout for it.
const RUST: Template = &[
    ("Cargo.toml", include_str!("templates/rust/Cargo.toml.in")),
    ("Cargo.lock", include_str!("templates/rust/Cargo.lock.in")),
    (".cargo/config.toml", include_str!("templates/rust/config.toml")),
    (".gitignore", include_str!("templates/rust/gitignore")),
    ("src/lib.rs", include_str!("templates/rust/lib.rs")),
    ("README.md", include_str!("templates/rust/README.md")),
    ("sdk/Cargo.toml", include_str!("../../../plugins/sdk-rust/Cargo.toml")),
    ("sdk/macros/Cargo.toml", include_str!("../../../plugins/sdk-rust/macros/Cargo.toml")),
    ("sdk/macros/src/lib.rs", include_str!("../../../plugins/sdk-rust/macros/src/lib.rs")),
    ("sdk/src/config.rs", include_str!("../../../plugins/sdk-rust/src/config.rs")),
    ("sdk/src/error.rs", include_str!("../../../plugins/sdk-rust/src/error.rs")),
    ("sdk/src/export.rs", include_str!("../../../plugins/sdk-rust/src/export.rs")),
    ("sdk/src/fetch.rs", include_str!("../../../plugins/sdk-rust/src/fetch.rs")),
    ("sdk/src/hooks.rs", include_str!("../../../plugins/sdk-rust/src/hooks.rs")),
    ("sdk/src/host.rs", include_str!("../../../plugins/sdk-rust/src/host.rs")),
    ("sdk/src/lib.rs", include_str!("../../../plugins/sdk-rust/src/lib.rs")),
    ("sdk/src/mock/builders.rs", include_str!("../../../plugins/sdk-rust/src/mock/builders.rs")),
    ("sdk/src/mock/http.rs", include_str!("../../../plugins/sdk-rust/src/mock/http.rs")),
    ("sdk/src/mock/mod.rs", include_str!("../../../plugins/sdk-rust/src/mock/mod.rs")),
    ("sdk/src/mock/node.rs", include_str!("../../../plugins/sdk-rust/src/mock/node.rs")),
    ("sdk/src/mock/sys.rs", include_str!("../../../plugins/sdk-rust/src/mock/sys.rs")),
    ("sdk/src/request.rs", include_str!("../../../plugins/sdk-rust/src/request.rs")),
    ("sdk/src/response.rs", include_str!("../../../plugins/sdk-rust/src/response.rs")),
    ("sdk/src/store.rs", include_str!("../../../plugins/sdk-rust/src/store.rs")),
    ("sdk/wit/plugin.wit", include_str!("../../../wit/0.2/plugin.wit")),
];
const C: Template = &[
    ("plugin.c", include_str!("templates/c/plugin.c")),
    ("Makefile", include_str!("templates/c/Makefile")),
    ("README.md", include_str!("templates/c/README.md")),
    ("wit/plugin.wit", WIT),
];
const JS: Template = &[
    ("plugin.js", include_str!("templates/js/plugin.js")),
    ("build.mjs", include_str!("templates/js/build.mjs")),
    ("package.json", include_str!("templates/js/package.json.in")),
    ("package-lock.json", include_str!("templates/js/package-lock.json.in")),
    ("README.md", include_str!("templates/js/README.md")),
    ("wit/plugin.wit", WIT),
];
const PYTHON: Template = &[
    ("plugin.py", include_str!("templates/python/plugin.py")),
    ("Makefile", include_str!("templates/python/Makefile")),
    ("requirements.txt", include_str!("templates/python/requirements.txt")),
    ("README.md", include_str!("templates/python/README.md")),
    ("wit/plugin.wit", WIT),
];

/// Create a plugin project in a new directory.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin new my-plugin --lang python")]
pub(crate) struct Args {
    /// Plugin name: lowercase letters, digits and -.
    name: String,
    /// Programming language.
    #[arg(long, value_name = "lang", default_value = "rust")]
    lang: Lang,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Lang {
    Rust,
    C,
    Js,
    Python,
}

pub(super) fn run(Args { name, lang }: &Args) -> anyhow::Result<ExitCode> {
    let is_valid = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    if !is_valid || !name.starts_with(|c: char| c.is_ascii_lowercase()) {
        bail!(
            "{name:?} is not a valid plugin name: use lowercase letters, digits and -, starting with a letter"
        );
    }
    let dir = Path::new(name);
    if dir.exists() {
        bail!("{name} already exists; nothing was changed");
    }
    let ident = name.replace('-', "_");
    let (template, built) = match lang {
        Lang::C => (C, ""),
        Lang::Js => (JS, ""),
        Lang::Python => (PYTHON, ""),
        Lang::Rust => (RUST, "target/wasm32-wasip2/release/"),
    };
    let wasm = format!("{built}{ident}.wasm");
    for (path, text) in template.iter().chain(&[("cases.yaml", CASES)]) {
        let path = dir.join(path);
        let parent = path.parent().unwrap_or(dir);
        std::fs::create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
        let text = text.replace("{{name}}", name).replace("{{ident}}", &ident).replace("{{wasm}}", &wasm);
        std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    }
    writeln!(std::io::stdout(), "created {name}/; see {name}/README.md for how to build and test it")?;
    Ok(ExitCode::SUCCESS)
}
