//! The entries of `/status/certificates`.

use std::collections::BTreeSet;

use piko_net::tls::ServerTls;
use serde::Serialize;
use x509_parser::extensions::GeneralName;

use super::record::{ACCOUNT, now};
use super::scheduler::Scheduler;

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Source {
    File,
    Acme,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum State {
    Valid,
    Pending,
    Failed,
}

/// The certificate of one name.
#[derive(Serialize)]
pub(crate) struct CertificateStatus {
    name: String,
    source: Source,
    state: State,
    /// Unix seconds.
    expires_at: Option<i64>,
    /// Also set for a valid certificate that could not be renewed or stored.
    error: Option<String>,
    /// The expiry in Unix seconds, unless the certificate is no longer needed and is left to expire.
    #[serde(skip)]
    pub(super) needed_until: Option<i64>,
}

/// One entry for each name in a certificate file.
pub(super) fn of_files(tls: &ServerTls) -> Vec<CertificateStatus> {
    let (now, mut all) = (now(), Vec::new());
    for chain in tls.file_certificates() {
        let Some(Ok((_, leaf))) = chain.cert.first().map(|der| x509_parser::parse_x509_certificate(der))
        else {
            continue;
        };
        let mut names = Vec::new();
        if let Ok(Some(extension)) = leaf.subject_alternative_name() {
            for name in &extension.value.general_names {
                if let GeneralName::DNSName(name) = name {
                    names.push(name.to_ascii_lowercase());
                }
            }
        }
        if names.is_empty() {
            names.push(leaf.subject().to_string());
        }
        let expires = leaf.validity().not_after.timestamp();
        all.extend(names.into_iter().map(|name| CertificateStatus {
            name,
            source: Source::File,
            state: if expires > now { State::Valid } else { State::Failed },
            expires_at: Some(expires),
            error: (expires <= now).then(|| "the certificate has expired; replace its file".to_owned()),
            needed_until: Some(expires),
        }));
    }
    all
}

/// One entry for each name that needs or has an ACME certificate.
pub(super) fn of_acme(scheduler: &Scheduler) -> Vec<CertificateStatus> {
    let (now, wanted, store) = (now(), scheduler.wanted.load_full(), &scheduler.cluster.local.store);
    let stored =
        store.versions().into_iter().filter(|(name, (_, expires))| name != ACCOUNT && *expires > now);
    let names: BTreeSet<String> = stored.map(|(name, _)| name).chain(wanted.iter().cloned()).collect();
    let entry = |name: String| {
        let expires = store.get(&name).map(|record| record.version);
        let failure = scheduler.cluster.local.orders.failure(&name, expires.unwrap_or_default());
        let state = match (expires.is_some_and(|expires| expires > now), failure.is_some()) {
            (true, _) => State::Valid,
            (false, true) => State::Failed,
            (false, false) => State::Pending,
        };
        CertificateStatus {
            source: Source::Acme,
            state,
            expires_at: expires,
            error: failure.map(|failure| failure.error).or_else(|| store.save_error(&name)),
            needed_until: expires.filter(|_| wanted.contains(&name)),
            name,
        }
    };
    names.into_iter().map(entry).collect()
}
