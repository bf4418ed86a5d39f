//! The keys of a YAML text together with what is written after each, which the parsed tree no longer shows.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, EnumAccess, IgnoredAny, MapAccess, SeqAccess, VariantAccess as _, Visitor};

/// The shape of a value. Aliases are expanded, but merge keys are not.
pub(crate) enum Outline<'t> {
    Null,
    EmptyText,
    Scalar,
    Sequence(Vec<Outline<'t>>),
    Mapping(Vec<(Name<'t>, Outline<'t>)>),
}

/// A key. It borrows from the text unless it has an escape or a line break, and so knows its own position.
#[derive(Deserialize)]
pub(crate) struct Name<'t>(#[serde(borrow)] Cow<'t, str>);

impl Name<'_> {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The rest of `text` after this key and its closing quote, if the position is known.
    pub(crate) fn rest_of<'t>(&self, text: &'t str) -> Option<&'t str> {
        let end = text.substr_range(&self.0)?.end;
        Some(text[end..].trim_start_matches(['"', '\'']))
    }
}

impl<'t> Deserialize<'t> for Outline<'t> {
    fn deserialize<D: Deserializer<'t>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OutlineVisitor)
    }
}

struct OutlineVisitor;

impl<'t> Visitor<'t> for OutlineVisitor {
    type Value = Outline<'t>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any YAML value")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Outline::Null)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self::Value, E> {
        Ok(Outline::Scalar)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self::Value, E> {
        Ok(Outline::Scalar)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self::Value, E> {
        Ok(Outline::Scalar)
    }

    fn visit_i128<E>(self, _: i128) -> Result<Self::Value, E> {
        Ok(Outline::Scalar)
    }

    fn visit_u128<E>(self, _: u128) -> Result<Self::Value, E> {
        Ok(Outline::Scalar)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self::Value, E> {
        Ok(Outline::Scalar)
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(if text.is_empty() { Outline::EmptyText } else { Outline::Scalar })
    }

    fn visit_seq<A: SeqAccess<'t>>(self, mut access: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element()? {
            items.push(item);
        }
        Ok(Outline::Sequence(items))
    }

    fn visit_map<A: MapAccess<'t>>(self, mut access: A) -> Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = access.next_entry()? {
            entries.push(entry);
        }
        Ok(Outline::Mapping(entries))
    }

    fn visit_enum<A: EnumAccess<'t>>(self, access: A) -> Result<Self::Value, A::Error> {
        let (IgnoredAny, content) = access.variant()?;
        content.newtype_variant()
    }
}
