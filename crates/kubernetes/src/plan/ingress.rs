//! Ingresses. The rules of one namespace for one host make one listener.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend, IngressSpec};
use kube::ResourceExt as _;
use piko_agent::config::AgentConfig;
use piko_agent::discovery::{Discovered, Labels, PathRule, Syntax};

use super::service;
use super::types::{ObjectKind, Plan, Planned};

/// The predecessor of `spec.ingressClassName`.
pub(super) const CLASS: &str = "kubernetes.io/ingress.class";
/// Annotations for what an Ingress says in its rules, or cannot do.
const SERVICE_KEYS: [&str; 5] = ["hosts", "port", "protocol", "proxy_protocol", "remote_port"];
/// Maximum paths of one host. A request is compared with each.
const MAX_PATHS: usize = 1_000;

/// By namespace and name.
type Services<'a> = HashMap<(&'a str, &'a str), &'a ServiceSpec>;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Site {
    Host(String),
    /// The rules without a host, of the Ingress of this name. Only its endpoint leads to them.
    Endpoint(String),
}

/// What the Ingresses of a namespace say about a site.
#[derive(Default)]
struct Rules {
    /// The annotations of the oldest valid Ingress. A listener has one policy, so the others must have the same.
    labels: Option<Labels>,
    /// The Ingresses that have these annotations.
    objects: Vec<usize>,
    paths: Vec<PathRule>,
    default_backend: Option<PathRule>,
}

pub(super) fn add_all(plan: &mut Plan, class: &str, ingresses: &[Arc<Ingress>], services: &[Arc<Service>]) {
    let services: Services<'_> = services
        .iter()
        .filter_map(|service| {
            let Service { metadata, spec, .. } = &**service;
            Some(((metadata.namespace.as_deref()?, metadata.name.as_deref()?), spec.as_ref()?))
        })
        .collect();
    let mut sites: BTreeMap<(String, Site), Rules> = BTreeMap::new();
    for ingress in ingresses {
        let Some(spec) = &ingress.spec else { continue };
        if spec
            .ingress_class_name
            .as_ref()
            .or(ingress.annotations().get(CLASS))
            .is_none_or(|own| own != class)
        {
            continue;
        }
        let index = plan.add(ObjectKind::Ingress, &ingress.metadata);
        let object = &mut plan.objects[index];
        let paths = paths_by_site(&object.name, spec, &mut object.problems);
        let labels = labels(ingress, paths.len()).map_err(|reason| object.problems.push(reason));
        let labels = labels.ok().filter(|_| object.problems.is_empty());
        for (site, paths) in paths {
            let rules = sites.entry((object.namespace.clone(), site)).or_default();
            let accepted =
                labels.as_ref().filter(|own| *own == rules.labels.get_or_insert_with(|| (*own).clone()));
            match (accepted, &labels) {
                (Some(_), _) => rules.objects.push(index),
                (None, Some(_)) => {
                    object.problems.push("an older Ingress has the host, with other piko annotations".into())
                }
                (None, None) => {}
            }
            // The paths of a refused Ingress stay without a backend. Else a shorter path would serve them unguarded.
            let mut resolve = |mut rule: PathRule, backend| {
                let addr = accepted.map(|labels| addr(backend, &object.namespace, &services, labels));
                rule.addr = addr.and_then(|addr| addr.map_err(|reason| object.problems.push(reason)).ok());
                rule
            };
            let paths: Vec<_> = paths.into_iter().map(|(rule, backend)| resolve(rule, backend)).collect();
            if let (Some(backend), None) = (&spec.default_backend, &rules.default_backend) {
                rules.default_backend = PathRule::new("/", false).ok().map(|rule| resolve(rule, backend));
            }
            rules.add(paths, &mut object.problems);
        }
        object.problems.sort_unstable();
        object.problems.dedup();
    }
    for ((_, site), rules) in sites {
        let Some(&oldest) = rules.objects.first() else { continue };
        match rules.listener(plan, site) {
            Ok(listener) => plan.listeners.extend(listener),
            Err(reason) => plan.objects[oldest].problems.push(reason),
        }
    }
}

