//! A plugin project in the current directory: its build command, component and keys.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, bail, ensure};
use piko_plugin_host::PluginConfig;
use serde_yaml::{Mapping, Value};
use tokio::process::Command;

use super::args::Args;
use super::output::print_line;

const DEFAULT_KEYS: &str = "dev.yaml";

pub(super) struct Project {
    build: Build,
    wasm: PathBuf,
    keys: Option<PathBuf>,
}

enum Build {
    Shell(String),
    Cargo,
    Go,
    Npm,
    Make,
}

impl Project {
    pub(super) fn detect(args: &Args) -> anyhow::Result<Project> {
        let exists = |name| Path::new(name).exists();
        let build = match &args.build {
            Some(command) => Build::Shell(command.clone()),
            None if exists("Cargo.toml") => Build::Cargo,
            None if exists("go.mod") => Build::Go,
            None if exists("package.json") => Build::Npm,
            None if exists("Makefile") => Build::Make,
            None => bail!(
                "{} has no Cargo.toml, go.mod, package.json or Makefile: pass --build, or run `piko plugin new`",
                args.dir.display()
            ),
        };
        let wasm = args.wasm.clone().or_else(component_under_test).context(
            "cannot tell which file the build produces: pass --wasm, or set `plugin` in cases.yaml",
        )?;
        Ok(Project { build, wasm, keys: args.keys.clone() })
    }

    pub(super) fn keys_file(&self) -> &Path {
        self.keys.as_deref().unwrap_or(Path::new(DEFAULT_KEYS))
    }

    /// Reads the plugin's keys.
    pub(super) fn plugin(&self) -> anyhow::Result<PluginConfig> {
        let file = self.keys_file();
        let read = || {
            let mut keys = Mapping::new();
            if self.keys.is_some() || file.exists() {
                let parsed: Option<Mapping> = serde_yaml::from_str(&std::fs::read_to_string(file)?)?;
                keys = parsed.unwrap_or_default();
            }
            keys.entry("name".into()).or_insert_with(|| "dev".into());
            keys.insert("path".into(), self.wasm.to_string_lossy().as_ref().into());
            // A digest would match only one build.
            keys.remove("sha256");
            // Through text, which unlike a `Value` lets errors name the key.
            anyhow::Ok(serde_yaml::from_str(&serde_yaml::to_string(&keys)?)?)
        };
        read().with_context(|| file.display().to_string())
    }

    /// Builds the component. The compiler writes to this process's stdout and stderr.
    pub(super) async fn build(&self) -> anyhow::Result<()> {
        let npm = if cfg!(windows) { "npm.cmd" } else { "npm" };
        match &self.build {
            Build::Shell(command) if cfg!(windows) => execute("cmd", &["/C", command]).await,
            Build::Shell(command) => execute("sh", &["-c", command]).await,
            Build::Cargo => execute("cargo", &["build", "--release"]).await,
            Build::Go => execute("go", &["tool", "piko-build", &self.wasm.to_string_lossy()]).await,
            Build::Make => execute("make", &["--silent"]).await,
            Build::Npm => {
                if !Path::new("node_modules").exists() {
                    execute(npm, &["install", "--no-audit", "--no-fund"]).await?;
                }
                execute(npm, &["run", "--silent", "build"]).await
            }
        }
    }
}

fn component_under_test() -> Option<PathBuf> {
    let cases: Value = serde_yaml::from_str(&std::fs::read_to_string("cases.yaml").ok()?).ok()?;
    cases.get("plugin")?.as_str().map(PathBuf::from)
}

async fn execute(program: &str, args: &[&str]) -> anyhow::Result<()> {
    print_line(&format!("building: {program} {}", args.join(" ")));
    let status = Command::new(program).args(args).stdin(Stdio::null()).kill_on_drop(true).status().await;
    let status = status.with_context(|| format!("cannot run {program}; see the project's README.md"))?;
    ensure!(status.success(), "build failed: {status}");
    Ok(())
}
