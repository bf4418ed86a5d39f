//! Ingresses. Each adds its paths, served or closed, to the sites that it names.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend, IngressSpec};
use kube::ResourceExt as _;
use piko_agent::config::AgentConfig;
use piko_agent::discovery::{Discovered, Labels, Syntax};

use super::annotations::{self, CLASS};
use super::paths::{self, Rule};
use super::site::{self, MAX_PATHS, Part, Site};
use super::types::{Cluster, Object, ObjectKind, Plan};
use super::{backend, service};

/// Annotations for what an Ingress says in its rules, or cannot do.
const SERVICE_KEYS: [&str; 5] = ["hosts", "port", "protocol", "proxy_protocol", "remote_port"];

/// By namespace and name.
type Services<'a> = HashMap<(String, String), &'a Service>;
/// Each with its backend, or else the pattern that it stands for.
type Paths<'a> = Vec<(Rule, Result<&'a IngressBackend, &'a str>)>;

pub(super) fn add_all(plan: &mut Plan, cluster: &Cluster) {
    let services: Services<'_> = cluster
        .services
        .iter()
        .map(|service| ((service.namespace().unwrap_or_default(), service.name_any()), &**service))
        .collect();
    let mut sites: BTreeMap<(String, Site), Vec<Part>> = BTreeMap::new();
    for ingress in &cluster.ingresses {
        let Some(spec) = &ingress.spec else { continue };
        if spec.ingress_class_name.as_ref().or(ingress.annotations().get(CLASS)) != Some(&cluster.class) {
            continue;
        }
        let index = plan.add(ObjectKind::Ingress, &ingress.metadata, cluster);
        let object = &mut plan.objects[index];
        let paths = paths_by_site(ingress, spec, object);
        let labels = labels(ingress, paths.len(), object).map_err(|reason| object.close(reason)).ok();
        let may_guard = labels.as_ref().is_none_or(Labels::has_guard);
        let labels = if object.is_closed { None } else { labels };
        let endpoint =
            (paths.len() == 1).then(|| Syntax::KUBERNETES.names(ingress.annotations()).endpoint_id);
        for (site, paths) in paths {
            let mut resolve = |mut rule: Rule, backend: Result<&IngressBackend, &str>| {
                if let (Err(pattern), true) = (backend, may_guard) {
                    paths::outrank_shorter_paths(&mut rule, pattern);
                }
                if let (Ok(backend), Some(labels)) = (backend, &labels) {
                    let found = resolve_backend(cluster, &services, object, backend, labels);
                    rule.backend = found.map(Arc::new).map_err(|reason| object.problems.push(reason)).ok();
                }
                rule
            };
            let (patterns, paths): (Paths<'_>, Paths<'_>) =
                paths.into_iter().partition(|(_, backend)| backend.is_err());
            let part = Part {
                object: index,
                labels: labels.clone(),
                endpoint: endpoint.clone(),
                may_guard,
                is_canary: ingress
                    .annotations()
                    .iter()
                    .any(|(name, value)| name.ends_with("/canary") && value != "false"),
                patterns: patterns.into_iter().map(|(rule, pattern)| resolve(rule, pattern)).collect(),
                paths: paths.into_iter().map(|(rule, backend)| resolve(rule, backend)).collect(),
                default_backend: spec
                    .default_backend
                    .as_ref()
                    .map(|backend| resolve(paths::root(), Ok(backend))),
            };
            sites.entry((object.namespace.clone(), site)).or_default().push(part);
        }
    }
    for ((_, site), parts) in sites {
        site::add(plan, cluster, &site, parts);
    }
}

fn labels(ingress: &Ingress, sites: usize, object: &mut Object) -> Result<Labels, String> {
    let labels = annotations::parse(object.kind, ingress.annotations(), &mut object.notes)?;
    if let Some(key) = SERVICE_KEYS.iter().find(|key| labels.get(key).is_some()) {
        return Err(format!("piko/{key}: applies only to a Service"));
    }
    if sites > 1 && labels.get("endpoint").is_some() {
        return Err("piko/endpoint: applies only to an Ingress with one host".into());
    }
    // Validated here, with any address, so that an invalid value affects no other Ingress of the host.
    let config = labels.listener(&object.endpoint(&labels, "any")?, "localhost:80")?;
    Discovered::new(String::new(), config).resolve(&AgentConfig::default())?;
    Ok(labels)
}

fn paths_by_site<'a>(
    ingress: &Ingress,
    spec: &'a IngressSpec,
    object: &mut Object,
) -> BTreeMap<Site, Paths<'a>> {
    let uses_regex = ingress.annotations().iter().any(|(name, value)| {
        name.ends_with("/rewrite-target") || (name.ends_with("-regex") && value != "false")
    });
    let mut sites: BTreeMap<_, Paths<'a>> = BTreeMap::new();
    for rule in spec.rules.iter().flatten() {
        let host = rule.host.clone().filter(|host| !host.is_empty());
        let paths =
            sites.entry(host.map_or_else(|| Site::Endpoint(object.name.clone()), Site::Host)).or_default();
        if rule.http.is_none() && spec.default_backend.is_none() {
            object.close("a rule has no paths, and there is no defaultBackend".into());
        }
        for path in rule.http.iter().flat_map(|http| &http.paths) {
            match paths::parse(path, uses_regex) {
                Ok(rule) => paths.push((rule, Ok(&path.backend))),
                Err(prefix) => {
                    let text = path.path.as_deref().unwrap_or_default();
                    object.close(format!("{text:?} is not a plain path; use a form like /api, without patterns, dot segments or a query"));
                    paths.push((prefix, Err(text)));
                }
            }
        }
        if paths.len() > MAX_PATHS {
            object.close(site::too_many_paths());
        }
    }
    if sites.is_empty() {
        sites.insert(Site::Endpoint(object.name.clone()), Vec::new());
    }
    sites
}

fn resolve_backend(
    cluster: &Cluster,
    services: &Services<'_>,
    object: &mut Object,
    backend: &IngressBackend,
    labels: &Labels,
) -> Result<Discovered, String> {
    let backend = backend.service.as_ref().ok_or("a backend is not a Service")?;
    let about = |reason: String| format!("Service {}: {reason}", backend.name);
    let service = services.get(&(object.namespace.clone(), backend.name.clone()));
    let service = *service.ok_or_else(|| about("does not exist".into()))?;
    annotations::check_backend(service.annotations(), service::is_published(service, cluster), labels)
        .map_err(about)?;
    let wanted = backend.port.clone().unwrap_or_default();
    let port = service::ports(service).find(|port| {
        let is_named =
            wanted.number == Some(port.port) || (wanted.name.is_some() && wanted.name == port.name);
        is_named && port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
    });
    let name = wanted.name.unwrap_or(wanted.number.unwrap_or(0).to_string());
    let port = port.ok_or_else(|| about(format!("has no TCP port {name}")))?;
    let found = backend::listener(cluster, object, (service, port), ("any", labels)).map_err(about)?;
    found.resolve(&AgentConfig::default()).map_err(about)?;
    Ok(found)
}
