//! A local copy of the objects of one kind, kept current by list and watch.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http_body_util::BodyExt as _;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use kube::core::params::{ListParams, WatchParams};
use kube::core::{ObjectList, Request, WatchEvent};
use kube::{Resource, ResourceExt as _};
use parking_lot::Mutex;
use piko_units::Backoff;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::api::{Api, ApiError, MAX_OBJECT, parse};
use crate::plan::{Health, is_relevant_annotation};

/// Objects per page of a list.
const PAGE: u32 = 100;
/// Maximum size of a page, in bytes. etcd stores objects of up to 1.5 MiB.
const MAX_PAGE: usize = PAGE as usize * (2 << 20);
/// Maximum objects of one kind. Ten times the Services that Kubernetes supports.
const MAX_OBJECTS: usize = 100_000;
/// The server ends a watch after this many seconds. One that lasts much longer is on a dead connection.
const WATCH_SECONDS: u32 = 60;
const MAX_WATCH: Duration = Duration::from_secs(WATCH_SECONDS as u64 + 15);
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// A refusal that lasts this long is meant. An API server that starts may refuse until it has read its roles.
const DENIED_AFTER: Duration = Duration::from_secs(5);
/// After this long without the API server, another pod may have a pod's address.
const STALE_AFTER: Duration = Duration::from_secs(30);

/// The objects of a watch at one time.
pub(crate) struct Snapshot<K> {
    pub(crate) objects: Vec<Arc<K>>,
    pub(crate) health: Health,
    pub(crate) error: Option<String>,
}

/// A kind that the controller reads.
pub(crate) trait Kind: Resource<DynamicType = ()> + Clone + DeserializeOwned {
    /// Whether they differ at most in metadata and status.
    fn has_same_spec(&self, other: &Self) -> bool;
}

/// The objects of one namespace, or of all.
pub(crate) struct Watch<K> {
    /// Empty for all.
    pub(crate) namespace: String,
    request: Request,
    fields: Option<String>,
    state: Mutex<State<K>>,
}

struct State<K> {
    /// By namespace and name. `None` until the first list.
    objects: Option<Objects<K>>,
    /// Why `objects` may be stale.
    error: Option<String>,
    health: Health,
}

type Objects<K> = BTreeMap<(String, String), Arc<K>>;

impl<K: Kind> Watch<K> {
    pub(crate) fn new(namespace: Option<&str>, name: Option<&str>) -> Watch<K> {
        Watch {
            namespace: namespace.unwrap_or_default().to_owned(),
            request: Request::new(K::url_path(&(), namespace)),
            fields: name.map(|name| format!("metadata.name={name}")),
            state: Mutex::new(State { objects: None, error: None, health: Health::Unread }),
        }
    }

