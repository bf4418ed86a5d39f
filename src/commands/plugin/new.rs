//! The `piko plugin new` command: project scaffolding.

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::builder::PossibleValuesParser;

use super::examples;
use super::sdks::{self, Lang};

/// The plugin interface that this build implements.
const WIT: &str = include_str!("../../../wit/plugin.wit");
/// Test cases for a template that has none of its own.
const CASES: &str = include_str!("templates/cases.yaml");

/// Paths and contents of a template's files. `{{name}}` expands to the plugin's name, `{{ident}}` to the name as an
/// identifier, `{{source}}` to the first file and `{{wasm}}` to the path of the built component.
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
    ("sdk/src/body.rs", include_str!("../../../plugins/sdk-rust/src/body.rs")),
    ("sdk/src/body/framing.rs", include_str!("../../../plugins/sdk-rust/src/body/framing.rs")),
    ("sdk/src/config.rs", include_str!("../../../plugins/sdk-rust/src/config.rs")),
    ("sdk/src/crypto.rs", include_str!("../../../plugins/sdk-rust/src/crypto.rs")),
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
/// Go, TypeScript, JavaScript and Python projects behave identically.
const COMMON: Template = &[
    ("cases.yaml", include_str!("templates/common/cases.yaml")),
    ("dev.yaml", include_str!("templates/common/dev.yaml")),
];
const GO: Template = &[
    ("plugin.go", include_str!("templates/go/plugin.go")),
    ("go.mod", include_str!("templates/go/go.mod")),
    (".gitignore", include_str!("templates/go/gitignore")),
    ("README.md", include_str!("templates/go/README.md")),
];
const NPM: Template = &[
    ("package.json", include_str!("templates/ts/package.json.in")),
    ("package-lock.json", include_str!("templates/ts/package-lock.json.in")),
    ("tsconfig.json", include_str!("templates/ts/tsconfig.json.in")),
    (".gitignore", include_str!("templates/ts/gitignore")),
    ("README.md", include_str!("templates/ts/README.md")),
];
const TS: Template = &[("plugin.ts", include_str!("templates/ts/plugin.ts"))];
const JS: Template = &[("plugin.js", include_str!("templates/js/plugin.js"))];
const PYTHON: Template = &[
    ("plugin.py", include_str!("templates/python/plugin.py")),
    ("Makefile", include_str!("templates/python/Makefile")),
    ("requirements.txt", include_str!("templates/python/requirements.txt")),
    (".gitignore", include_str!("templates/python/gitignore")),
    ("README.md", include_str!("templates/python/README.md")),
];

/// Create a plugin project in a new directory.
#[derive(clap::Args)]
#[command(after_help = "Example: piko plugin new my-plugin --lang python")]
pub(crate) struct Args {
    /// Plugin name: lowercase letters, digits and -. Default with --example: the example's name.
    #[arg(required_unless_present = "example")]
    name: Option<String>,
    /// Programming language.
    #[arg(long, value_name = "lang", default_value = "rust")]
    lang: Lang,
    /// Start from an example of the plugin cookbook, in its language.
    #[arg(long, value_name = "name", conflicts_with = "lang", value_parser = PossibleValuesParser::new(examples::names()))]
    example: Option<String>,
}

pub(super) fn run(Args { name, lang, example }: &Args) -> anyhow::Result<ExitCode> {
    let example = example.as_deref();
    let name = name.as_deref().or(example).unwrap_or_default();
    let lang = example.map_or(*lang, examples::lang);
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
    let (parts, sdk, built): (&[Template], sdks::Files, _) = match lang {
        Lang::Rust => (&[RUST, COMMON], &[], "target/wasm32-wasip2/release/"),
        Lang::Go => (&[GO, COMMON], sdks::GO, ""),
        Lang::Ts => (&[TS, NPM, COMMON], sdks::TYPESCRIPT, ""),
        Lang::Js => (&[JS, NPM, COMMON], sdks::TYPESCRIPT, ""),
        Lang::Python => (&[PYTHON, COMMON], sdks::PYTHON, ""),
        Lang::C => (&[C], &[], ""),
    };
    let replacements = example.map(examples::files).transpose()?.unwrap_or_default();
    let mut template: Vec<(&str, &str)> = parts.concat();
    template.extend(replacements.iter().map(|(path, text)| (*path, text.as_str())));
    let wasm = format!("{built}{ident}.wasm");
    for (path, text) in [("cases.yaml", CASES)].iter().chain(&template) {
        let text = text.replace("{{name}}", name).replace("{{ident}}", &ident).replace("{{wasm}}", &wasm);
        write(&dir.join(path), text.replace("{{source}}", template[0].0).as_bytes())?;
    }
    for (path, contents) in sdk {
        write(&dir.join("sdk").join(path), contents)?;
    }
    if dir.join("sdk").is_dir() {
        write(&dir.join("sdk/LICENSE"), include_bytes!("../../../LICENSE"))?;
    }
    writeln!(std::io::stdout(), "created {name}/; see {name}/README.md for how to build and test it")?;
    Ok(ExitCode::SUCCESS)
}

fn write(path: &Path, contents: &[u8]) -> anyhow::Result<()> {
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
    }
    std::fs::write(path, contents).with_context(|| format!("write {}", path.display()))
}
