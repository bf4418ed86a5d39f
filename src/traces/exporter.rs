//! OTLP exporter construction, for gRPC and HTTP.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use opentelemetry_otlp::{
    Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _, WithTonicConfig as _,
};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use piko_net::http_client::{HttpClient, Limits};
use piko_net::tls::{HttpVersion, LiveClientTls, LiveConnector};
use piko_telemetry::traces::TracesProtocol;
use prost::Message as _;
use tonic::metadata::MetadataMap;
use tonic::transport::Endpoint;

use super::environment::Settings;

/// Timeout of one export request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE: usize = 4 << 20;
const TRACES_PATH: &str = "/v1/traces";

/// An HTTP collector adds the number of spans that it has rejected to `rejected`.
pub(super) fn build(settings: &Settings, rejected: Arc<AtomicU64>) -> anyhow::Result<SpanExporter> {
    let Settings { config, exact_endpoint } = settings;
    let tls = LiveClientTls::load(&config.tls)?;
    let mut headers = HeaderMap::new();
    for (name, value) in &config.headers {
        let mut value = HeaderValue::from_bytes(value.expose().as_bytes())?;
        value.set_sensitive(true);
        headers.insert(name.parse::<HeaderName>()?, value);
    }
    if config.protocol == TracesProtocol::Grpc {
        let endpoint = Endpoint::from_shared(config.endpoint.clone())?;
        let channel = endpoint.connect_with_connector_lazy(LiveConnector::new(tls, HttpVersion::Http2));
        let headers = MetadataMap::from_headers(headers);
        let builder = SpanExporter::builder().with_tonic().with_timeout(TIMEOUT);
        return Ok(builder.with_channel(channel).with_metadata(headers).build()?);
    }
    let url = if *exact_endpoint { config.endpoint.clone() } else { traces_url(&config.endpoint) };
    let configured: Uri = config.endpoint.parse()?;
    let client = Collector {
        client: HttpClient::new(tls, Limits { timeout: TIMEOUT, max_body: MAX_RESPONSE }),
        headers,
        fallback: (url != config.endpoint && configured.path() != "/").then_some(configured),
        use_fallback: AtomicBool::new(false),
        rejected,
    };
    let builder = SpanExporter::builder().with_http().with_protocol(Protocol::HttpBinary);
    Ok(builder
        .with_http_client(client)
        .with_headers(
            config.headers.iter().map(|(name, value)| (name.clone(), value.expose().to_owned())).collect(),
        )
        .with_timeout(TIMEOUT)
        .with_endpoint(url)
        .build()?)
}

/// Appends the signal path to a base URL, unless it is already there.
fn traces_url(endpoint: &str) -> String {
    let (base, query) = endpoint.split_at(endpoint.find('?').unwrap_or(endpoint.len()));
    let base = base.trim_end_matches('/');
    format!("{}{TRACES_PATH}{query}", base.strip_suffix(TRACES_PATH).unwrap_or(base))
}

#[derive(Debug)]
struct Collector {
    client: HttpClient,
    /// The exporter drops those whose values are not ASCII.
    headers: HeaderMap,
    /// The endpoint as configured, for collectors with a non-standard path. Tried if the standard path does not exist.
    fallback: Option<Uri>,
    use_fallback: AtomicBool,
    rejected: Arc<AtomicU64>,
}

#[async_trait::async_trait]
impl opentelemetry_http::HttpClient for Collector {
    async fn send_bytes(
        &self,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, opentelemetry_http::HttpError> {
        let response = self.send(request).await?;
        if response.status().is_success()
            && let Ok(ExportTraceServiceResponse { partial_success: Some(partial) }) =
                ExportTraceServiceResponse::decode(response.body().as_ref())
        {
            self.rejected
                .fetch_add(u32::try_from(partial.rejected_spans).unwrap_or_default().into(), Relaxed);
        }
        Ok(response)
    }
}

impl Collector {
    async fn send(
        &self,
        mut request: Request<Bytes>,
    ) -> Result<Response<Bytes>, opentelemetry_http::HttpError> {
        for (name, value) in &self.headers {
            request.headers_mut().entry(name).or_insert_with(|| value.clone());
        }
        let Some(fallback) = &self.fallback else { return Ok(self.client.send(request).await?) };
        if !self.use_fallback.load(Relaxed) {
            let response = self.client.send(request.clone()).await?;
            if !matches!(response.status(), StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) {
                return Ok(response);
            }
        }
        request.uri_mut().clone_from(fallback);
        let response = self.client.send(request).await?;
        self.use_fallback.store(response.status().is_success(), Relaxed);
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signal_path_is_appended_once() {
        for (endpoint, url) in [
            ("http://localhost:4318", "http://localhost:4318/v1/traces"),
            ("http://localhost:4318/", "http://localhost:4318/v1/traces"),
            ("https://a.example/otlp", "https://a.example/otlp/v1/traces"),
            ("https://a.example/otlp/?key=1", "https://a.example/otlp/v1/traces?key=1"),
            ("https://a.example/otlp/v1/traces", "https://a.example/otlp/v1/traces"),
        ] {
            assert_eq!(traces_url(endpoint), url);
        }
    }
}
