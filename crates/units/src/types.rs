//! Sizes, bind addresses and secrets, and the serde implementations for these and for durations.

use std::borrow::Cow;
use std::convert::Infallible;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::str::FromStr;
use std::sync::LazyLock;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};

use crate::duration::HumanDuration;
use crate::spec::InvalidValue;

/// A number of bytes: `1048576`, `64KiB`, `16MiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

impl FromStr for ByteSize {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let invalid = || InvalidValue::new(text, "size", "65536, 64KiB or 16MiB");
        if let Some(hex) = text.strip_prefix("0x") {
            return u64::from_str_radix(hex, 16).map(ByteSize).map_err(|_| invalid());
        }
        let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let (number, unit) = text.split_at(digits);
        let scale: u64 = match unit.trim() {
            "" | "B" => 1,
            "KiB" | "K" => 1 << 10,
            "MiB" | "M" => 1 << 20,
            "GiB" | "G" => 1 << 30,
            _ => return Err(invalid()),
        };
        let number: u64 = number.parse().map_err(|_| invalid())?;
        number.checked_mul(scale).map(ByteSize).ok_or_else(invalid)
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            n if n > 0 && n % (1 << 20) == 0 => write!(f, "{}MiB", n >> 20),
            n if n > 0 && n % (1 << 10) == 0 => write!(f, "{}KiB", n >> 10),
            n => write!(f, "{n}"),
        }
    }
}

/// The wildcard address: dual-stack `[::]` if the system supports it, otherwise `0.0.0.0`.
static WILDCARD_IP: LazyLock<IpAddr> = LazyLock::new(|| {
    // Sends nothing. Connecting to a mapped address fails if IPv6 sockets are IPv6-only (`net.ipv6.bindv6only`).
    let dual_stack =
        UdpSocket::bind("[::]:0").is_ok_and(|socket| socket.connect("[::ffff:127.0.0.1]:9").is_ok());
    if dual_stack { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
});

/// A listen address: `:8000` (all interfaces), `127.0.0.1:8000` or `[::1]:8000`. Port 0 picks a free port.
#[derive(Clone, PartialEq, Eq)]
pub struct BindAddr(String);

impl BindAddr {
    /// The socket address. `:8000` is `[::]:8000`, or `0.0.0.0:8000` where there is no IPv6.
    pub fn socket(&self) -> SocketAddr {
        parse_bind(&self.0).expect("validated on construction")
    }
}

fn parse_bind(text: &str) -> Result<SocketAddr, InvalidValue> {
    let invalid = || InvalidValue::new(text, "address to listen on", ":8000 or 127.0.0.1:8000");
    match text.strip_prefix(':') {
        Some(port) => Ok(SocketAddr::new(*WILDCARD_IP, port.parse().map_err(|_| invalid())?)),
        None => text.replace("localhost:", "127.0.0.1:").parse().map_err(|_| invalid()),
    }
}

impl FromStr for BindAddr {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        parse_bind(text).map(|_| BindAddr(text.to_owned()))
    }
}

impl fmt::Display for BindAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for BindAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Text that is redacted in logs, status output and printed configuration.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// The placeholder shown instead of the text.
    pub const SHOWN: &'static str = "********";

    /// The text itself.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Whether the secret is unset.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Secret(text)
    }
}

impl FromStr for Secret {
    type Err = UnexpandedSecret;

    fn from_str(text: &str) -> Result<Self, UnexpandedSecret> {
        match reference_in(text) {
            Some(_) => Err(UnexpandedSecret),
            None => Ok(Secret(text.to_owned())),
        }
    }
}

/// A secret with an unexpanded `${NAME}`. Used literally, it would be a guessable credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "contains an unexpanded ${{…}} variable; to expand variables in a file, use --config.expand-env or \
     PIKO_CONFIG_EXPAND_ENV=true"
)]
pub struct UnexpandedSecret;

/// The first variable reference in `text`, such as `${NAME}` or `${NAME:default}`.
pub fn reference_in(text: &str) -> Option<&str> {
    let (at, _) = text.match_indices("${").find(|(at, open)| {
        let rest = &text[at + open.len()..];
        let after = rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        after.len() < rest.len() && after.starts_with([':', '}'])
    })?;
    Some(&text[at..=at + text[at..].find('}')?])
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "" } else { Secret::SHOWN })
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

/// Reads a scalar of any YAML kind through `FromStr`.
struct ScalarVisitor<T>(std::marker::PhantomData<T>, &'static str);

impl<T: FromStr<Err: fmt::Display>> Visitor<'_> for ScalarVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.1)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, n: u64) -> Result<T, E> {
        self.visit_str(&n.to_string())
    }

    fn visit_i64<E: de::Error>(self, n: i64) -> Result<T, E> {
        self.visit_str(&n.to_string())
    }
}

macro_rules! scalar {
    ($type:ty, $name:literal, $expecting:literal) => {
        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_any(ScalarVisitor(std::marker::PhantomData, $expecting))
            }
        }

        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl JsonSchema for $type {
            fn schema_name() -> Cow<'static, str> {
                $name.into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({ "type": ["string", "integer"] })
            }

            fn inline_schema() -> bool {
                true
            }
        }
    };
}

scalar!(HumanDuration, "Duration", "a duration like 30s or 1m30s");
scalar!(ByteSize, "Size", "a size like 65536 or 16MiB");
scalar!(BindAddr, "BindAddr", "an address like :8000 or 127.0.0.1:8000");
scalar!(Secret, "Secret", "text");

/// Text that may be written as a number: `addr: 4000`. For `#[serde(deserialize_with = "…")]`.
///
/// # Errors
/// If it is neither.
pub fn text_or_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    struct AnyText(String);
    impl FromStr for AnyText {
        type Err = Infallible;

        fn from_str(text: &str) -> Result<Self, Infallible> {
            Ok(AnyText(text.to_owned()))
        }
    }
    let visitor = ScalarVisitor::<AnyText>(std::marker::PhantomData, "text or a number");
    deserializer.deserialize_any(visitor).map(|text| text.0)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn addresses_sizes_and_secrets() {
        let every = ":8000".parse::<BindAddr>().unwrap().socket();
        assert!(every.ip().is_unspecified() && every.port() == 8000, "{every}");
        assert!("8000".parse::<BindAddr>().is_err());
        assert_eq!("16MiB".parse::<ByteSize>().unwrap(), ByteSize(16 << 20));
        assert_eq!(format!("{:?}", Secret::from("hunter2".to_owned())), "\"********\"");
    }

    /// Probes and peers must be able to reach a node in an IPv6 Kubernetes cluster.
    #[test]
    fn wildcard_address_is_dual_stack() {
        let port = std::net::TcpListener::bind(":0".parse::<BindAddr>().unwrap().socket()).unwrap();
        let at = port.local_addr().unwrap().port();
        std::net::TcpStream::connect(("127.0.0.1", at)).unwrap();
        if std::net::TcpListener::bind("[::1]:0").is_ok() {
            std::net::TcpStream::connect(("::1", at)).unwrap();
        }
    }

    /// Without `--config.expand-env`, the literal text `${NAME}` must not become the secret.
    #[test]
    fn unexpanded_variable_is_rejected_as_secret() {
        for text in ["${KEY}", "Bearer ${KEY}", "${}${KEY:a default}"] {
            assert_eq!(text.parse::<Secret>(), Err(UnexpandedSecret), "{text}");
        }
        for text in ["", "pa$$word", "a$KEY", "${", "${}", "${a b}", "$ {KEY}"] {
            assert_eq!(text.parse::<Secret>().unwrap().expose(), text);
        }
    }
}
