//! The parts of a JSON body that are stored exactly as the client wrote them.
//!
//! Why it exists: the value types of JSON parsers turn 2.50 into 2.5, round long numbers, and sort
//! members by name. A patch is therefore taken from the text itself, without the spaces between its
//! parts.
//!
//! Promises: a number keeps all its digits, or is refused. Relies on its callers to have parsed the
//! same text as an operation before.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::error::HttpError;
use tetrarch_model::Decimal;
use tetrarch_wire::Amount;

/// The members of an operation whose exact text is stored.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Exact<'a> {
    #[serde(borrow, default, deserialize_with = "present")]
    merge: Option<&'a RawValue>,
    #[serde(borrow, default)]
    json: Option<&'a RawValue>,
    #[serde(borrow, default)]
    add: Option<&'a RawValue>,
    #[serde(borrow, default)]
    max: Option<&'a RawValue>,
    #[serde(borrow, default)]
    min: Option<&'a RawValue>,
    #[serde(borrow, default)]
    fields: Option<BTreeMap<Cow<'a, str>, ExactField<'a>>>,
}

/// The member of a field operation whose exact text is stored.
#[derive(Debug, Default, Deserialize)]
struct ExactField<'a> {
    #[serde(borrow, default, deserialize_with = "present")]
    put: Option<&'a RawValue>,
}

/// The member of a condition that may be a number.
#[derive(Debug, Default, Deserialize)]
struct ExactCondition<'a> {
    #[serde(borrow, default)]
    value: Option<&'a RawValue>,
}

/// The conditions and branches of a transaction.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct ExactTxn<'a> {
    #[serde(borrow, default, rename = "if")]
    conditions: Vec<ExactCondition<'a>>,
    #[serde(borrow, default)]
    pub(crate) then: Vec<Exact<'a>>,
    #[serde(borrow, default, rename = "else")]
    pub(crate) otherwise: Vec<Exact<'a>>,
}

/// Deserializes a member that is present, even if it is `null`.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

impl<'a> Exact<'a> {
    /// Reads the members of an operation from its text.
    pub(crate) fn of(text: &'a [u8]) -> Result<Self, HttpError> {
        parse_object(text)
    }

    /// Returns the text of `merge`.
    pub(crate) fn merge(&self, read: &serde_json::Value) -> Bytes {
        self.merge.map_or_else(|| read.to_string().into(), without_spaces)
    }

    /// Returns the text of `json`.
    pub(crate) fn json(&self, read: Vec<serde_json::Value>) -> Bytes {
        let written = self.json.map(without_spaces);
        written.unwrap_or_else(|| serde_json::Value::Array(read).to_string().into())
    }

    /// Returns the value that the field at this path is set to.
    pub(crate) fn field(&self, path: &str, read: &serde_json::Value) -> Bytes {
        let field = self.fields.as_ref().and_then(|fields| fields.get(path));
        let written = field.and_then(|field| field.put).map(without_spaces);
        written.unwrap_or_else(|| read.to_string().into())
    }

    /// Returns the amounts `add`, `max` and `min`, each number as text.
    pub(crate) fn amounts(&self, read: [Option<Amount>; 3]) -> [Option<Amount>; 3] {
        let [add, max, min] = read;
        [amount(self.add, add), amount(self.max, max), amount(self.min, min)]
    }
}

impl<'a> ExactTxn<'a> {
    /// Reads the operations of a transaction from its text.
    pub(crate) fn of(text: &'a [u8]) -> Result<Self, HttpError> {
        parse_object(text)
    }

    /// Returns the text of the value of the condition at a position.
    pub(crate) fn value(&self, position: usize) -> Option<&'a str> {
        Some(self.conditions.get(position)?.value?.get())
    }
}

/// Parses an object. serde reads a struct from an array too, whose members would be at other positions here.
fn parse_object<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Result<T, HttpError> {
    let refusal = || HttpError::invalid("each operation and condition must be a JSON object");
    if !text.trim_ascii_start().starts_with(b"{") {
        return Err(refusal());
    }
    serde_json::from_slice(text).map_err(|_array| refusal())
}

fn amount(written: Option<&RawValue>, read: Option<Amount>) -> Option<Amount> {
    let (Some(Amount::Number(_)), Some(written)) = (&read, written) else { return read };
    let text = match decimal_of(written.get()) {
        Some(decimal) => decimal.to_string(),
        // The caller refuses it.
        None => written.get().to_owned(),
    };
    Some(Amount::Text(text))
}

/// Returns the value of a JSON number, which may have an exponent; `None` if it would be rounded.
pub(crate) fn decimal_of(number: &str) -> Option<Decimal> {
    if let Ok(decimal) = number.parse() {
        return Some(decimal);
    }
    let mantissa = number.split(['e', 'E']).next()?;
    let digits = mantissa.replace(['-', '.'], "");
    let significant = digits.trim_matches('0').len();
    let float: f64 = number.parse().ok()?;
    let is_exact = significant == 0 || (significant <= f64::DIGITS as usize && float.is_normal());
    is_exact.then(|| float.to_string())?.parse().ok()
}

/// Removes the spaces between the parts of a JSON text, and changes nothing else.
fn without_spaces(json: &RawValue) -> Bytes {
    let (mut in_text, mut escaped) = (false, false);
    let keep = |byte: &u8| {
        let is_space = !in_text && matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = in_text,
            b'"' => in_text = !in_text,
            _ => {}
        }
        !is_space
    };
    json.get().bytes().filter(keep).collect::<Vec<u8>>().into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_patch_is_taken_as_it_was_written() {
        let text =
            br#"{"patch":"k","merge":{ "z" : 2.50, "a": 98765432109876543210987, "s": "a \" b" }}"#;
        let merge = Exact::of(text).unwrap().merge(&Value::Null);
        assert_eq!(merge, &br#"{"z":2.50,"a":98765432109876543210987,"s":"a \" b"}"#[..]);
        assert_eq!(
            Exact::of(br#"{"patch":"k","merge":null}"#).unwrap().merge(&json!(1)),
            &b"null"[..]
        );
        for array in ["[1.5]", r#"{"fields":{"a":[1.5,null]}}"#] {
            assert!(Exact::of(array.as_bytes()).is_err(), "{array}");
        }
    }

    #[test]
    fn amounts_keep_their_digits() {
        let text = br#"{"add":2.50,"max":1e3,"min":"7.0"}"#;
        let number = |value: Value| match value {
            Value::Number(number) => Some(Amount::Number(number)),
            _ => None,
        };
        let read = [number(json!(2.5)), number(json!(1e3)), Some(Amount::Text("7.0".into()))];
        let exact = Exact::of(text).unwrap().amounts(read);
        assert_eq!(exact, ["2.50", "1000", "7.0"].map(|text| Some(Amount::Text(text.into()))));
    }

    fn documents() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            ".{0,8}".prop_map(Value::from),
        ];
        leaf.prop_recursive(3, 16, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map(".{0,4}", inner, 0..4)
                    .prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn only_spaces_between_parts_are_left_out(document in documents()) {
            let pretty = serde_json::to_string_pretty(&document).unwrap();
            let raw = serde_json::from_str::<&RawValue>(&pretty).unwrap();
            prop_assert_eq!(without_spaces(raw), document.to_string());
        }
    }
}
