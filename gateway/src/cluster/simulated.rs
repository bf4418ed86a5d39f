//! Gossip without memberlist or loss, between the tables of one process.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use piko_cluster::{Action, Event};
use tokio::time::timeout_at;

use super::table::Table;

/// The members, by gossip address.
#[derive(Default)]
pub(crate) struct Members(Mutex<BTreeMap<SocketAddr, Arc<Table>>>);

impl Members {
    /// Adds a member, and delivers its messages for as long as this runs.
    pub(crate) async fn join(&self, addr: SocketAddr, table: Arc<Table>) {
        table.set_own_addr(addr);
        for (other_addr, other) in &*self.0.lock() {
            other.handle_event(Event::Up(addr, table.identity()));
            table.handle_event(Event::Up(*other_addr, other.identity()));
        }
        self.0.lock().insert(addr, table.clone());
        loop {
            while let Some(action) = table.next_action() {
                self.perform(action, addr, &table);
            }
            if timeout_at(table.due(), table.woken()).await.is_err() {
                table.handle_timeout();
            }
        }
    }

    /// Reports a member as failed.
    pub(crate) fn remove(&self, addr: SocketAddr) {
        let mut members = self.0.lock();
        members.remove(&addr);
        for other in members.values() {
            other.handle_event(Event::Down(addr));
        }
    }

    fn perform(&self, action: Action, addr: SocketAddr, table: &Table) -> Option<()> {
        let members = self.0.lock();
        match action {
            Action::Send(to, message) => members.get(&to)?.handle_message(addr, (*message).clone()).ok(),
            Action::Pull { from, epoch, have } => {
                table.apply_updates((from, epoch), members.get(&from)?.updates_since(epoch, have)).ok()
            }
            _ => None,
        }
    }
}
