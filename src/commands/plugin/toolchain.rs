//! Diagnosis of a failed build: which tool is missing, and how to install it.

use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;

pub(super) const NPM: &str = if cfg!(windows) { "npm.cmd" } else { "npm" };

struct Tool {
    /// The words of a build script that show that it needs the tool.
    commands: &'static [&'static str],
    /// A program and its arguments, which succeed if the tool is installed.
    probe: (&'static str, &'static [&'static str]),
    hint: &'static str,
}

const TOOLS: &[Tool] = &[
    Tool {
        commands: &["make"],
        probe: ("make", &["--version"]),
        hint: "Make is missing: install it, for example with `apt install make`",
    },
    Tool {
        commands: &["cargo"],
        probe: ("cargo", &["--version"]),
        hint: "Rust is missing: install it from https://rustup.rs",
    },
    // This help topic is as old as the `tool` directive of go.mod.
    Tool {
        commands: &["go"],
        probe: ("go", &["help", "buildjson"]),
        hint: "Go 1.27 or later is missing: install it from https://go.dev/dl",
    },
    Tool {
        commands: &["npm", "npx"],
        probe: (NPM, &["--version"]),
        hint: "npm is missing: install Node.js 26 or later from https://nodejs.org",
    },
    Tool {
        commands: &["python3"],
        probe: ("python3", &["--version"]),
        hint: "Python is missing: install 3.15 or later from https://www.python.org/downloads",
    },
    Tool {
        commands: &["venv"],
        probe: ("python3", &["-c", "import ensurepip"]),
        hint: "Python's venv is missing: install it, for example with `apt install python3-venv`",
    },
    Tool {
        commands: &["wit-bindgen"],
        probe: ("wit-bindgen", &["--version"]),
        hint: "wit-bindgen is missing: run `cargo install wit-bindgen-cli@0.63.0`",
    },
    Tool {
        commands: &["ziglang"],
        probe: ("python3", &["-c", "import ziglang"]),
        hint: "Zig is missing: run `pip install ziglang==0.17.1` in a virtual environment",
    },
];

/// The hint for the first tool that `script` uses and this machine lacks.
pub(super) async fn missing(script: &str) -> Option<String> {
    let lines = script.lines().filter(|line| !line.starts_with('#'));
    let words: Vec<_> = lines.flat_map(str::split_whitespace).collect();
    for tool in TOOLS {
        let (program, args) = tool.probe;
        if tool.commands.iter().any(|command| words.contains(command))
            && stdout(program, args).await.is_none()
        {
            return Some(tool.hint.to_owned());
        }
    }
    None
}

/// Like [`missing`], for Cargo and the WebAssembly target of the project in the current directory.
pub(super) async fn missing_for_rust() -> Option<String> {
    if let Some(hint) = missing("cargo").await {
        return Some(hint);
    }
    let config = std::fs::read_to_string(".cargo/config.toml").ok()?;
    let target = config.split('"').find(|text| text.starts_with("wasm32-"))?;
    let dir = stdout("rustc", &["--print", "target-libdir", "--target", target]).await?;
    (!Path::new(dir.trim()).exists())
        .then(|| format!("Rust's WebAssembly target is missing: run `rustup target add {target}`"))
}

/// Returns `None` if the program fails.
async fn stdout(program: &str, args: &[&str]) -> Option<String> {
    let output =
        Command::new(program).args(args).stdin(Stdio::null()).kill_on_drop(true).output().await.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
