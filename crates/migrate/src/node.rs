//! The snippet for the nodes' configuration: whatever a listener cannot do.

use std::collections::HashMap;

use serde_yaml::{Mapping, Value};

use crate::credentials;

/// Takes the place of an issuer for GitHub, which has none.
pub(crate) const GITHUB: &str = "github";

/// Stands in where the provider's application belonged to the old service.
pub(crate) const CLIENT_ID: &str = "YOUR_CLIENT_ID";

#[derive(Clone, Default)]
pub(crate) struct NodeSnippet {
    logins: Mapping,
    /// The name of the login for each issuer and client ID.
    login_names: HashMap<(String, String), String>,
    endpoints: Mapping,
    certificates: Vec<Value>,
}

impl NodeSnippet {
    /// Defines a login, and returns its name. The name derives from the issuer, so that the snippets of several files
    /// do not use one name for different providers.
    pub(crate) fn login(&mut self, issuer: &str, client_id: &str) -> String {
        let key = (issuer.to_owned(), client_id.to_owned());
        if let Some(name) = self.login_names.get(&key) {
            return name.clone();
        }
        let location = issuer.split_once("://").map_or(issuer, |(_, rest)| rest).to_ascii_lowercase();
        let dashed = location.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' });
        let mut name = dashed.take(56).collect::<String>().trim_matches('-').to_owned();
        while self.logins.contains_key(name.as_str()) {
            name = format!("{name}-{}", self.logins.len() + 1);
        }
        let login = Mapping::from_iter([
            (if issuer == GITHUB { "provider" } else { "issuer" }.into(), issuer.into()),
            ("client_id".into(), client_id.into()),
            ("client_secret_file".into(), format!("{name}.secret").into()),
        ]);
        self.logins.insert(name.as_str().into(), login.into());
        self.login_names.insert(key, name.clone());
        name
    }

    pub(crate) fn add_endpoint(&mut self, endpoint: &str, keys: &Mapping) {
        if !keys.is_empty() {
            self.endpoints.insert(endpoint.into(), keys.clone().into());
        }
    }

    pub(crate) fn add_certificate(&mut self, cert: String, key: String) {
        let files = Mapping::from_iter([("cert".into(), cert.into()), ("key".into(), key.into())]).into();
        if !self.certificates.contains(&files) {
            self.certificates.push(files);
        }
    }

    /// The snippet without the header values that look like credentials. `None` if it has none.
    pub(crate) fn without_credentials(&self) -> Option<NodeSnippet> {
        let mut shown = self.clone();
        let found = shown.endpoints.values_mut().map(credentials::withhold).filter(|found| *found).count();
        (found > 0).then_some(shown)
    }

    /// `None` if the nodes need nothing.
    pub(crate) fn into_yaml(self) -> Option<String> {
        let parts = [("logins", self.logins), ("endpoints", self.endpoints)].into_iter();
        let mut proxy: Mapping = parts
            .filter(|(_, part)| !part.is_empty())
            .map(|(key, part)| (Value::from(key), Value::from(part)))
            .collect();
        if !self.certificates.is_empty() {
            proxy.insert("certificates".into(), self.certificates.into());
        }
        if proxy.is_empty() {
            return None;
        }
        serde_yaml::to_string(&Mapping::from_iter([("proxy".into(), proxy.into())])).ok()
    }
}
