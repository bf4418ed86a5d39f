//! The number of active nodes, from which an agent knows whether a search for another is worthwhile.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::cluster::Table;

/// The minimum time between two updates, each of which costs a message on every tunnel.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// Publishes the number of active nodes, including this one, whenever it changes.
pub(crate) async fn publish(table: Arc<Table>, size: watch::Sender<usize>) {
    let mut changes = table.subscribe_changes();
    loop {
        let nodes = table.active_remotes().len() + 1;
        size.send_if_modified(|size| {
            let has_changed = *size != nodes;
            *size = nodes;
            has_changed
        });
        tokio::time::sleep(MIN_INTERVAL).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}
