//! Clock skew between nodes. A revocation covers the tokens issued until its node's present time.

use std::ops::RangeInclusive;

use futures_util::future::join_all;
use piko_units::unix_time;
use tracing::warn;

use crate::admin::remote::peers;
use crate::admin::state::State;
use crate::peer::query::CLOCK_PATH;

/// Synchronized clocks differ by far less.
const MAX_SKEW_SECONDS: u64 = 5;

/// This node's time, in Unix seconds.
pub(crate) fn now() -> u64 {
    unix_time().as_secs()
}

/// Logs and returns a warning for each node whose clock differs from this one's.
pub(crate) async fn warnings(state: &State) -> Vec<String> {
    let own = &state.table.local_id();
    let others = state.table.other_members();
    let each = others.iter().map(|node| async move {
        let before = now();
        let theirs = peers::fetch(state, node, CLOCK_PATH, None).await?;
        describe(own.as_str(), before..=now(), node.identity.id.as_str(), theirs)
    });
    join_all(each).await.into_iter().flatten().inspect(|warning| warn!("{warning}")).collect()
}

/// `ours` spans the query, so that its latency does not count as skew.
fn describe(own: &str, ours: RangeInclusive<u64>, other: &str, theirs: u64) -> Option<String> {
    let (seconds, direction, effect) = match theirs.checked_sub(*ours.end()) {
        Some(seconds) => {
            (seconds, "behind", "recent tokens may stay valid; synchronize the clocks and revoke again")
        }
        None => (
            ours.start().saturating_sub(theirs),
            "ahead of",
            "new tokens may be refused; synchronize the clocks",
        ),
    };
    (seconds > MAX_SKEW_SECONDS)
        .then(|| format!("the clock of {own} is {seconds} s {direction} that of {other}, so {effect}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_is_reported_and_latency_is_not() {
        let warning = |theirs| describe("a", 100..=120, "b", theirs).unwrap_or_default();
        assert_eq!([95, 110, 125].map(warning), ["", "", ""]);
        assert!(warning(1320).contains("a is 1200 s behind that of b"));
        assert!(warning(40).contains("60 s ahead of"));
    }
}
