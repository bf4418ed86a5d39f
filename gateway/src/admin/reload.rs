//! `POST /reload`, and the report of the guards that a reload weakens.

use http::StatusCode;
use serde::Serialize;
use tokio::sync::oneshot;
use tracing::warn;

use super::command::{AdminCommand, ReloadReport};
use super::response::{AdminResponse, error, json};
use super::state::State;
use crate::config::Config;
use crate::config::weakened::{WeakenedGuard, weakened_guards};
use crate::runtime::phase::Phase;

#[derive(Serialize)]
struct ReloadResponse {
    #[serde(flatten)]
    report: ReloadReport,
    weakened_guards: Vec<WeakenedGuard>,
}

/// Logs the guards that a reload has weakened.
pub(crate) fn log_weakened_guards(before: &Config, after: &Config) {
    for WeakenedGuard { key, endpoint, tenant, change } in weakened_guards(before, after) {
        warn!(key, endpoint, tenant, "reload weakened a guard: {key} {change}");
    }
}

/// Has the program reload. The response also covers a reload by signal that overlaps with this one.
pub(super) async fn handle(state: &State) -> AdminResponse {
    let before = state.snapshot.load().config.clone();
    // The program stops reading commands during shutdown, so the reply might never arrive.
    let mut phase = state.lifecycle.watch();
    let done = async {
        let (reply, result) = oneshot::channel();
        state.commands.send(AdminCommand::Reload(reply)).await.ok()?;
        result.await.ok()
    };
    let leaving = async {
        let _ = phase.wait_for(|phase| *phase == Phase::Leaving).await;
    };
    let done = tokio::select! {
        done = done => done,
        () = leaving => None,
    };
    match done {
        Some(Ok(report)) => json(&ReloadResponse {
            report,
            weakened_guards: weakened_guards(&before, &state.snapshot.load().config),
        }),
        Some(Err(reason)) => error(StatusCode::UNPROCESSABLE_ENTITY, "configuration_refused", &reason),
        None => error(StatusCode::SERVICE_UNAVAILABLE, "draining", "this node is shutting down"),
    }
}
