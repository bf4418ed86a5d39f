//! The configuration API: `/config`, `/config/export`, `/config/endpoints/NAME` and `/config/tenants/ID`.
//!
//! Every node serves the same document, so these routes ignore `?forward=`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use percent_encoding::percent_decode_str;
use piko_auth::Revocation;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::info;

use super::commands;
use super::restore::Export;
use crate::admin::access::authorize;
use crate::admin::access::authorize::EXPORT_PATH;
use crate::admin::message::response::{AdminResponse, error, json, status};
use crate::admin::state::State;
use crate::dynamic::{self, Document, Edits, EntryError, EntryKey, MAX_DOCUMENT_BYTES, MAX_ENTRY_BYTES};
use crate::dynamic::{Change, WriteError, WriteOptions, Written};
use crate::events::Event;

const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum errors in a response, and entries in an event.
const MAX_LISTED: usize = 20;

/// What a request addresses.
#[derive(Clone)]
pub(crate) enum Resource {
    Document,
    /// The document with its secrets.
    Export,
    Entry(EntryKey),
}

impl Resource {
    pub(crate) fn of(path: &str) -> Option<Resource> {
        match path.strip_prefix("/config")? {
            "" => Some(Resource::Document),
            _ if path == EXPORT_PATH => Some(Resource::Export),
            rest => EntryKey::parse(&percent_decode_str(rest.strip_prefix('/')?).decode_utf8().ok()?)
                .map(Resource::Entry),
        }
    }

    /// `None` if it does not exist.
    fn revision(&self, document: &Document) -> Option<u64> {
        match self {
            Resource::Document | Resource::Export => Some(document.revision),
            Resource::Entry(key) => document.get(key).map(|(revision, _)| revision),
        }
    }

    fn with_etag(&self, mut response: AdminResponse, document: &Document) -> AdminResponse {
        let etag = self
            .revision(document)
            .and_then(|revision| HeaderValue::try_from(format!("\"{revision}\"")).ok());
        response.headers_mut().extend(etag.map(|etag| (header::ETAG, etag)));
        response
    }
}

/// Handles an authorized request.
pub(crate) async fn handle(
    resource: Resource,
    request: Request<Incoming>,
    state: &Arc<State>,
) -> AdminResponse {
    let allowed = match resource {
        Resource::Document => "GET, HEAD, PUT, PATCH",
        Resource::Export => "GET, HEAD",
        Resource::Entry(_) => "GET, HEAD, PUT, DELETE",
    };
    if !allowed.split(", ").any(|method| method == request.method()) {
        let mut response = status(StatusCode::METHOD_NOT_ALLOWED);
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
        return response;
    }
    if matches!(resource, Resource::Export) {
        return export(request.headers(), state).await;
    }
    if authorize::is_query(request.method()) {
        return read(&resource, state).await;
    }
    // In a task, so that a client that disconnects does not leave a stored write without its event.
    let writing = tokio::spawn(write(resource, request, state.clone())).await;
    writing.map_or_else(
        |e| error(StatusCode::INTERNAL_SERVER_ERROR, "internal", &e.to_string()),
        |result| result.unwrap_or_else(|refusal| *refusal),
    )
}

