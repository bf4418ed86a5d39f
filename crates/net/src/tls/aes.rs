//! The choice between the AES-GCM of AWS-LC and that of ring.

#![allow(deprecated, reason = "rustls deprecates ring only for its lack of post-quantum key exchange")]

use rustls::CipherSuite::{TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384};
use rustls::crypto::{CryptoProvider, ring};

/// The bit of AVX512F in the second word of `OPENSSL_ia32cap`.
const AVX512F: u64 = 1 << 16;

/// Makes ring encrypt the records of TLS 1.3. The suites of TLS 1.2 stay, because they also limit the types of certificates.
pub(super) fn use_ring(provider: &mut CryptoProvider) {
    for suite in &mut provider.cipher_suites {
        match suite.suite() {
            TLS13_AES_128_GCM_SHA256 => *suite = ring::cipher_suite::TLS13_AES_128_GCM_SHA256,
            TLS13_AES_256_GCM_SHA384 => *suite = ring::cipher_suite::TLS13_AES_256_GCM_SHA384,
            _ => {}
        }
    }
}

/// Whether ring's AES-GCM is the faster one on this processor. ring uses VAES with AVX2, and AWS-LC only with AVX-512.
/// On a processor that has VAES without AVX-512, such as AMD Zen 3, ring is almost twice as fast.
pub(super) fn is_ring_faster() -> bool {
    let has_vaes = is_x86_feature_detected!("vaes")
        && is_x86_feature_detected!("vpclmulqdq")
        && is_x86_feature_detected!("avx2");
    let is_hidden = std::env::var("OPENSSL_ia32cap").is_ok_and(|setting| hides_avx512(&setting));
    let has_avx512 = is_x86_feature_detected!("avx512f") && !is_hidden;
    has_vaes && !has_avx512
}

/// Whether a value of `OPENSSL_ia32cap` hides AVX-512 from AWS-LC. Its second word replaces the extended features, or
/// after `~` masks them, or after `|` adds to them.
fn hides_avx512(setting: &str) -> bool {
    let Some((_, word)) = setting.split_once(':') else { return false };
    let number = word.trim_start_matches(['~', '|']);
    let bits = match number.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16),
        None => number.parse(),
    };
    let Ok(bits) = bits else { return false };
    match word.chars().next() {
        Some('~') => bits & AVX512F != 0,
        Some('|') => false,
        _ => bits & AVX512F == 0,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::Arc;

    use rustls::crypto::aws_lc_rs;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use rustls::{ClientConfig, NamedGroup, RootCertStore, ServerConfig};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    #[test]
    fn only_a_setting_that_removes_avx512_hides_it() {
        for setting in [":~0x10000", "~0x0:~0xc0030000", ":~65536", ":0x20", ":0"] {
            assert!(hides_avx512(setting), "{setting}");
        }
        for setting in ["", "~0x10000", ":~0x20", ":|0x20", ":0x10020", ":", ":~text"] {
            assert!(!hides_avx512(setting), "{setting}");
        }
    }

    #[tokio::test]
    async fn ring_and_aws_lc_exchange_records_after_a_post_quantum_handshake() {
        let issued = rcgen::generate_simple_self_signed(["node.test".to_owned()]).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(issued.cert.der().clone()).unwrap();
        for name in [TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384] {
            let mut plain = aws_lc_rs::default_provider();
            plain.cipher_suites.retain(|suite| suite.suite() == name);
            let mut mixed = plain.clone();
            use_ring(&mut mixed);
            let implementation =
                |provider: &CryptoProvider| std::ptr::from_ref(provider.cipher_suites[0].tls13().unwrap());
            assert_ne!(implementation(&mixed), implementation(&plain));

            let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
            let server = ServerConfig::builder_with_provider(mixed.into())
                .with_safe_default_protocol_versions()
                .unwrap();
            let server =
                server.with_no_client_auth().with_single_cert(vec![issued.cert.der().clone()], key.into());
            let client = ClientConfig::builder_with_provider(plain.into())
                .with_safe_default_protocol_versions()
                .unwrap();
            let client = client.with_root_certificates(roots.clone()).with_no_client_auth();
            let (near, far) = duplex(1 << 20);
            let (mut server, mut client) = tokio::try_join!(
                TlsAcceptor::from(Arc::new(server.unwrap())).accept(near),
                TlsConnector::from(Arc::new(client)).connect("node.test".try_into().unwrap(), far),
            )
            .unwrap();
            assert_eq!(
                client.get_ref().1.negotiated_key_exchange_group().unwrap().name(),
                NamedGroup::X25519MLKEM768
            );

            let sent: Vec<u8> = (0..40_000_u32).map(|n| (n % 251) as u8).collect();
            let mut received = vec![0; sent.len()];
            client.write_all(&sent).await.unwrap();
            server.read_exact(&mut received).await.unwrap();
            server.write_all(&received).await.unwrap();
            received.fill(0);
            client.read_exact(&mut received).await.unwrap();
            assert!(received == sent);
        }
    }
}
