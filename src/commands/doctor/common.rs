//! Checks shared by nodes and agents: preflight checks and the file descriptor limit.

use piko_net::fd_limit;

use super::report::Report;
use crate::commands::support::preflight::Preflight;
use crate::commands::support::process;

/// Below this file descriptor limit, a burst of clients soon exhausts it. Nodes log a warning too.
const MIN_FILE_DESCRIPTORS: u64 = 4096;

/// Checks files, certificates and the file descriptor limit. With `live`, also checks names and that ports are free.
pub(super) fn check(report: &mut Report, preflight: &Preflight, live: bool) {
    let findings = preflight.findings(live);
    let none = findings.is_empty();
    for finding in findings {
        let name = format!("config {}", finding.key);
        let message = finding.message;
        let hint = "see `piko config check --live`";
        match finding.harmless {
            true => report.warn(&name, message, hint),
            false => report.problem(&name, message, hint),
        }
    }
    if none {
        report.good("config", "no problems with files, certificates or names".to_owned());
    }
    // The hard limit counts, since a node raises its soft limit to it.
    match fd_limit::hard_limit() {
        Some(limit) if limit < MIN_FILE_DESCRIPTORS => report.warn(
            "descriptors",
            format!("the limit is only {limit} open files, and each connection uses one"),
            "raise the hard limit: LimitNOFILE= in the unit, `ulimit -Hn`, or the container's ulimit",
        ),
        Some(limit) => report.good("descriptors", format!("the limit is {limit} open files")),
        None => report.good("descriptors", "unlimited".to_owned()),
    }
}

/// Reports a failure of the command's own startup steps, unless [`check`] has found a problem, which it would repeat.
pub(super) fn startup<T>(report: &mut Report, result: anyhow::Result<T>) -> Option<T> {
    if let Err(error) = &result
        && report.is_healthy()
    {
        report.problem("startup", process::error_chain(error), "the command would fail with this error");
    }
    result.ok()
}