async fn export(headers: &HeaderMap, state: &State) -> AdminResponse {
    if let Some(refusal) = commands::refusal(state, EXPORT_PATH) {
        return refusal;
    }
    // With its own deletion beside it, a restore would take the tenant for its successor.
    if let Some(id) = dynamic::superseded_tenants(&state.snapshot.load().overlay).next() {
        return refusal(WriteError::Store(format!(
            "tenants/{id} was deleted or replaced after this node last read the store, so use another node"
        )));
    }
    let subject = subject(headers, state).await;
    info!(subject, "configuration export requested by admin command");
    let mut response = read(&Resource::Export, state).await;
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn read(resource: &Resource, state: &State) -> AdminResponse {
    let Some(document) = state.snapshot.load().overlay.document.clone() else {
        return refusal(WriteError::Starting);
    };
    let response = match resource {
        Resource::Document | Resource::Export => {
            let revoked = matches!(resource, Resource::Export).then(|| state.revocations.local.current());
            let render = move |document: &Document| {
                let Some(revoked) = &revoked else { return dynamic::render(document) };
                let mut export = dynamic::export(document);
                let mut list = revoked.entries().filter(|entry| !entry.is_void()).collect::<Vec<_>>();
                list.sort_unstable_by_key(|&entry| (&entry.value, entry.kind, &entry.tenant));
                export["revocations"] = serde_json::json!(list);
                export
            };
            let _guard = state.query_lock.lock().await;
            let document = document.clone();
            let rendered = spawn_blocking(move || json(&render(&document))).await;
            rendered.unwrap_or_else(|e| error(StatusCode::INTERNAL_SERVER_ERROR, "internal", &e.to_string()))
        }
        Resource::Entry(key) => match document.get(key) {
            Some((_, entry)) => json(&dynamic::redacted(entry)),
            None => return refusal(WriteError::NoSuchEntry),
        },
    };
    resource.with_etag(response, &document)
}

async fn write(
    resource: Resource,
    request: Request<Incoming>,
    state: Arc<State>,
) -> Result<AdminResponse, Box<AdminResponse>> {
    if let Some(refusal) = commands::refusal(&state, request.uri().path()) {
        return Err(refusal.into());
    }
    let dynamic = match &state.dynamic {
        Some(dynamic) if state.snapshot.load().config.dynamic.store => dynamic,
        _ => {
            let message = "this node accepts no changes through the API; set dynamic.store, or change its file or dynamic.url";
            return Err(error(StatusCode::CONFLICT, "config_read_only", message).into());
        }
    };
    let dry_run = is_dry_run(request.uri().query())
        .map_err(|message| error(StatusCode::BAD_REQUEST, "bad_query", &message))?;
    let (head, body) = request.into_parts();
    let (edits, revocations) = match (&resource, &head.method) {
        (Resource::Entry(key), &Method::DELETE) => (Edits::from([(key.clone(), None)]), None),
        _ => read_edits(resource.clone(), body).await.map_err(refusal)?,
    };
    let edit = |document: &Document| {
        let revision = resource.revision(document);
        if compare_tags(&head.headers, header::IF_MATCH, revision) == Tags::Differ
            || compare_tags(&head.headers, header::IF_NONE_MATCH, revision) == Tags::Match
        {
            return Err(WriteError::PreconditionFailed);
        }
        let mut edits = edits.clone();
        match (&resource, &head.method) {
            (Resource::Document, &Method::PUT) => document.delete_others(&mut edits),
            (Resource::Document, _) => dynamic::keep_other_sections(&mut edits, document),
            (_, &Method::DELETE) if revision.is_none() => return Err(WriteError::NoSuchEntry),
            _ => {}
        }
        Ok(edits)
    };
    let written = match revocations {
        Some(revocations) => {
            Export::new(&edits, revocations).restore(dynamic, &state.revocations, edit, dry_run).await
        }
        None => dynamic.write(edit, WriteOptions { dry_run, is_restore: false }).await,
    };
    let written = written.map_err(refusal)?;
    if !dry_run && !written.changes.is_empty() {
        announce(&written, &head.headers, &state).await;
    }
    Ok(resource.with_etag(json(&written), &written.document))
}

/// Rejects unknown parameters: a misspelled `dry_run` would write.
fn is_dry_run(query: Option<&str>) -> Result<bool, String> {
    let mut dry_run = false;
    for (name, value) in url::form_urlencoded::parse(query.unwrap_or_default().as_bytes()) {
        match &*name {
            "dry_run" if value.is_empty() => dry_run = true,
            "dry_run" => dry_run |= piko_config::switch(&value).ok_or("dry_run must be true or false")?,
            "forward" => {}
            _ => return Err(format!("unknown parameter {name:?}; the only one is dry_run")),
        }
    }
    Ok(dry_run)
}

async fn read_edits(
    resource: Resource,
    body: Incoming,
) -> Result<(Edits, Option<Vec<Revocation>>), WriteError> {
    let invalid = |message| WriteError::Invalid(vec![EntryError::new(message)]);
    let limit = if matches!(resource, Resource::Document) { MAX_DOCUMENT_BYTES } else { MAX_ENTRY_BYTES };
    let too_large =
        || WriteError::TooLarge(format!("the body is larger than the limit of {} KiB", limit >> 10));
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    let body: Bytes = match timeout(BODY_TIMEOUT, Limited::new(body, limit).collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(e)) if e.is::<LengthLimitError>() => return Err(too_large()),
        _ => return Err(invalid("the body is incomplete".into())),
    };
    let parsed = spawn_blocking(move || match resource {
        Resource::Document | Resource::Export => dynamic::parse_export(&body),
        Resource::Entry(key) => dynamic::parse_entry(&key, &body).map(|edits| (edits, None)),
    });
    parsed.await.map_err(|e| invalid(e.to_string()))?.map_err(invalid)
}

