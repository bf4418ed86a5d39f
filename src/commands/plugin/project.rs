//! A plugin project in the current directory: its build command and component.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, bail, ensure};
use serde_yaml::Value;
use tokio::process::Command;

use super::toolchain::{self, NPM};
use crate::commands::support::process;

#[derive(clap::Args)]
#[group(id = "project")]
pub(super) struct Args {
    /// Project directory. All other paths are relative to it.
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// Shell command that builds the component. Default: detected from Cargo.toml, go.mod, package.json or Makefile.
    #[arg(long, value_name = "command")]
    build: Option<String>,
    /// Component that the build produces. Default: `plugin` in cases.yaml.
    #[arg(long, value_name = "file")]
    wasm: Option<PathBuf>,
}

pub(super) struct Project {
    build: Build,
    pub(super) wasm: PathBuf,
}

enum Build {
    Shell(String),
    Cargo,
    Go,
    Npm,
    Make,
}

impl Project {
    /// Changes to the project's directory, and detects how to build it.
    pub(super) fn open(args: &Args) -> anyhow::Result<Project> {
        std::env::set_current_dir(&args.dir).with_context(|| format!("open {}", args.dir.display()))?;
        let exists = |name| Path::new(name).exists();
        let build = match &args.build {
            Some(command) => Build::Shell(command.clone()),
            None if exists("Cargo.toml") => Build::Cargo,
            // A Makefile can pass flags to the Go compiler.
            None if exists("go.mod") && !makefile().contains("piko-build") => Build::Go,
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
        Ok(Project { build, wasm })
    }

    /// Builds the component. The compiler writes to this process's stdout and stderr.
    pub(super) async fn build(&self) -> anyhow::Result<()> {
        // Without the target, Cargo fails only after it has compiled the build scripts and macros.
        if let Build::Cargo = self.build
            && let Some(hint) = toolchain::missing_for_rust().await
        {
            bail!(hint);
        }
        let Err(error) = self.compile().await else { return Ok(()) };
        let missing = match self.build {
            Build::Shell(_) | Build::Cargo => None,
            Build::Go => toolchain::missing("go").await,
            Build::Npm => toolchain::missing("npm").await,
            Build::Make => toolchain::missing(&format!("make\n{}", makefile())).await,
        };
        match missing {
            Some(hint) => bail!("{error:#}; {hint}"),
            None => Err(error),
        }
    }

    async fn compile(&self) -> anyhow::Result<()> {
        match &self.build {
            Build::Shell(command) if cfg!(windows) => execute("cmd", &["/C", command]).await,
            Build::Shell(command) => execute("sh", &["-c", command]).await,
            Build::Cargo => execute("cargo", &["build", "--release"]).await,
            Build::Go => execute("go", &["tool", "piko-build", &self.wasm.to_string_lossy()]).await,
            Build::Make => execute("make", &["--silent"]).await,
            Build::Npm => {
                if !Path::new("node_modules").exists() {
                    execute(NPM, &["install", "--no-audit", "--no-fund"]).await?;
                }
                execute(NPM, &["run", "--silent", "build"]).await
            }
        }
    }
}

fn makefile() -> String {
    std::fs::read_to_string("Makefile").unwrap_or_default()
}

fn component_under_test() -> Option<PathBuf> {
    let cases: Value = serde_yaml::from_str(&std::fs::read_to_string("cases.yaml").ok()?).ok()?;
    cases.get("plugin")?.as_str().map(PathBuf::from)
}

async fn execute(program: &str, args: &[&str]) -> anyhow::Result<()> {
    let line = format!("building: {program} {}", args.join(" "));
    process::print(format!("{}\n", piko_config::escape(&line)).as_bytes())?;
    let status = Command::new(program).args(args).stdin(Stdio::null()).kill_on_drop(true).status().await;
    let status = status.with_context(|| format!("cannot run {program}"))?;
    ensure!(status.success(), "build failed: {status}");
    Ok(())
}