    /// `None` until the first list has succeeded or failed.
    pub(crate) fn snapshot(&self) -> Option<Snapshot<K>> {
        let state = self.state.lock();
        (state.objects.is_some() || state.error.is_some()).then(|| Snapshot {
            objects: state.objects.iter().flat_map(|all| all.values().cloned()).collect(),
            health: state.health,
            error: state.error.clone(),
        })
    }

    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.state.lock().objects.as_ref()?.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }

    /// Notifies `changed` of everything but changes to a status.
    pub(crate) async fn run(&self, api: &Api, changed: &Notify) -> Infallible {
        let mut backoff = RETRY;
        let mut failed_at = Instant::now();
        let mut denied_at = None::<Instant>;
        loop {
            let Err(error) = self.list_and_watch(api, changed, &mut backoff).await;
            // An expired resource version is routine.
            if !error.is(StatusCode::GONE) {
                let mut state = self.state.lock();
                if state.health == Health::Current {
                    failed_at = Instant::now();
                    denied_at = None;
                }
                let is_denied = error.is(StatusCode::FORBIDDEN) || error.is(StatusCode::NOT_FOUND);
                denied_at = is_denied.then(|| denied_at.unwrap_or_else(Instant::now));
                let health = state.health.max(match denied_at {
                    Some(at) if state.objects.is_none() || at.elapsed() >= DENIED_AFTER => Health::Denied,
                    _ if failed_at.elapsed() >= STALE_AFTER => Health::Stale,
                    _ => Health::Failing,
                });
                if state.health != health || state.error.is_none() {
                    state.health = health;
                    state.error = Some(format!("{}: {error}", K::plural(&())));
                    changed.notify_one();
                }
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn list_and_watch(
        &self,
        api: &Api,
        changed: &Notify,
        backoff: &mut Backoff,
    ) -> Result<Infallible, ApiError> {
        let (objects, mut version) = self.list(api).await?;
        *self.state.lock() = State { objects: Some(objects), error: None, health: Health::Current };
        changed.notify_one();
        loop {
            timeout(MAX_WATCH, self.watch(api, changed, &mut version))
                .await
                .map_err(|_| ApiError::Timeout)??;
            backoff.reset();
            sleep(backoff.next_delay()).await;
        }
    }

    /// Returns the objects and their resource version.
    async fn list(&self, api: &Api) -> Result<(Objects<K>, String), ApiError> {
        let mut params =
            ListParams { field_selector: self.fields.clone(), ..ListParams::default().limit(PAGE) };
        let mut objects = Objects::new();
        for _ in 0..MAX_OBJECTS / PAGE as usize {
            let page: ObjectList<K> = api.call(self.request.list(&params), MAX_PAGE).await?;
            for object in page.items {
                insert(&mut objects, object)?;
            }
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok((objects, page.metadata.resource_version.unwrap_or_default()));
            }
        }
        Err(too_many())
    }

    /// Applies events until the server ends the watch.
    async fn watch(&self, api: &Api, changed: &Notify, version: &mut String) -> Result<(), ApiError> {
        let params = WatchParams {
            field_selector: self.fields.clone(),
            ..WatchParams::default().timeout(WATCH_SECONDS)
        };
        let mut body = api.open(self.request.watch(&params, version)).await?;
        let mut line = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(|error| ApiError::other(&error))?.into_data().unwrap_or_default();
            for part in data.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if line.len() > MAX_OBJECT {
                    return Err(ApiError::Other(format!("an event exceeds {} MiB", MAX_OBJECT >> 20)));
                }
                if part.ends_with(b"\n") && self.apply(parse(&std::mem::take(&mut line))?, version)? {
                    changed.notify_one();
                }
            }
        }
        Ok(())
    }

    /// Returns whether more than a status has changed.
    fn apply(&self, event: WatchEvent<K>, version: &mut String) -> Result<bool, ApiError> {
        let mut state = self.state.lock();
        let objects = state.objects.get_or_insert_default();
        match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                *version = object.resource_version().unwrap_or_default();
                insert(objects, object)
            }
            WatchEvent::Deleted(object) => {
                *version = object.resource_version().unwrap_or_default();
                Ok(objects.remove(&key(&object)).is_some())
            }
            WatchEvent::Bookmark(bookmark) => {
                *version = bookmark.metadata.resource_version;
                Ok(false)
            }
            WatchEvent::Error(status) => Err(ApiError::Status { code: status.code, message: status.message }),
        }
    }
}

fn key(object: &impl Kind) -> (String, String) {
    (object.namespace().unwrap_or_default(), object.name_any())
}

/// Stores an object without its bulky metadata, and returns whether more than its status has changed.
fn insert<K: Kind>(objects: &mut Objects<K>, mut object: K) -> Result<bool, ApiError> {
    object.meta_mut().managed_fields = None;
    object.annotations_mut().retain(|name, value| is_relevant_annotation(name, value));
    let new = Arc::new(object);
    let is_same = objects.insert(key(&*new), new.clone()).is_some_and(|old| {
        old.has_same_spec(&new) && old.annotations() == new.annotations() && old.meta().uid == new.meta().uid
    });
    if objects.len() > MAX_OBJECTS { Err(too_many()) } else { Ok(!is_same) }
}

fn too_many() -> ApiError {
    ApiError::Other(format!("more than {MAX_OBJECTS} objects; set discovery.kubernetes.namespaces"))
}

impl Kind for Service {
    fn has_same_spec(&self, other: &Self) -> bool {
        self.spec == other.spec
    }
}

impl Kind for Ingress {
    fn has_same_spec(&self, other: &Self) -> bool {
        self.spec == other.spec
    }
}

impl Kind for EndpointSlice {
    fn has_same_spec(&self, other: &Self) -> bool {
        (&self.endpoints, &self.ports, self.labels()) == (&other.endpoints, &other.ports, other.labels())
    }
}

impl Kind for ConfigMap {
    fn has_same_spec(&self, other: &Self) -> bool {
        // An update needs the latest version.
        self.metadata.resource_version == other.metadata.resource_version
    }
}
