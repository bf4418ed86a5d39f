//! `connect.labels`.

use std::collections::BTreeMap;
use std::fmt;

use piko_units::text_or_number;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};

/// An agent's labels: a mapping, or a list of `KEY=VALUE` entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Labels(pub(crate) BTreeMap<String, String>);

#[derive(Deserialize)]
struct Text(#[serde(deserialize_with = "text_or_number")] String);

impl<K: Into<String>, V: Into<String>> FromIterator<(K, V)> for Labels {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(labels: I) -> Labels {
        Labels(labels.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }
}

impl Serialize for Labels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|(key, value)| format!("{key}={value}")))
    }
}

impl<'de> Deserialize<'de> for Labels {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(LabelsVisitor)
    }
}

struct LabelsVisitor;

impl<'de> Visitor<'de> for LabelsVisitor {
    type Value = Labels;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("labels like {region: eu} or [region=eu]")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Labels, A::Error> {
        let mut labels = Labels::default();
        while let Some(Text(entry)) = list.next_element()? {
            let invalid = || A::Error::custom(format!("{entry:?} is not KEY=VALUE"));
            let (key, value) = entry.split_once('=').ok_or_else(invalid)?;
            labels.0.insert(key.to_owned(), value.to_owned());
        }
        Ok(labels)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Labels, A::Error> {
        let mut labels = Labels::default();
        while let Some(key) = map.next_key::<String>()? {
            let invalid =
                |_| A::Error::custom(format!("the label {key:?} must be text or a number; quote its value"));
            let Text(value) = map.next_value().map_err(invalid)?;
            labels.0.insert(key, value);
        }
        Ok(labels)
    }
}

impl JsonSchema for Labels {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Labels".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": ["array", "object"], "items": { "type": "string" } })
    }
}
