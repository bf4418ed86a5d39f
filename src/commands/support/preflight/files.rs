//! Checks of the files and certificates that a configuration refers to.

use std::path::Path;

use piko_net::tls::{ClientTls, ClientTlsConfig, ServerTls, ServerTlsConfig};
use piko_units::file;
use x509_parser::pem::Pem;
use x509_parser::time::ASN1Time;

use super::finding::Finding;

/// Certificates with fewer days left get a warning, since they should have been renewed by then.
const EXPIRY_WARNING_DAYS: i64 = 14;

/// Checks that the current user can read `path`.
pub(super) fn readable(key: &str, path: &Path) -> Option<Finding> {
    let path = &*file::expand_home(path);
    let opened = match std::fs::metadata(path) {
        // Opening a pipe would block, or take its content from the reader that needs it.
        _ if file::is_stream(path) => Ok(()),
        Ok(meta) if meta.is_dir() => std::fs::read_dir(path).map(drop),
        _ => std::fs::File::open(path).map(drop),
    };
    opened.err().map(|e| Finding::new(key, format!("cannot read {}: {e}", path.display())))
}

/// Like [`readable`], for a key that cannot name a directory.
pub(super) fn regular(key: &str, path: &Path) -> Option<Finding> {
    if path.is_dir() {
        return Some(Finding::new(key, format!("cannot read {}: it is a directory", path.display())));
    }
    readable(key, path)
}

/// Checks a port's TLS files.
pub(super) fn server(key: &str, tls: &ServerTlsConfig) -> Vec<Finding> {
    let files = [("cert", &tls.cert), ("key", &tls.key), ("client_cas", &tls.client_cas)];
    let mut all: Vec<_> = missing(key, &files);
    if all.is_empty()
        && let Err(e) = ServerTls::load(tls)
    {
        all.push(Finding::new(key, e.to_string()));
    }
    all.extend(tls.cert.iter().flat_map(|path| dates(&format!("{key}.cert"), path)));
    all.extend(tls.client_cas.iter().flat_map(|path| dates(&format!("{key}.client_cas"), path)));
    all
}

/// Checks a client's TLS files.
pub(super) fn client(key: &str, tls: &ClientTlsConfig) -> Vec<Finding> {
    let files = [("root_cas", &tls.root_cas), ("cert", &tls.cert), ("key", &tls.key)];
    let mut all: Vec<_> = missing(key, &files);
    if all.is_empty()
        && files.iter().any(|(_, path)| path.is_some())
        && let Err(e) = ClientTls::load(tls)
    {
        all.push(Finding::new(key, e.to_string()));
    }
    all.extend(tls.cert.iter().flat_map(|path| dates(&format!("{key}.cert"), path)));
    all.extend(tls.root_cas.iter().flat_map(|path| dates(&format!("{key}.root_cas"), path)));
    all
}

fn missing(key: &str, files: &[(&str, &Option<std::path::PathBuf>)]) -> Vec<Finding> {
    let each = |(name, path): &(&str, &Option<std::path::PathBuf>)| {
        readable(&format!("{key}.{name}"), path.as_deref()?)
    };
    files.iter().filter_map(each).collect()
}

/// Checks the validity period of each certificate in a file. Invalid PEM is reported by the caller.
fn dates(key: &str, path: &Path) -> Vec<Finding> {
    let Ok(text) = file::read_pem(path) else { return Vec::new() };
    let now = ASN1Time::now();
    let certificates = Pem::iter_from_buffer(text.as_bytes())
        .filter_map(Result::ok)
        .filter(|pem| pem.label == "CERTIFICATE");
    let findings = certificates.filter_map(|pem| {
        let certificate = pem.parse_x509().ok()?;
        let validity = certificate.validity();
        let from = validity.not_before;
        let until = validity.not_after;
        let name = format!("the certificate of {} in {}", certificate.subject(), path.display());
        let days = (until.timestamp() - now.timestamp()) / (24 * 3600);
        if now > until {
            Some(Finding::new(key, format!("{name} has expired ({until}): renew it")))
        } else if now < from {
            Some(Finding::new(key, format!("{name} is not valid until {from}: check this machine's clock")))
        } else if days < EXPIRY_WARNING_DAYS {
            Some(Finding::new(key, format!("{name} expires on {until}, in {days} days: renew it")).harmless())
        } else {
            None
        }
    });
    findings.collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::time::{Duration, SystemTime};

    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    fn pair(dir: &Path, name: &str, days: (i64, i64)) -> ServerTlsConfig {
        let at = |days: i64| {
            let far = Duration::from_secs(days.unsigned_abs() * 24 * 3600);
            let now = SystemTime::now();
            (if days < 0 { now - far } else { now + far }).into()
        };
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_before = at(days.0);
        params.not_after = at(days.1);
        let key = KeyPair::generate().unwrap();
        let cert = dir.join(format!("{name}.pem"));
        let key_file = dir.join(format!("{name}.key"));
        std::fs::write(&cert, params.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(&key_file, key.serialize_pem()).unwrap();
        ServerTlsConfig { cert: Some(cert), key: Some(key_file), client_cas: None }
    }

    #[test]
    fn checks_certificate_presence_key_and_validity() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let good = pair(dir, "good", (-1, 90));
        assert_eq!(server("proxy.tls", &good), []);
        let findings = |tls: &ServerTlsConfig| {
            let all = server("proxy.tls", tls);
            assert_eq!(all.len(), 1, "{all:?}");
            (all[0].key.clone(), all[0].message.clone(), all[0].harmless)
        };
        let (key, message, harmless) = findings(&pair(dir, "old", (-90, -1)));
        assert!(key == "proxy.tls.cert" && message.contains("has expired") && !harmless, "{message}");
        let (_, message, harmless) = findings(&pair(dir, "soon", (-90, 7)));
        assert!(
            message.contains("expires on") && message.contains(" days: renew it") && harmless,
            "{message}"
        );
        let (_, message, _) = findings(&pair(dir, "early", (2, 90)));
        assert!(message.contains("clock"), "{message}");
        let other = ServerTlsConfig { key: pair(dir, "other", (-1, 90)).key, ..good.clone() };
        let (key, message, _) = findings(&other);
        assert!(key == "proxy.tls" && message.contains("certificate and key"), "{message}");
        let gone = ServerTlsConfig { key: Some(dir.join("gone")), ..good };
        let (key, message, _) = findings(&gone);
        assert!(key == "proxy.tls.key" && message.contains("No such file"), "{message}");
    }
}
