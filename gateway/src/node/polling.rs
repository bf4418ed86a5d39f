//! The task that polls a node's dynamic source, and notifies the other nodes when a poll changes the tenants.

use std::sync::{Arc, Weak};

use tokio::sync::Notify;

use crate::dynamic::{Dynamic, Publisher};
use crate::snapshot::Current;

/// Loads the first document, and then polls the source forever.
pub(super) async fn run(dynamic: Arc<Dynamic>, publisher: Weak<dyn Publisher>, snapshot: Current) {
    dynamic.load_first(publisher).await;

    let tenants = || snapshot.load().guards.tenants.clone();
    let tenants_changed = Notify::new();
    let poll = async {
        loop {
            let before = tenants();
            dynamic.poll_when_due().await;
            // With a store, the node that wrote the change has already notified the others.
            if !dynamic.uses_store && tenants().differs_from(&before) {
                tenants_changed.notify_one();
            }
        }
    };
    // Until another node polls, it passes this node's requests to the former tenant's agents.
    let announce = async {
        loop {
            tenants_changed.notified().await;
            dynamic.notify_peers().await;
        }
    };
    tokio::select! {
        () = poll => {}
        () = announce => {}
        () = dynamic.follow_deletions(), if dynamic.uses_store => {}
    }
}
