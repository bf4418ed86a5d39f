//! The `piko top` command: a live terminal view of the data on the `/ui` page.

mod columns;
mod screen;
mod terminal;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::value_parser;
use serde_json::Value;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep_until};

use crate::commands::client::admin::{Admin, AdminArgs};
use crate::commands::support::process;
use crate::{color, signal};
use screen::{Key, Screen};
use terminal::Keys;

const OVERVIEW_PATH: &str = "/status/overview";

/// Watch the cluster's nodes, endpoints, tunnels, errors and plugins.
#[derive(clap::Args)]
#[command(after_help = "Example: piko top --server.url http://gateway:8002\n\
                  Keys: Tab or 1 to 5 to switch tabs, arrows to scroll, q to quit.\n\
                  In a browser: http://localhost:8002/ui. For scripts: piko status.\n\
                  Exit codes: 69 node unreachable, 77 token missing or rejected")]
pub(crate) struct Args {
    #[command(flatten)]
    admin: AdminArgs,
    /// Refresh interval.
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = value_parser!(u64).range(1..=3600))]
    every: u64,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let admin = Admin::new(args.admin)?;
    let every = Duration::from_secs(args.every);
    process::block_on_current_thread(async {
        // Fetch before entering the alternate screen, so that an initial error stays visible.
        let first = admin.get(OVERVIEW_PATH).await;
        let first = first.context("failed to get the cluster overview")?;
        if !std::io::stdout().is_terminal() {
            bail!("piko top needs a terminal; in scripts, use `piko status` or GET {OVERVIEW_PATH}");
        }
        watch(&admin, every, first).await
    })??;
    Ok(ExitCode::SUCCESS)
}

/// Runs the UI until a quit key or a signal.
async fn watch(admin: &Admin, every: Duration, first: Value) -> anyhow::Result<()> {
    let ended = signal::shutdown().first;
    let mut hangup = signal::hangup()?;
    let mut resized = unix::signal(SignalKind::window_change())?;
    let mut screen = Screen::new(&admin.url, first, color::is_enabled());
    let mut terminal = terminal::open()?;
    let mut keys = Keys::read();
    let mut next = Instant::now() + every;
    let mut refresh = None;
    loop {
        terminal.screen.draw(|frame| screen.draw(frame))?;
        tokio::select! {
            key = keys.next() => match key {
                Some(Key::Quit) | None => return Ok(()),
                Some(key) => screen.press(key),
            },
            _ = resized.recv() => {}
            () = ended.cancelled() => return Ok(()),
            _ = hangup.recv() => return Ok(()),
            () = sleep_until(next), if refresh.is_none() => refresh = Some(Box::pin(admin.get(OVERVIEW_PATH))),
            result = async { refresh.as_mut().expect("polled only while there is one").await }, if refresh.is_some() => {
                refresh = None;
                next = Instant::now() + every;
                screen.update(result);
            }
        }
    }
}
