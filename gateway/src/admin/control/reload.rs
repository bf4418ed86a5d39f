//! `POST /reload`, and the report of what a reload closes and of the guards that it weakens.

use std::time::Duration;

use http::StatusCode;
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::admin::message::response::{AdminResponse, error, json};
use crate::admin::state::State;
use crate::admin::state::command::{AdminCommand, ReloadEffects, ReloadReport};
use crate::config::weakened::{WeakenedGuard, weakened_guards};
use crate::replicated::reservations::{Record, Reservations};
use crate::runtime::phase::Phase;

/// A port that the reload reopens is in use until its worker has closed the previous socket.
const REOPEN_ATTEMPTS: u32 = 10;
const REOPEN_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Serialize)]
struct ReloadResponse {
    #[serde(flatten)]
    report: ReloadReport,
    #[serde(flatten)]
    effects: ReloadEffects,
    weakened_guards: Vec<WeakenedGuard>,
    /// The claims of the ports that could not be opened.
    port_errors: Vec<Record>,
}

/// Has the program reload. The response also covers a reload by signal that overlaps with this one.
pub(crate) async fn handle(state: &State) -> AdminResponse {
    let before = state.snapshot.load().overlay.file().clone();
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
        Some(Ok(report)) => {
            let effects = state.last_reload.lock().clone();
            json(&ReloadResponse {
                report,
                effects,
                weakened_guards: weakened_guards(&before, state.snapshot.load().overlay.file()),
                port_errors: port_errors(&state.reservations.local).await,
            })
        }
        Some(Err(reason)) => error(StatusCode::UNPROCESSABLE_ENTITY, "configuration_refused", &reason),
        None => error(StatusCode::SERVICE_UNAVAILABLE, "draining", "this node is shutting down"),
    }
}

async fn port_errors(reservations: &Reservations) -> Vec<Record> {
    for _ in 0..REOPEN_ATTEMPTS {
        if reservations.open_ports().is_empty() {
            return Vec::new();
        }
        sleep(REOPEN_INTERVAL).await;
    }
    reservations.status().into_iter().filter(Record::has_error).collect()
}
