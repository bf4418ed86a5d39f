//! Pull and push, as in the OCI distribution specification.

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, LOCATION};
use http::{HeaderValue, Method, StatusCode};
use url::Url;

use super::artifact;
use super::digest::Digest;
use super::error::RemoteError;
use super::reference::{Reference, Version};
use super::session::{Call, Session, expect_success};
use super::transport::may_follow;

/// Downloads and verifies the `pinned` component, or else the one that the reference currently names.
pub(super) async fn pull(reference: &Reference, pinned: Option<&Digest>) -> Result<Bytes, RemoteError> {
    let mut session = Session::open(reference, "pull").await?;
    // The tag may have moved since it was pinned. Its manifest is then needed only to explain a missing blob.
    if let (Some(pinned), Version::Tag(_)) = (pinned, &reference.version)
        && let Some(component) = get_blob(&mut session, pinned).await?
    {
        return Ok(component);
    }
    let current = resolve(&mut session, &reference.version).await?;
    if let Some(pinned) = pinned {
        pinned.expect_same(&current)?;
    }
    get_blob(&mut session, &current).await?.ok_or(RemoteError::Protocol("a manifest whose layer is missing"))
}

/// Uploads a component and tags it. Returns the component's digest.
pub(super) async fn push(reference: &Reference, component: Bytes) -> Result<Digest, RemoteError> {
    let Version::Tag(tag) = &reference.version else { return Err(RemoteError::PushTarget) };
    let shared = component.clone();
    let config = tokio::task::spawn_blocking(move || artifact::config(&shared)).await;
    let config = config.map_err(|e| RemoteError::InvalidComponent(e.to_string()))??;
    let manifest = artifact::manifest(&reference.name, &config, &component);

    let mut session = Session::open(reference, "pull,push").await?;
    let digest = put_blob(&mut session, component).await?;
    put_blob(&mut session, config).await?;
    let mut call = Call::new(Method::PUT, session.url(&format!("manifests/{tag}")));
    call.headers.insert(CONTENT_TYPE, HeaderValue::from_static(artifact::MANIFEST));
    call.body = manifest;
    expect_success("the manifest upload", &session.send(call).await?)?;
    Ok(digest)
}

/// The digest of the component in this version's manifest.
async fn resolve(session: &mut Session, version: &Version) -> Result<Digest, RemoteError> {
    let path = match version {
        Version::Tag(tag) => format!("manifests/{tag}"),
        Version::Digest(digest) => format!("manifests/{digest}"),
    };
    let mut call = Call::new(Method::GET, session.url(&path));
    call.headers.insert(ACCEPT, HeaderValue::from_static(artifact::ACCEPTED_MANIFESTS));
    let response = session.send(call).await?;
    if response.status() == StatusCode::NOT_FOUND {
        return Err(RemoteError::NotFound);
    }
    expect_success("the manifest request", &response)?;
    if let Version::Digest(digest) = version
        && Digest::of(response.body()) != *digest
    {
        return Err(RemoteError::Protocol("a manifest that does not match its digest"));
    }
    artifact::component_digest(response.body())
}

/// Downloads and verifies a blob. Returns `None` if the repository does not have it.
async fn get_blob(session: &mut Session, digest: &Digest) -> Result<Option<Bytes>, RemoteError> {
    let mut call = Call::new(Method::GET, session.url(&format!("blobs/{digest}")));
    call.is_blob = true;
    let response = session.send(call).await?;
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    expect_success("the blob request", &response)?;
    if Digest::of(response.body()) != *digest {
        return Err(RemoteError::Protocol("a blob that does not match its digest"));
    }
    Ok(Some(response.into_body()))
}

/// Uploads a blob in one piece, unless the repository already has it.
async fn put_blob(session: &mut Session, blob: Bytes) -> Result<Digest, RemoteError> {
    let digest = Digest::of(&blob);
    let exists = Call::new(Method::HEAD, session.url(&format!("blobs/{digest}")));
    // Some registries refuse this request, yet accept the upload.
    if session.send(exists).await.is_ok_and(|response| response.status() == StatusCode::OK) {
        return Ok(digest);
    }

    let mut url = start_upload(session).await?;
    url.query_pairs_mut().append_pair("digest", &digest.to_string());
    let mut call = Call::new(Method::PUT, url);
    call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    call.body = blob;
    call.is_blob = true;
    expect_success("the blob upload", &session.send(call).await?)?;
    Ok(digest)
}

/// Asks the registry to start a blob upload, and returns the URL to send the blob to.
async fn start_upload(session: &mut Session) -> Result<Url, RemoteError> {
    let uploads = session.url("blobs/uploads/");
    let started = session.send(Call::new(Method::POST, uploads.clone())).await?;
    expect_success("the upload request", &started)?;

    let location = started.headers().get(LOCATION).and_then(|value| value.to_str().ok());
    let url = location.and_then(|location| uploads.join(location).ok());
    let url = url.ok_or(RemoteError::Protocol("no valid upload location"))?;
    if !may_follow(&uploads, &url) {
        return Err(RemoteError::Protocol(
            "an upload location without HTTPS; a proxy in front of it must set X-Forwarded-Proto",
        ));
    }
    Ok(url)
}
