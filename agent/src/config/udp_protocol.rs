//! `protocol: udp` in files. `Protocol` is public and cannot gain a variant, so it is read as `protocol: tcp` with
//! `udp: true`.

use std::fmt;

use schemars::JsonSchema;
use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// The kind of traffic that a listener serves.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum ListenerProtocol {
    /// HTTP requests, including upgrades.
    Http,
    /// A byte stream.
    Tcp,
    /// Datagrams.
    Udp,
}

/// A mapping, and whether its `protocol` was `udp`.
pub(super) struct WithUdp<T>(pub(super) T, pub(super) bool);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for WithUdp<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MapVisitor(std::marker::PhantomData))
    }
}

struct MapVisitor<T>(std::marker::PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for MapVisitor<T> {
    type Value = WithUdp<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("struct ListenerConfig")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<WithUdp<T>, A::Error> {
        let mut entries = Entries { map, at_protocol: false, udp: false };
        let value = T::deserialize(MapAccessDeserializer::new(&mut entries))?;
        Ok(WithUdp(value, entries.udp))
    }
}

/// Passes entries through one by one, so that errors keep their position in the file.
struct Entries<A> {
    map: A,
    at_protocol: bool,
    udp: bool,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Entries<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        self.map.next_key_seed(Key { seed, is_protocol: &mut self.at_protocol })
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        if !self.at_protocol {
            return self.map.next_value_seed(seed);
        }
        let protocol: ListenerProtocol = self.map.next_value()?;
        self.udp = matches!(protocol, ListenerProtocol::Udp);
        let name = if matches!(protocol, ListenerProtocol::Http) { "http" } else { "tcp" };
        seed.deserialize(StrDeserializer::<A::Error>::new(name))
    }
}

struct Key<'a, K> {
    seed: K,
    is_protocol: &'a mut bool,
}

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for Key<'_, K> {
    type Value = K::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<K::Value, D::Error> {
        let key = String::deserialize(deserializer)?;
        *self.is_protocol = key == "protocol";
        self.seed.deserialize(StrDeserializer::<D::Error>::new(&key))
    }
}
