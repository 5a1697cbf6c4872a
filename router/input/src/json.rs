//! Documents of JSON or YAML as values. Unlike [`Value`] itself, they refuse a repeated key, and have a limited size.

use std::cell::Cell;
use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// The maximum number of values in a document. The largest objects of Kubernetes have 1.5 MB, and about 50,000.
const MAX_VALUES: usize = 150_000;

/// A value without repeated keys.
#[derive(Debug)]
pub struct Strict(pub Value);

/// Parses JSON.
///
/// # Errors
/// It is invalid or too large, or repeats a key.
pub fn strict_json(text: &[u8]) -> Result<Value, serde_json::Error> {
    serde_json::from_slice(text).map(|Strict(value)| value)
}

impl<'de> Deserialize<'de> for Strict {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        ValueBudget(&Cell::new(MAX_VALUES)).deserialize(input).map(Self)
    }
}

/// The number of values that a document may still have.
#[derive(Clone, Copy)]
struct ValueBudget<'a>(&'a Cell<usize>);

impl<'de> DeserializeSeed<'de> for ValueBudget<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        let full = || D::Error::custom(format!("an object has more than {MAX_VALUES} values"));
        self.0.set(self.0.get().checked_sub(1).ok_or_else(full)?);
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueBudget<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        // kubectl turns 80.0 into 80.
        Ok(value.to_string().parse::<i64>().map_or(value.into(), Value::from))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element_seed(self).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = fields.next_key::<String>()? {
            if map.contains_key(&key) {
                return Err(A::Error::custom(format!("the key {key:?} is given twice")));
            }
            map.insert(key, fields.next_value_seed(self)?);
        }
        Ok(map.into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn values() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            ".{0,5}".prop_map(Value::from)
        ];
        leaf.prop_recursive(3, 20, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map(".{0,3}", inner, 0..4).prop_map(Value::from_iter),
            ]
        })
    }

    #[test]
    fn large_document_is_refused() {
        let list = |count: usize| strict_json(format!("[{}0]", "0,".repeat(count - 1)).as_bytes());
        assert!(list(MAX_VALUES - 1).is_ok());
        assert!(list(MAX_VALUES).unwrap_err().to_string().contains("more than 150000 values"));
    }

    proptest! {
        #[test]
        fn values_are_kept_unless_a_key_is_repeated(value in values()) {
            prop_assert_eq!(&strict_json(value.to_string().as_bytes()).unwrap(), &value);
            let error = strict_json(format!(r#"[{{"a": {value}, "b": 1, "\u0061": {value}}}]"#).as_bytes()).unwrap_err();
            prop_assert!(error.to_string().starts_with("the key \"a\" is given twice at line 1"));
        }
    }
}
