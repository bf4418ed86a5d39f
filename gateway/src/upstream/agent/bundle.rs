//! The name of a bundle: a tunnel together with its lanes.

use hex::FromHex;
use http::HeaderValue;

/// The name under which an agent adds lanes. It is a secret: anyone who knows it can receive that agent's requests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BundleName([u8; 16]);

impl BundleName {
    /// The lowest name, at which a range query starts.
    pub(crate) const MIN: BundleName = BundleName([0; 16]);

    pub(crate) fn random() -> BundleName {
        BundleName(rand::random())
    }

    /// Encodes the name as a hexadecimal header value.
    pub(crate) fn to_header(self) -> HeaderValue {
        let mut value = HeaderValue::try_from(hex::encode(self.0)).expect("digits are valid in a header");
        value.set_sensitive(true);
        value
    }

    pub(crate) fn parse(hex: impl AsRef<[u8]>) -> Option<BundleName> {
        FromHex::from_hex(hex).ok().map(BundleName)
    }
}
