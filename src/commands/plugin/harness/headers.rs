//! The headers of a cases file, in which a list of values repeats a header.

use std::cell::Cell;
use std::collections::BTreeMap;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

pub(crate) type Headers = BTreeMap<String, Values>;

/// The values of one header.
#[derive(Clone)]
pub(crate) struct Values(pub(crate) Vec<String>);

thread_local! {
    static ALLOWS_LISTS: Cell<bool> = const { Cell::new(false) };
}

/// Parses a cases file. serde_yaml returns a number as it was written, such as `1.10`, only to a caller that accepts
/// nothing but text. So lists are accepted only in a second pass, for a file that needs them.
pub(crate) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, serde_yaml::Error> {
    serde_yaml::from_str(text).or_else(|error| {
        if !error.to_string().contains("invalid type: sequence, expected a string") {
            return Err(error);
        }
        ALLOWS_LISTS.set(true);
        let parsed = serde_yaml::from_str(text);
        ALLOWS_LISTS.set(false);
        parsed
    })
}

impl<'de> Deserialize<'de> for Values {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Values, D::Error> {
        match ALLOWS_LISTS.get() {
            true => deserializer.deserialize_any(OneOrMany),
            false => String::deserialize(deserializer).map(|value| Values(vec![value])),
        }
    }
}

struct OneOrMany;

impl<'de> Visitor<'de> for OneOrMany {
    type Value = Values;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("text in quotes, or a list")
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Values, E> {
        Ok(Values(vec![value.to_owned()]))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Values, E> {
        self.visit_str(&value.to_string())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Values, E> {
        self.visit_str(&value.to_string())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Values, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(seq)).map(Values)
    }
}
