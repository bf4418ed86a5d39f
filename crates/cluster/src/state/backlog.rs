//! Work on whole tables, done in batches.
//!
//! Requests wait while the state is being changed, and a table may have a million entries. A status change or a
//! snapshot therefore only queues a job. Jobs run in order, and routes lag behind until they finish.

use std::net::SocketAddr;
use std::ops::Bound;

use super::State;
use crate::job::{Job, Work};
use crate::message::Change;
use crate::remote::Replica;
use crate::transition::Cause;

/// Entries per batch, which takes about a millisecond.
const BATCH: usize = 1024;

impl State {
    /// Whether some routes do not reflect their node's status or latest snapshot yet.
    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    pub(super) fn queue_reroute(&mut self, addr: SocketAddr, cause: Cause) {
        // One pass suffices for a node that flaps.
        self.backlog.retain(|job| job.addr != addr || !matches!(job.work, Work::Reroute { .. }));
        self.backlog.push_back(Job { addr, cause, work: Work::Reroute { after: None } });
    }

    pub(super) fn queue_retire(&mut self, addr: SocketAddr, cause: Cause, table: Replica) {
        self.backlog.push_back(Job { addr, cause, work: Work::Retire(table.into_entries()) });
    }

    /// Replaces a member's table. The old one is retired last, so an endpoint that is in both never loses its route.
    pub(super) fn queue_snapshot(&mut self, addr: SocketAddr, cause: Cause, changes: Vec<Change>) {
        let Some(member) = self.members.get_mut(&addr) else { return };
        self.changes += 1;
        let id = self.changes;
        member.loading = Some(id);
        member.capped = false;
        let old = std::mem::take(&mut member.endpoints);
        self.backlog.push_back(Job { addr, cause, work: Work::Load { id, changes: changes.into_iter() } });
        self.queue_retire(addr, cause, old);
    }

    /// Processes one batch.
    pub(crate) fn run_backlog(&mut self) {
        for _ in 0..BATCH {
            let Some(mut job) = self.backlog.pop_front() else { return };
            if self.step(&mut job) {
                self.backlog.push_front(job);
            }
        }
    }

    /// Processes one entry. Returns `false` if the job is finished.
    fn step(&mut self, job: &mut Job) -> bool {
        let addr = job.addr;
        let cause = job.cause;
        match &mut job.work {
            Work::Reroute { after } => {
                let start = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
                let next = self.members.get(&addr).and_then(|member| member.endpoints.range(start).next());
                let Some(route) = next.map(|entry| entry.route().clone()) else { return false };
                self.reroute(addr, cause, &route);
                *after = Some(route);
            }
            Work::Load { id, changes } => {
                let cap = self.caps.endpoints;
                let change = changes.next();
                let member = self.members.get_mut(&addr).filter(|member| member.loading == Some(*id));
                // An obsolete snapshot is freed in batches too.
                let Some(member) = member else { return change.is_some() };
                let Some(Change { route, listed }) = change else {
                    member.loading = None;
                    // Deltas that were buffered before or during the load may apply now. They have versions of their
                    // own, and are no longer part of the baseline once the pull has completed.
                    let cause = member.table_change(self.identity.epoch);
                    let version = member.version;
                    let mut changed = Vec::new();
                    member.apply(version, Vec::new(), cap, &mut changed);
                    self.reroute_all(addr, cause, &changed);
                    self.changes += 1;
                    return false;
                };
                if member.set(&route, listed, cap) {
                    self.reroute(addr, cause, &route);
                }
            }
            Work::Retire(entries) => {
                let Some(entry) = entries.next() else { return false };
                if self.routes.uses(&entry) {
                    self.reroute(addr, cause, entry.route());
                }
            }
        }
        true
    }
}
