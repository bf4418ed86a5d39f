//! The entries of `/status/certificates`.

use std::collections::BTreeSet;
use std::ops::Range;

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
    pub(super) name: String,
    source: Source,
    state: State,
    /// Unix seconds.
    expires_at: Option<i64>,
    /// When it was obtained by ACME.
    issued_at: Option<i64>,
    /// When the next order is due.
    renew_at: Option<i64>,
    /// Orders that have failed since it was obtained.
    failures: usize,
    /// Also set for a valid certificate that could not be renewed or stored.
    error: Option<String>,
    /// Why an order that is due has not started.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting: Option<&'static str>,
    /// The validity period in Unix seconds, unless the certificate is no longer needed and is left to expire.
    #[serde(skip)]
    pub(super) needed: Option<Range<i64>>,
}

impl CertificateStatus {
    fn new(name: String, source: Source, state: State, error: Option<String>) -> CertificateStatus {
        let expires_at = None;
        let issued_at = None;
        let renew_at = None;
        let needed = None;
        CertificateStatus {
            name,
            source,
            state,
            expires_at,
            issued_at,
            renew_at,
            failures: 0,
            error,
            waiting: None,
            needed,
        }
    }

    pub(super) fn due_at(self, time: i64) -> CertificateStatus {
        CertificateStatus { renew_at: Some(time.max(now())), ..self }
    }
}

/// One entry for each name in a certificate file.
pub(super) fn of_files(tls: &ServerTls) -> Vec<CertificateStatus> {
    let now = now();
    let mut all = Vec::new();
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
        let error = (expires <= now).then_some("the certificate has expired; replace its file");
        all.extend(names.into_iter().map(|name| {
            let state = if expires > now { State::Valid } else { State::Failed };
            CertificateStatus {
                expires_at: Some(expires),
                needed: Some(leaf.validity().not_before.timestamp()..expires),
                ..CertificateStatus::new(name, Source::File, state, error.map(str::to_owned))
            }
        }));
    }
    all
}

/// One entry for each name that needs or has an ACME certificate.
pub(super) fn of_acme(scheduler: &Scheduler) -> Vec<CertificateStatus> {
    let now = now();
    let selection = scheduler.selection.load_full();
    let store = &scheduler.cluster.local.store;
    let wanted = &selection.wanted;
    let paused = scheduler.paused_domains();
    let stored = store.records().into_iter().filter(|record| record.name != ACCOUNT && record.version > now);
    let names: BTreeSet<String> =
        stored.map(|record| record.name.clone()).chain(wanted.iter().cloned()).collect();
    let skipped =
        selection.skipped.iter().filter(|(name, _)| !names.contains(*name)).map(|(name, reason)| {
            CertificateStatus::new(name.clone(), Source::Acme, State::Failed, Some((*reason).to_owned()))
        });
    let entry = |name: &String| {
        let record = store.get(name);
        let expires = record.as_ref().map(|record| record.version);
        let failure = scheduler.cluster.local.orders.failure(name, expires.unwrap_or_default());
        let state = match (expires.is_some_and(|expires| expires > now), failure.is_some()) {
            (true, _) => State::Valid,
            (false, true) => State::Failed,
            (false, false) => State::Pending,
        };
        let is_wanted = wanted.contains(name);
        let failures = failure.as_ref().map_or(0, |failure| failure.attempts);
        let error = failure.map(|failure| failure.error).or_else(|| store.save_error(name));
        let status = CertificateStatus {
            expires_at: expires,
            issued_at: record.as_ref().map(|record| record.issued.max(record.not_before)),
            failures,
            waiting: if is_wanted { scheduler.waiting(name, &paused) } else { None },
            needed: if is_wanted { record.map(|record| record.not_before..record.version) } else { None },
            ..CertificateStatus::new(name.clone(), Source::Acme, state, error)
        };
        if is_wanted { status.due_at(scheduler.due_at(name, &paused)) } else { status }
    };
    names.iter().map(entry).chain(skipped).collect()
}