/// How the entity tags of a conditional header relate to a resource's revision.
#[derive(PartialEq, Eq)]
enum Tags {
    /// The request does not have the header.
    Absent,
    /// A tag names the revision.
    Match,
    /// No tag names the revision, or the resource has none.
    Differ,
}

/// Compares the tags of a conditional header with a revision. A weak tag counts, since a proxy that compresses the
/// response weakens it.
fn compare_tags(headers: &HeaderMap, name: HeaderName, revision: Option<u64>) -> Tags {
    let mut tags = headers
        .get_all(name)
        .iter()
        .flat_map(|value| value.to_str().unwrap_or_default().split(','))
        .peekable();
    if tags.peek().is_none() {
        return Tags::Absent;
    }

    let is_same = |tag: &str, revision| {
        tag == "*" || tag.trim_start_matches("W/").trim_matches('"').parse() == Ok(revision)
    };
    match revision {
        Some(revision) if tags.any(|tag| is_same(tag.trim(), revision)) => Tags::Match,
        _ => Tags::Differ,
    }
}

async fn subject(headers: &HeaderMap, state: &State) -> Option<String> {
    let admitted = state.auth().guards.operators.admit(headers, None).await.ok();
    admitted.and_then(|admitted| admitted.claims?.subject().map(str::to_owned))
}

async fn announce(Written { revision, changes, .. }: &Written, headers: &HeaderMap, state: &State) {
    let subject = subject(headers, state).await;
    info!(revision, changes = changes.len(), subject, "configuration changed by admin command");
    let listed = changes
        .iter()
        .take(MAX_LISTED)
        .map(|Change { entry, action, .. }| (entry.to_string(), action.as_str()));
    let more_changes = changes.len().saturating_sub(MAX_LISTED);
    state.events.publish(Event::ConfigChanged {
        revision: revision.clone(),
        subject,
        changes: listed.collect(),
        more_changes,
    });
}

pub(crate) fn refusal(reason: WriteError) -> AdminResponse {
    match reason {
        WriteError::Starting => error(
            StatusCode::SERVICE_UNAVAILABLE,
            "policy_unavailable",
            "this node has not joined its cluster or loaded its policies yet; see its log",
        ),
        WriteError::Store(message) => error(
            StatusCode::SERVICE_UNAVAILABLE,
            "store_unavailable",
            &format!("{message}; repeat the request"),
        ),
        WriteError::NoSuchEntry => error(
            StatusCode::NOT_FOUND,
            "no_such_entry",
            "there is no such dynamic entry; see GET /config, which omits the entries of the node's file",
        ),
        WriteError::PreconditionFailed => error(
            StatusCode::PRECONDITION_FAILED,
            "precondition_failed",
            "If-Match or If-None-Match does not hold; read it again",
        ),
        WriteError::TooLarge(message) => error(StatusCode::PAYLOAD_TOO_LARGE, "document_too_large", &message),
        WriteError::Invalid(errors) => {
            let mut lines: Vec<_> =
                errors.iter().take(MAX_LISTED).map(|error| error.message.clone()).collect();
            lines.extend(
                (errors.len() > MAX_LISTED).then(|| format!("and {} more", errors.len() - MAX_LISTED)),
            );
            match errors.iter().any(|error| !error.is_in_file) {
                true => error(StatusCode::UNPROCESSABLE_ENTITY, "configuration_refused", &lines.join("\n")),
                false => error(StatusCode::CONFLICT, "defined_in_file", &lines.join("\n")),
            }
        }
    }
}
