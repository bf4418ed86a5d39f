//! A deserializer over a value tree that names the key of an error and rewrites every `PathBuf`.

use std::any::type_name;
use std::cell::RefCell;
use std::fmt;
use std::path::PathBuf;

use serde::de::value::StrDeserializer;
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_yaml::{Error, Value};

use super::paths;

/// Maps a key and the path that it holds to the path to use.
pub(crate) type Resolve<'a> = &'a dyn Fn(&str, &str) -> PathBuf;

/// A value that its type rejects.
#[derive(Debug)]
pub(crate) struct TypeError {
    /// Empty for the root.
    pub(crate) key: String,
    /// The message from serde.
    pub(crate) message: String,
}

/// Deserializes `root`. Paths stay as written unless `resolve` is given.
pub(crate) fn from_value<T: DeserializeOwned>(
    root: &Value,
    resolve: Option<Resolve>,
) -> Result<T, TypeError> {
    let context = Context { resolve, failed: RefCell::new(None) };
    T::deserialize(Node { value: root, key: &Key::Root, context: &context })
        .map_err(|e| TypeError { key: context.failed.take().unwrap_or_default(), message: e.to_string() })
}

struct Context<'a> {
    resolve: Option<Resolve<'a>>,
    /// The innermost key whose value was rejected.
    failed: RefCell<Option<String>>,
}

enum Key<'a> {
    Root,
    Field(&'a Key<'a>, &'a str),
    Item(&'a Key<'a>, usize),
}

impl fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Key::Root => Ok(()),
            Key::Field(Key::Root, name) => f.write_str(name),
            Key::Field(parent, name) => write!(f, "{parent}.{name}"),
            Key::Item(parent, index) => write!(f, "{parent}[{index}]"),
        }
    }
}

#[derive(Clone, Copy)]
struct Node<'de, 'a> {
    value: &'de Value,
    key: &'a Key<'a>,
    context: &'a Context<'a>,
}

impl<'de> Node<'de, '_> {
    fn child<S: DeserializeSeed<'de>>(
        self,
        seed: S,
        key: &Key,
        value: &'de Value,
    ) -> Result<S::Value, Error> {
        seed.deserialize(Node { value, key, context: self.context }).inspect_err(|_| {
            self.context.failed.borrow_mut().get_or_insert_with(|| key.to_string());
        })
    }
}

macro_rules! delegate {
    ($($method:ident($($arg:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($arg: $type,)* visitor: V) -> Result<V::Value, Error> {
            self.value.$method($($arg,)* visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Node<'de, '_> {
    type Error = Error;

    delegate! {
        deserialize_any() deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_str() deserialize_bytes() deserialize_byte_buf() deserialize_unit()
        deserialize_identifier() deserialize_ignored_any()
        deserialize_unit_struct(name: &'static str)
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let (Some(resolve), Some(text)) = (self.context.resolve, self.value.as_str()) {
            let resolve = |path: &str| resolve(&self.key.to_string(), path);
            // The schema describes a path as any string, so only the visitor's type identifies one.
            if type_name::<V::Value>() == type_name::<PathBuf>() {
                return visitor.visit_str(&resolve(text).to_string_lossy());
            }
            if matches!(self.key, Key::Field(Key::Field(_, "jwks"), "endpoint")) {
                return visitor.visit_string(paths::file_url(text, resolve));
            }
        }
        self.value.deserialize_string(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.value {
            Value::String(_) | Value::Tagged(_) => self.value.deserialize_enum(name, variants, visitor),
            _ => Err(serde::de::Error::custom(format_args!("expected one of: {}", variants.join(", ")))),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value.as_sequence() {
            Some(items) => visitor.visit_seq(Items { parent: self, items: items.iter().enumerate() }),
            None => self.value.deserialize_seq(visitor),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value.as_mapping() {
            Some(fields) => visitor.visit_map(Fields { parent: self, fields: fields.iter(), current: None }),
            None => self.value.deserialize_map(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }
}

struct Items<'de, 'a> {
    parent: Node<'de, 'a>,
    items: std::iter::Enumerate<std::slice::Iter<'de, Value>>,
}

impl<'de> SeqAccess<'de> for Items<'de, '_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some((index, item)) = self.items.next() else { return Ok(None) };
        self.parent.child(seed, &Key::Item(self.parent.key, index), item).map(Some)
    }
}

struct Fields<'de, 'a> {
    parent: Node<'de, 'a>,
    fields: serde_yaml::mapping::Iter<'de>,
    current: Option<(&'de str, &'de Value)>,
}

impl<'de> MapAccess<'de> for Fields<'de, '_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.current = self.fields.next().map(|(name, value)| (name.as_str().unwrap_or_default(), value));
        self.current.map(|(name, _)| seed.deserialize(StrDeserializer::new(name))).transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let (name, value) = self.current.take().expect("serde requests a key before its value");
        self.parent.child(seed, &Key::Field(self.parent.key, name), value)
    }
}
