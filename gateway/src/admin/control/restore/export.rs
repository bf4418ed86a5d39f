//! The parts of an export that show who owns each tenant ID.

use std::collections::BTreeMap;
use std::sync::Arc;

use piko_auth::{Revocation, RevocationList};
use piko_wire::TenantId;

use crate::dynamic::{Edits, EntryKey};

pub(crate) struct Export {
    pub(super) tenants: BTreeMap<TenantId, (EntryKey, Option<Arc<str>>)>,
    pub(super) revocations: RevocationList,
}

impl Export {
    pub(crate) fn new(entries: &Edits, revocations: Vec<Revocation>) -> Export {
        let tenants =
            entries.iter().filter_map(|(key, json)| Some((key.tenant_id()?, (key.clone(), json.clone()))));
        Export {
            tenants: tenants.collect(),
            revocations: revocations.into_iter().filter(|entry| !entry.is_void()).collect(),
        }
    }
}
