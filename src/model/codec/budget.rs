//! Decodes a record from a client within a budget of memory.
//!
//! Why it exists: an item of a list or map may have one byte in a record, and hundreds in memory. So a short record can
//! exhaust the memory although all its counts are true.
//!
//! Promises: each item is charged before it is decoded. Byte strings are not charged, since they take no more than they
//! have in the record. Relies on postcard, which calls the `visit_seq` and `visit_map` of a visitor only where the type
//! has asked for a compound value.

use std::cell::Cell;
use std::fmt;

use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

/// The entries for which a `BTreeMap` allocates when it gets its first one.
const MAP_NODE_ENTRIES: usize = 11;

/// The memory that decoding may still allocate.
#[derive(Debug)]
pub struct DecodeBudget {
    all: Cell<usize>,
    containers: Cell<usize>,
    shortage: Cell<Option<Shortage>>,
}

/// The part of a budget that a record has exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// All of it.
    All,
    /// That for containers.
    Containers,
}

impl DecodeBudget {
    /// Creates a budget of `all` bytes. Of these, `containers` are for the items of lists and the first entries of maps.
    pub const fn new(all: usize, containers: usize) -> Self {
        Self { all: Cell::new(all), containers: Cell::new(containers), shortage: Cell::new(None) }
    }

    /// Returns why decoding has failed, if the budget was the cause.
    pub const fn shortage(&self) -> Option<Shortage> {
        self.shortage.get()
    }

    /// Charges an item of a list, or the first node of a map.
    ///
    /// # Errors
    ///
    /// When the budget does not have the bytes.
    pub fn charge_item(&self, bytes: usize) -> Result<(), Shortage> {
        self.charge(&self.containers, bytes, Shortage::Containers)?;
        self.charge(&self.all, bytes, Shortage::All)
    }

    fn charge(&self, part: &Cell<usize>, bytes: usize, shortage: Shortage) -> Result<(), Shortage> {
        let Some(left) = part.get().checked_sub(bytes) else {
            self.shortage.set(Some(shortage));
            return Err(shortage);
        };
        part.set(left);
        Ok(())
    }
}

fn exceeded<E: de::Error>(_: Shortage) -> E {
    E::custom("it needs too much memory")
}

/// A deserializer, a visitor, a seed or an access that charges the items below it to a budget.
pub(super) struct Charged<'a, T> {
    inner: T,
    budget: &'a DecodeBudget,
    /// Whether the items are those of a list, and not the fields of a struct or tuple.
    is_list: bool,
    /// The entries of a map that are decoded.
    entries: usize,
}

impl<'a, T> Charged<'a, T> {
    pub(super) const fn new(inner: T, budget: &'a DecodeBudget) -> Self {
        Self { inner, budget, is_list: false, entries: 0 }
    }

    /// Charges the key or the value of a map's entry. The nodes of a large map are at least half full.
    fn charge_entry<E: de::Error>(&self, bytes: usize) -> Result<(), E> {
        let charged = if self.entries == 0 {
            self.budget.charge_item(MAP_NODE_ENTRIES * bytes)
        } else {
            self.budget.charge(&self.budget.all, 2 * bytes, Shortage::All)
        };
        charged.map_err(exceeded)
    }
}

/// Forwards the methods for values that have no parts.
macro_rules! forward_scalars {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method(visitor)
        }
    )*};
}

/// Forwards the methods for values that have parts, with a visitor that charges them.
macro_rules! forward_compounds {
    ($($method:ident($($name:ident: $kind:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $kind,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($name,)* Charged::new(visitor, self.budget))
        }
    )*};
}

type Names = &'static [&'static str];

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Charged<'_, D> {
    type Error = D::Error;

    forward_scalars! {
        deserialize_any deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_i128 deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_f32 deserialize_f64 deserialize_char deserialize_str deserialize_string deserialize_bytes
        deserialize_byte_buf deserialize_unit deserialize_identifier deserialize_ignored_any
    }

    forward_compounds! {
        deserialize_option()
        deserialize_map()
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_struct(name: &'static str, fields: Names)
        deserialize_enum(name: &'static str, variants: Names)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        self.inner.deserialize_seq(Charged { is_list: true, ..Charged::new(visitor, self.budget) })
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Charged<'_, V> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(formatter)
    }

    fn visit_none<E: de::Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    fn visit_unit<E: de::Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(Charged::new(value, self.budget))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(Charged::new(value, self.budget))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(Charged { is_list: self.is_list, ..Charged::new(items, self.budget) })
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(Charged::new(entries, self.budget))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        self.inner.visit_enum(Charged::new(variant, self.budget))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Charged<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(Charged::new(value, self.budget))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Charged<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        if self.is_list && self.inner.size_hint() != Some(0) {
            self.budget.charge_item(size_of::<S::Value>()).map_err(exceeded)?;
        }
        self.inner.next_element_seed(Charged::new(seed, self.budget))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Charged<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        if self.inner.size_hint() != Some(0) {
            self.charge_entry(size_of::<S::Value>())?;
        }
        self.inner.next_key_seed(Charged::new(seed, self.budget))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.charge_entry(size_of::<S::Value>())?;
        self.entries += 1;
        self.inner.next_value_seed(Charged::new(seed, self.budget))
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Charged<'a, A> {
    type Error = A::Error;
    type Variant = Charged<'a, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let (number, fields) = self.inner.variant_seed(seed)?;
        Ok((number, Charged::new(fields, self.budget)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Charged<'_, A> {
    type Error = A::Error;

    forward_compounds! {
        tuple_variant(length: usize)
        struct_variant(fields: Names)
    }

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(Charged::new(seed, self.budget))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::codec::{decode, decode_within, encode};

    type Nested = Vec<(Option<Vec<u64>>, Result<BTreeMap<u64, u64>, String>)>;

    fn shortage(record: &Nested, all: usize, containers: usize) -> Option<Shortage> {
        let budget = DecodeBudget::new(all, containers);
        let decoded = decode_within::<Nested>("", &encode(record, &[]), &budget);
        assert_eq!(decoded.is_ok(), budget.shortage().is_none());
        budget.shortage()
    }

    #[test]
    fn long_lists_and_maps_are_charged_at_any_depth() {
        let list = vec![(Some(vec![0; 1000]), Err(String::new()))];
        assert_eq!(shortage(&list, 9000, 9000), None);
        assert_eq!(shortage(&list, 9000, 7000), Some(Shortage::Containers));
        let map = vec![(None, Ok((0..1000).map(|key| (key, 0)).collect()))];
        assert_eq!(shortage(&map, 33_000, 1000), None);
        assert_eq!(shortage(&map, 31_000, 1000), Some(Shortage::All));
    }

    proptest! {
        #[test]
        fn enough_budget_changes_no_result(record: Nested, damage: Option<(usize, u8)>) {
            let mut bytes = encode(&record, &[b"tail"]).to_vec();
            if let Some((at, byte)) = damage {
                let at = at % bytes.len();
                bytes[at] = byte;
            }
            let (bytes, budget) = (bytes.into(), DecodeBudget::new(usize::MAX, usize::MAX));
            prop_assert_eq!(decode_within::<Nested>("", &bytes, &budget), decode("", &bytes));
        }
    }
}
