//! The standard `OTEL_*` variables, which fill in what the configuration leaves unset.
//!
//! The exporter itself reads `OTEL_EXPORTER_OTLP_COMPRESSION`.

use anyhow::bail;
use http::{HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;
use piko_telemetry::traces::{TracesConfig, TracesProtocol};

/// Looks up an environment variable.
pub(super) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The process environment. An empty variable counts as unset, as the specification requires.
pub(super) fn process(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// The effective exporter settings.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) config: TracesConfig,
    /// The endpoint is a complete URL, not a base for `/v1/traces`.
    pub(super) exact_endpoint: bool,
}

/// Returns `None` if tracing is off.
pub(super) fn settings(config: &TracesConfig, var: Lookup<'_>) -> anyhow::Result<Option<Settings>> {
    let is = |name, value| var(name).is_some_and(|set| set.eq_ignore_ascii_case(value));
    let otlp = |name| {
        var(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
            .or_else(|| var(&format!("OTEL_EXPORTER_OTLP_{name}")))
    };
    let mut config = config.clone();
    let mut exact_endpoint = false;
    if is("OTEL_SDK_DISABLED", "true") {
        return Ok(None);
    }
    if config.endpoint.is_empty() {
        let Some(endpoint) = otlp("ENDPOINT") else { return Ok(None) };
        if is("OTEL_TRACES_EXPORTER", "none") {
            return Ok(None);
        }
        exact_endpoint = var("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").is_some();
        config.protocol = match otlp("PROTOCOL").as_deref() {
            Some("grpc") => TracesProtocol::Grpc,
            Some("http/protobuf") => TracesProtocol::Http,
            Some(other) => {
                bail!("OTEL_EXPORTER_OTLP_PROTOCOL: {other:?} is not supported; use grpc or http/protobuf")
            }
            None if endpoint.trim_end_matches('/').ends_with(":4317") => config.protocol,
            None => TracesProtocol::Http,
        };
        config.endpoint = endpoint;
    }
    let tls = &mut config.tls;
    if tls.root_cas.is_none() && !tls.insecure_skip_verify {
        tls.root_cas = otlp("CERTIFICATE").map(Into::into);
    }
    if tls.cert.is_none() {
        tls.cert = otlp("CLIENT_CERTIFICATE").map(Into::into);
        tls.key = otlp("CLIENT_KEY").map(Into::into);
    }
    config.sample_ratio = sample_ratio(&config, var);
    if let Err(e) = config.validate() {
        bail!("invalid OTEL_EXPORTER_OTLP_* variables: {}", e.message);
    }
    // The exporter reads these too, but drops values that are not ASCII. Like it, skip invalid headers, and let the
    // others override the file's.
    for (name, value) in pairs(&otlp("HEADERS").unwrap_or_default()) {
        let Ok(name) = name.parse::<HeaderName>() else { continue };
        if !value.is_empty() && HeaderValue::from_bytes(value.as_bytes()).is_ok() {
            config.headers.retain(|configured, _| name != configured.as_str());
            config.headers.insert(name.to_string(), value.into());
        }
    }
    Ok(Some(Settings { config, exact_endpoint }))
}

/// `OTEL_TRACES_SAMPLER` applies while `traces.sample_ratio` has its default. Sampling is always parent-based.
pub(super) fn sample_ratio(config: &TracesConfig, var: Lookup<'_>) -> f64 {
    if config.sample_ratio != TracesConfig::default().sample_ratio {
        return config.sample_ratio;
    }
    let sampler = var("OTEL_TRACES_SAMPLER");
    match sampler.as_deref().map(|sampler| sampler.trim_start_matches("parentbased_")) {
        Some("always_on") => 1.0,
        Some("always_off") => 0.0,
        Some("traceidratio") => {
            let ratio = var("OTEL_TRACES_SAMPLER_ARG").and_then(|ratio| ratio.parse().ok());
            ratio.filter(|ratio| (0.0..=1.0).contains(ratio)).unwrap_or(1.0)
        }
        _ => config.sample_ratio,
    }
}

/// Resource attributes from the variables and the configuration. Later entries override earlier ones.
pub(super) fn resource(config: &TracesConfig, var: Lookup<'_>) -> Vec<(String, String)> {
    let list = var("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default();
    let name = Some(config.service_name.clone())
        .filter(|name| !name.is_empty())
        .or_else(|| var("OTEL_SERVICE_NAME"));
    let name = name.map(|name| ("service.name".to_owned(), name));
    pairs(&list).chain(name).collect()
}

/// The entries of a comma-separated list of percent-encoded `key=value` pairs.
fn pairs(list: &str) -> impl Iterator<Item = (String, String)> {
    let decode = |text: &str| percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
    list.split(',')
        .filter_map(|pair| pair.split_once('='))
        .map(move |(key, value)| (decode(key), decode(value)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn vars<'a>(set: &'a [(&str, &str)]) -> impl Fn(&str) -> Option<String> + 'a {
        move |name| {
            set.iter().find(|(key, _)| name == format!("OTEL_{key}")).map(|(_, value)| (*value).to_owned())
        }
    }

    #[test]
    fn variables_fill_in_what_the_configuration_leaves_unset() {
        let resolve = |endpoint: &str, set: &[(&str, &str)]| {
            let config = TracesConfig { endpoint: endpoint.into(), ..TracesConfig::default() };
            let Settings { config, exact_endpoint } = settings(&config, &vars(set)).unwrap()?;
            Some((config.endpoint, config.protocol, exact_endpoint))
        };
        let grpc = TracesProtocol::Grpc;
        let http = TracesProtocol::Http;
        let base = ("EXPORTER_OTLP_ENDPOINT", "http://a:4317");
        let exact = ("EXPORTER_OTLP_TRACES_ENDPOINT", "http://b/spans");
        assert_eq!(resolve("", &[]), None);
        assert_eq!(resolve("", &[base]), Some((base.1.into(), grpc, false)));
        assert_eq!(
            resolve("", &[base, ("EXPORTER_OTLP_PROTOCOL", "http/protobuf")]),
            Some((base.1.into(), http, false))
        );
        assert_eq!(resolve("", &[base, exact]), Some((exact.1.into(), http, true)));
        assert_eq!(resolve("http://c", &[base, exact]), Some(("http://c".into(), grpc, false)));
        assert_eq!(resolve("", &[base, ("TRACES_EXPORTER", "none")]), None);
        assert_eq!(resolve("http://c", &[("SDK_DISABLED", "TRUE")]), None);
        let json =
            settings(&TracesConfig::default(), &vars(&[base, ("EXPORTER_OTLP_PROTOCOL", "http/json")]));
        assert!(json.unwrap_err().to_string().contains("use grpc or http/protobuf"));
    }

    #[test]
    fn sampler_and_resource_follow_the_specification() {
        let set = [
            ("TRACES_SAMPLER", "parentbased_traceidratio"),
            ("TRACES_SAMPLER_ARG", "0.25"),
            ("RESOURCE_ATTRIBUTES", "team=a%2Cb, service.name=low"),
            ("SERVICE_NAME", "high"),
        ];
        let config = TracesConfig::default();
        assert_eq!(sample_ratio(&config, &vars(&set)), 0.25);
        assert_eq!(sample_ratio(&TracesConfig { sample_ratio: 0.5, ..config.clone() }, &vars(&set)), 0.5);
        let expected = [("team", "a,b"), ("service.name", "low"), ("service.name", "high")];
        assert_eq!(
            resource(&config, &vars(&set)),
            expected.map(|(key, value)| (key.to_owned(), value.to_owned()))
        );
    }
}
