//! `GET /status/explain`: parsing of the request to explain.

use http::StatusCode;

use crate::admin::explainer::Explainer;
use crate::admin::message::query::value;
use crate::admin::message::response::{AdminResponse, error, json};
use piko_policy::SimulatedRequest;

pub(crate) fn explain(query: Option<&str>, explainer: &Explainer) -> AdminResponse {
    let explained = parse(query).and_then(|request| {
        let is_udp = request.tcp && value(query, "udp").as_deref() == Some("true");
        explainer.explain(value(query, "endpoint").as_deref(), &request, is_udp)
    });
    match explained {
        Ok(explanation) => json(&explanation),
        Err(message) => error(StatusCode::BAD_REQUEST, "bad_query", &message),
    }
}

fn parse(query: Option<&str>) -> Result<SimulatedRequest, String> {
    let value = |key| value(query, key);
    if value("endpoint").is_none() && value("host").is_none() {
        return Err("specify ?endpoint=NAME, ?host=HOST, or both".into());
    }
    let tcp = match value("protocol").as_deref() {
        None | Some("http") => false,
        Some("tcp") => true,
        Some(_) => return Err("protocol must be http or tcp; for UDP, add udp=true to the latter".into()),
    };
    let client_ip =
        value("client_ip").map(|ip| ip.parse()).transpose().map_err(|_| "client_ip must be an IP address")?;
    let claims =
        value("claims").map(|claims| serde_json::from_str::<serde_json::Map<_, _>>(&claims)).transpose();
    let mut claims = claims.map_err(|_| "claims must be a JSON object")?.unwrap_or_default();
    claims.extend(value("user").map(|user| ("sub".to_owned(), user.into())));
    let pairs = url::form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    let headers = pairs.filter(|(key, _)| key == "header").map(|(_, header)| {
        let (name, value) = header.split_once(':').ok_or("header must be NAME: VALUE")?;
        Ok((name.trim().to_owned(), value.trim().to_owned()))
    });
    let headers = headers.collect::<Result<_, &str>>()?;
    let mut request = SimulatedRequest::default();
    request.host = value("host");
    request.method = value("method");
    request.path = value("path");
    request.via = value("via");
    request.tcp = tcp;
    request.client_ip = client_ip;
    request.headers = headers;
    request.claims = claims;
    request.destination = value("destination");
    Ok(request)
}
