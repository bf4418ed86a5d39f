//! Mock backends, and the directory that serves them.

use std::collections::BTreeMap;
use std::pin::Pin;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use parking_lot::Mutex;
use piko_plugin_host::{BackendConfig, Directory, SendError, UpstreamIds};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::headers::Headers;
use super::input::{self, Body};
use crate::commands::support::static_directory::StaticDirectory;

/// The ID of the agent of an endpoint for which the cases name none.
pub(crate) const DEFAULT_UPSTREAM: &str = "agent";

/// Mocks by backend name.
pub(crate) type Backends = BTreeMap<String, Mocks>;

/// The mocks of one backend. The first that matches a request responds.
#[derive(Clone)]
pub(crate) struct Mocks(Vec<Mock>);

#[derive(Clone, Deserialize)]
#[serde(try_from = "MockConfig")]
struct Mock {
    method: Option<String>,
    path: Option<String>,
    result: Result<(StatusCode, HeaderMap, Bytes), SendError>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct MockConfig {
    method: Option<String>,
    path: Option<String>,
    status: Option<u16>,
    headers: Headers,
    body: Option<Body>,
    error: Option<MockError>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum MockError {
    Timeout,
    Unreachable,
}

impl TryFrom<MockConfig> for Mock {
    type Error = anyhow::Error;

    fn try_from(config: MockConfig) -> anyhow::Result<Mock> {
        let responds = config.status.is_some() || config.body.is_some() || !config.headers.is_empty();
        let result = match config.error {
            Some(_) if responds => anyhow::bail!("a mock has either error, or status, headers and body"),
            Some(MockError::Timeout) => Err(SendError::Timeout),
            Some(MockError::Unreachable) => Err(SendError::Unreachable("mocked as unreachable".into())),
            None => {
                let mut headers = input::header_map(&config.headers)?;
                let body = config.body.unwrap_or_default();
                body.label(&mut headers);
                Ok((input::status(config.status)?, headers, body.bytes()))
            }
        };
        Ok(Mock { method: config.method, path: config.path, result })
    }
}

impl Mock {
    /// A `path` without a query matches any query.
    fn matches(&self, fetch: &Fetch) -> bool {
        let without_query = fetch.path.split('?').next().unwrap_or_default();
        self.method.as_deref().is_none_or(|method| method == fetch.method)
            && self.path.as_deref().is_none_or(|path| path == fetch.path || path == without_query)
    }
}

// An untagged enum would lose the location and cause of errors.
impl<'de> Deserialize<'de> for Mocks {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Mocks, D::Error> {
        deserializer.deserialize_any(OneOrMany)
    }
}

struct OneOrMany;

impl<'de> Visitor<'de> for OneOrMany {
    type Value = Mocks;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a mock such as {status: 200, body: ok}, or a list of mocks")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Mocks, A::Error> {
        Mock::deserialize(MapAccessDeserializer::new(map)).map(|mock| Mocks(vec![mock]))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Mocks, A::Error> {
        Vec::<Mock>::deserialize(SeqAccessDeserializer::new(seq)).map(Mocks)
    }
}

/// A request that a plugin sent to a mock backend.
pub(crate) struct Fetch {
    pub(crate) backend: String,
    pub(crate) method: String,
    /// Path and query.
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// A fixed cluster in which each mock backend is an endpoint.
pub(crate) struct MockDirectory {
    live: StaticDirectory,
    /// The IDs of the agents of the live endpoints that have others than [`DEFAULT_UPSTREAM`].
    upstreams: BTreeMap<String, Vec<String>>,
    /// Backend names by endpoint. A backend's name need not be valid for an endpoint.
    names: BTreeMap<String, String>,
    defaults: Backends,
    /// The current scenario's mocks, which take precedence.
    overrides: Mutex<Backends>,
    fetches: Mutex<Vec<Fetch>>,
}

impl MockDirectory {
    /// `others` names the backends that only some scenarios mock.
    pub(crate) fn new(live: Vec<String>, defaults: Backends, others: Vec<String>) -> MockDirectory {
        let names: std::collections::BTreeSet<String> = defaults.keys().cloned().chain(others).collect();
        let names = names.into_iter().enumerate().map(|(n, name)| (format!("mock-{n}"), name)).collect();
        let live = StaticDirectory(live);
        let upstreams = BTreeMap::new();
        MockDirectory {
            live,
            upstreams,
            names,
            defaults,
            overrides: Mutex::default(),
            fetches: Mutex::default(),
        }
    }

    /// Gives these endpoints agents with these IDs.
    pub(crate) fn with_upstreams(mut self, upstreams: BTreeMap<String, Vec<String>>) -> MockDirectory {
        self.live.0.retain(|endpoint| !upstreams.contains_key(endpoint));
        for (endpoint, mut ids) in upstreams.into_iter().filter(|(_, ids)| !ids.is_empty()) {
            ids.sort();
            self.live.0.push(endpoint.clone());
            self.upstreams.insert(endpoint, ids);
        }
        self
    }

    /// The plugin's `backends` entries for the mocks.
    pub(crate) fn backends(&self) -> BTreeMap<String, BackendConfig> {
        let config = |endpoint: &str| BackendConfig { endpoint: endpoint.into(), ..BackendConfig::default() };
        self.names.iter().map(|(endpoint, name)| (name.clone(), config(endpoint))).collect()
    }

    pub(crate) fn set_overrides(&self, overrides: Backends) {
        *self.overrides.lock() = overrides;
    }

    pub(crate) fn take_fetches(&self) -> Vec<Fetch> {
        std::mem::take(&mut *self.fetches.lock())
    }

    pub(crate) fn fetch_count(&self) -> usize {
        self.fetches.lock().len()
    }

    pub(crate) fn respond(
        &self,
        backend: String,
        request: Request<Bytes>,
        max_body: usize,
    ) -> Result<Response<Bytes>, SendError> {
        let (parts, body) = request.into_parts();
        let fetch = Fetch {
            backend,
            method: parts.method.to_string(),
            path: parts.uri.path_and_query().map_or("/", |path| path.as_str()).to_owned(),
            headers: parts.headers,
            body,
        };
        let find = |backends: &Backends| {
            let mocks = backends.get(&fetch.backend)?;
            mocks.0.iter().find(|mock| mock.matches(&fetch)).map(|mock| mock.result.clone())
        };
        let overridden = find(&self.overrides.lock());
        let result = overridden.or_else(|| find(&self.defaults)).unwrap_or_else(|| {
            Err(SendError::Unreachable(format!("no mock matches this {} request", fetch.method)))
        });
        self.fetches.lock().push(fetch);
        let (status, headers, body) = result?;
        if body.len() > max_body {
            return Err(SendError::TooLarge);
        }
        let mut response = Response::new(body);
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        Ok(response)
    }
}

impl Directory for MockDirectory {
    fn endpoints(&self, prefix: &str, limit: usize) -> Vec<String> {
        self.live.endpoints(prefix, limit)
    }

    fn upstreams(&self, endpoint: &str) -> u32 {
        self.upstreams.get(endpoint).map_or_else(|| self.live.upstreams(endpoint), |ids| ids.len() as u32)
    }

    fn upstream_ids(&self, endpoint: &str) -> UpstreamIds {
        UpstreamIds::Known(match self.upstreams.get(endpoint) {
            Some(ids) => ids.clone(),
            None if self.live.upstreams(endpoint) > 0 => vec![DEFAULT_UPSTREAM.to_owned()],
            None => Vec::new(),
        })
    }

    fn endpoint(&self, tenant: Option<&str>, name: &str) -> Option<String> {
        self.live.endpoint(None, &input::qualify(tenant, name))
    }

    fn send<'a>(
        &'a self,
        endpoint: &'a str,
        request: Request<Bytes>,
        max_body: usize,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Bytes>, SendError>> + Send + 'a>> {
        let backend = self.names.get(endpoint).cloned().unwrap_or_default();
        Box::pin(std::future::ready(self.respond(backend, request, max_body)))
    }
}