fn labels(ingress: &Ingress, sites: usize) -> Result<Labels, String> {
    let labels = Syntax::KUBERNETES.parse(ingress.annotations())?;
    if let Some(key) = SERVICE_KEYS.iter().find(|key| labels.get(key).is_some()) {
        return Err(format!("piko/{key}: applies only to a Service"));
    }
    if sites > 1 && labels.get("endpoint").is_some() {
        return Err("piko/endpoint: applies only to an Ingress with one host".into());
    }
    // Validated here, with any address, so that an invalid value affects no other Ingress of the host.
    let config = labels.listener(labels.get("endpoint").unwrap_or("any"), "80")?;
    Discovered::new(String::new(), config).resolve(&AgentConfig::default())?;
    Ok(labels)
}

fn paths_by_site<'a>(
    name: &str,
    spec: &'a IngressSpec,
    problems: &mut Vec<String>,
) -> BTreeMap<Site, Vec<(PathRule, &'a IngressBackend)>> {
    let mut sites: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for rule in spec.rules.iter().flatten() {
        let host = rule.host.clone().filter(|host| !host.is_empty());
        let paths =
            sites.entry(host.map_or_else(|| Site::Endpoint(name.to_owned()), Site::Host)).or_default();
        if rule.http.is_none() && spec.default_backend.is_none() {
            problems.push("a rule has no paths, and there is no defaultBackend".into());
        }
        for path in rule.http.iter().flat_map(|http| &http.paths) {
            let text = path.path.as_deref().filter(|text| !text.is_empty()).unwrap_or("/");
            match PathRule::new(text, path.path_type == "Exact") {
                Ok(rule) => paths.push((rule, &path.backend)),
                Err(reason) => problems.push(reason),
            }
        }
    }
    if sites.is_empty() {
        sites.insert(Site::Endpoint(name.to_owned()), Vec::new());
    }
    sites
}

fn addr(
    backend: &IngressBackend,
    namespace: &str,
    services: &Services<'_>,
    labels: &Labels,
) -> Result<String, String> {
    let backend = backend.service.as_ref().ok_or("a backend is not a Service")?;
    let about = |reason: &str| format!("Service {}: {reason}", backend.name);
    let spec = services.get(&(namespace, &backend.name)).ok_or_else(|| about("does not exist"))?;
    let wanted = backend.port.clone().unwrap_or_default();
    let port = spec.ports.iter().flatten().find(|port| {
        let is_named =
            wanted.number == Some(port.port) || (wanted.name.is_some() && wanted.name == port.name);
        is_named && port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
    });
    let port = port.ok_or_else(|| {
        about(&format!(
            "has no TCP port {}",
            wanted.name.clone().unwrap_or(wanted.number.unwrap_or(0).to_string())
        ))
    })?;
    service::addr(spec, port, labels).map_err(|reason| about(&reason))
}

impl Rules {
    fn add(&mut self, paths: Vec<PathRule>, problems: &mut Vec<String>) {
        for rule in paths {
            match self.paths.iter().find(|own| (&own.path, own.is_exact) == (&rule.path, rule.is_exact)) {
                Some(own) if rule.addr.is_some() && own.addr != rule.addr => {
                    problems
                        .push(format!("an earlier rule has the path /{}", rule.path.trim_start_matches('/')));
                }
                Some(_) => {}
                None if self.paths.len() > MAX_PATHS => return,
                None => self.paths.push(rule),
            }
        }
    }

    /// `None` if no path has a backend, which is a problem of the Ingresses already.
    fn listener(mut self, plan: &Plan, site: Site) -> Result<Option<Planned>, String> {
        if self.paths.len() > MAX_PATHS {
            return Err(format!("a host exceeds the limit of {MAX_PATHS} paths"));
        }
        self.paths.extend(self.default_backend);
        let addr = self.paths.iter().find_map(|rule| rule.addr.as_ref());
        let (Some(addr), Some(mut labels)) = (addr, self.labels) else { return Ok(None) };
        let name = match site {
            Site::Host(host) => {
                labels.set_default("hosts", &host);
                host.replace('*', "_")
            }
            Site::Endpoint(name) => name,
        };
        let object = &plan.objects[self.objects[0]];
        let mut found =
            Discovered::new(object.to_string(), labels.listener(&object.endpoint(&labels, &name)?, addr)?);
        found.paths = self.paths;
        Ok(Some(Planned { found, objects: self.objects }))
    }
}
