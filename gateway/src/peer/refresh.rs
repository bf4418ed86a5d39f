//! Queries to the node that owns the refresh of a login session.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, Response};
use http_body_util::Full;
use piko_login::RefreshOwners;
use piko_policy::PolicySet;
use piko_wire::NodeId;

use super::query::query;
use super::rendezvous;
use crate::cluster::Table;
use crate::route::Links;

const PATH: &str = "/login/refresh";

/// The assignment of sessions to the active nodes, by rendezvous hashing. This node owns all sessions until
/// [`SessionOwners::connect`] is called.
#[derive(Default)]
pub(crate) struct SessionOwners(OnceLock<(Weak<Table>, Weak<Links>)>);

impl SessionOwners {
    /// Supplies the cluster. This is a separate step because policies are compiled before the cluster starts.
    pub(crate) fn connect(&self, table: &Arc<Table>, links: &Arc<Links>) {
        self.0.get_or_init(|| (Arc::downgrade(table), Arc::downgrade(links)));
    }
}

impl RefreshOwners for SessionOwners {
    fn query<'a>(&'a self, key: &'a str, session: &'a str) -> BoxFuture<'a, Option<Bytes>> {
        Box::pin(async move {
            let (table, links) = self.0.get()?;
            let table = table.upgrade()?;
            let links = links.upgrade()?;

            let weight = |node: &NodeId| rendezvous::weight(node, key);
            let owner = table.active_remotes().into_iter().max_by_key(|node| weight(&node.id))?;
            if weight(&owner.id) <= weight(&table.local_id()) {
                return None;
            }

            let response =
                query(&links, &owner.id, &Method::POST, &format!("{PATH}?{session}")).await.ok()?;
            if response.status.is_success() { Some(response.body) } else { None }
        })
    }
}

/// Responds to another node. Returns `None` for any other query, and for a session that is not valid here.
pub(crate) fn respond(
    method: &Method,
    path: &str,
    query: Option<&str>,
    policies: &PolicySet,
) -> Option<Response<Full<Bytes>>> {
    if method != Method::POST || path != PATH {
        return None;
    }
    let session = query?;
    let body = policies.logins()?.refresh_for_peer(session)?;
    Some(Response::new(body.into()))
}
