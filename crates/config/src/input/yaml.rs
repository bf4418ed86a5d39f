//! YAML text to a value tree, within the input limits and without losing how a scalar was written.

use std::cell::Cell;
use std::fmt;

use piko_units::Invalid;
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, EnumAccess, IgnoredAny, MapAccess, SeqAccess};
use serde::de::{VariantAccess as _, Visitor};
use serde_yaml::value::{Tag, TaggedValue};
use serde_yaml::{Mapping, Value};

use super::limits::{self, Budget, Exceeded, MAX_DEPTH, MAX_KEYS};
use crate::keys::below;
use crate::line_index::Position;

/// Tag of a number or boolean that would print differently than it was written: `1.10`, `0x1F`, `True`.
const LITERAL: &str = "piko-literal";

/// The merge key: `<<: *web` adds the entries of `&web`; entries beside it win.
pub(crate) const MERGE: &str = "<<";

/// The reason a text was not parsed.
#[derive(Debug)]
pub(crate) enum Error {
    Syntax(serde_yaml::Error),
    Limit(Exceeded, Option<Position>),
}

/// Parses one document. Mapping keys are always strings. See [`literal`] for scalars.
pub(crate) fn parse(text: &str, budget: &Budget) -> Result<Value, Error> {
    limits::prescan(text).map_err(|(line, limit)| Error::Limit(limit, Some(Position { line, column: 1 })))?;
    let exceeded = Cell::new(None);
    let builder = Builder { budget, exceeded: &exceeded, depth: 0 };
    let mut root =
        builder.deserialize(serde_yaml::Deserializer::from_str(text)).map_err(|e| match exceeded.get() {
            Some(limit) => Error::Limit(limit, position_of(&e)),
            None if e.to_string().starts_with("repetition limit") => Error::Limit(Exceeded::Values, None),
            None => Error::Syntax(e),
        })?;
    Literals(&mut root).deserialize(serde_yaml::Deserializer::from_str(text)).map_err(Error::Syntax)?;
    Ok(root)
}

/// Parses JSON, which the YAML parser reads slowly and not in every spelling. Returns `None` for other text.
pub(crate) fn parse_json(text: &str, budget: &Budget) -> Option<Result<Value, Exceeded>> {
    let exceeded = Cell::new(None);
    let mut json = serde_json::Deserializer::from_str(text);
    match (Builder { budget, exceeded: &exceeded, depth: 0 }).deserialize(&mut json) {
        Ok(root) => json.end().ok().map(|()| Ok(root)),
        Err(_) => exceeded.get().map(Err),
    }
}

pub(crate) fn position_of(e: &serde_yaml::Error) -> Option<Position> {
    e.location().map(|at| Position { line: at.line(), column: at.column() })
}

/// The source text of a number or boolean that [`parse`] left for the caller to interpret: as a name or a password,
/// `1.10` must not become `1.1`.
pub(crate) fn literal(value: &Value) -> Option<&str> {
    match value {
        Value::Tagged(tagged) if tagged.tag == LITERAL => tagged.value.as_str(),
        _ => None,
    }
}

/// Any scalar except null, as it was written.
pub fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        other => literal(other).map(str::to_owned),
    }
}

/// Expands merge keys. Returns whether there were any.
///
/// # Errors
/// If the value of a merge key is not a mapping or a list of mappings.
pub(crate) fn merge(value: &mut Value, path: &str) -> Result<bool, Invalid> {
    // Children first, since `apply_merge` leaves the merge keys of what it inserts.
    let mut any = false;
    match value {
        Value::Mapping(fields) => {
            for (name, value) in fields {
                any |= merge(value, &below(path, name.as_str().unwrap_or_default()))?;
            }
        }
        Value::Sequence(items) => {
            for (at, item) in items.iter_mut().enumerate() {
                any |= merge(item, &format!("{path}[{at}]"))?;
            }
        }
        _ => {}
    }
    if value.get(MERGE).is_some() {
        let message = "expected an alias of a mapping, such as `<<: *web` for `&web`";
        value.apply_merge().map_err(|_| Invalid::new(below(path, MERGE), message))?;
        any = true;
    }
    Ok(any)
}

/// First pass: builds the tree and charges the budget, once for each expansion of an alias.
#[derive(Clone, Copy)]
struct Builder<'a> {
    budget: &'a Budget,
    exceeded: &'a Cell<Option<Exceeded>>,
    depth: usize,
}

impl Builder<'_> {
    fn check<E: de::Error>(self, result: Result<(), Exceeded>) -> Result<(), E> {
        result.map_err(|limit| {
            self.exceeded.set(Some(limit));
            E::custom(limit)
        })
    }

    fn nested<E: de::Error>(self) -> Result<Self, E> {
        self.check(if self.depth < MAX_DEPTH { Ok(()) } else { Err(Exceeded::Depth) })?;
        Ok(Builder { depth: self.depth + 1, ..self })
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.check(self.budget.add_value())?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any YAML value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Value, E> {
        Ok(flag.into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_i128<E>(self, number: i128) -> Result<Value, E> {
        Ok(number.to_string().into())
    }

    fn visit_u128<E>(self, number: u128) -> Result<Value, E> {
        Ok(number.to_string().into())
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        self.check(self.budget.add_text(text))?;
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let nested = self.nested()?;
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(nested)? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let nested = self.nested()?;
        let mut fields = Mapping::new();
        while let Some(key) = access.next_key::<String>()? {
            self.check(self.budget.add_text(&key))?;
            self.check(if fields.len() < MAX_KEYS { Ok(()) } else { Err(Exceeded::Keys) })?;
            if fields.contains_key(&key) {
                return Err(de::Error::custom(format_args!("duplicate entry with key \"{key}\"")));
            }
            fields.insert(key.into(), access.next_value_seed(nested)?);
        }
        Ok(fields.into())
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Value, A::Error> {
        let (tag, content) = access.variant::<String>()?;
        if tag.is_empty() {
            return Err(de::Error::custom("a tag cannot be empty"));
        }
        Ok(tagged(&tag, content.newtype_variant_seed(self.nested()?)?))
    }
}

fn tagged(tag: &str, value: Value) -> Value {
    Value::Tagged(Box::new(TaggedValue { tag: Tag::new(tag), value }))
}

/// Second pass: compares numbers and booleans with their source text, which serde only yields when asked for a string.
struct Literals<'a>(&'a mut Value);

impl<'de> DeserializeSeed<'de> for Literals<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.0 {
            Value::Sequence(_) | Value::Mapping(_) => deserializer.deserialize_any(self),
            Value::Number(_) | Value::Bool(_) => {
                let written = String::deserialize(deserializer)?;
                if scalar_text(self.0).as_ref() != Some(&written) {
                    *self.0 = tagged(LITERAL, written.into());
                }
                Ok(())
            }
            _ => IgnoredAny::deserialize(deserializer).map(drop),
        }
    }
}

impl<'de> Visitor<'de> for Literals<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list or a mapping")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        for item in self.0.as_sequence_mut().into_iter().flatten() {
            access.next_element_seed(Literals(item))?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<(), A::Error> {
        for (_, value) in self.0.as_mapping_mut().into_iter().flatten() {
            access.next_key::<IgnoredAny>()?;
            access.next_value_seed(Literals(value))?;
        }
        Ok(())
    }
}
