//! The JSON forms of fields, as etcd's gateway writes and accepts them.
//!
//! It writes 64-bit numbers as strings, bytes as base64 and enumerations by name. It also accepts plain numbers,
//! whole numbers with a fraction or an exponent, and `null` for the default.

use std::fmt::Display;
use std::str::FromStr;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Reads a value, or `null` as the default.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "a whole number, or a string")]
enum NumberOrText<T> {
    Number(T),
    Float(f64),
    Text(String),
}

/// The magnitude from which a number with a fraction or an exponent is refused. Lua rounds to 14 digits, and a watch
/// from a rounded revision would miss events.
const FLOAT_EXACT_BELOW: f64 = 1e14;

impl<T: FromStr<Err: Display>> NumberOrText<T> {
    fn whole(self) -> Result<T, String> {
        let float = match self {
            Self::Number(number) => return Ok(number),
            Self::Float(float) => float,
            Self::Text(text) => match text.parse::<T>() {
                Ok(number) => return Ok(number),
                Err(error) => text.parse().map_err(|_no_float| error.to_string())?,
            },
        };
        if float.abs() >= FLOAT_EXACT_BELOW {
            return Err(format!(
                "{float:e} is out of range or may have been rounded: send all its digits"
            ));
        }
        float
            .to_string()
            .parse()
            .map_err(|_other| format!("{float:?} is not a whole number in the range of its field"))
    }
}

pub(crate) mod number {
    use super::{Deserialize, Deserializer, Display, Error, FromStr, NumberOrText, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        number: &impl Display,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_str(number)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>, T>(from: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default + FromStr<Err: Display>,
    {
        Option::deserialize(from)?
            .map_or(Ok(T::default()), NumberOrText::whole)
            .map_err(Error::custom)
    }
}

pub(crate) mod base64 {
    use ::base64::Engine;
    use ::base64::display::Base64Display;
    use ::base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
    use bytes::Bytes;

    use super::{Deserialize, Deserializer, Error, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&Base64Display::new(bytes, &STANDARD))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        let text = Option::<String>::deserialize(from)?.unwrap_or_default();
        let text = text.trim_end_matches('=');
        let decoded =
            STANDARD_NO_PAD.decode(text).or_else(|_other_alphabet| URL_SAFE_NO_PAD.decode(text));
        decoded
            .map(Bytes::from)
            .map_err(|error| Error::custom(format!("illegal base64 data: {error}")))
    }
}

pub(crate) mod base64_list {
    use bytes::Bytes;
    use serde::Serialize;

    use super::{Deserialize, Deserializer, Serializer};

    #[derive(Serialize, Deserialize)]
    struct Item(#[serde(with = "super::base64")] Bytes);

    pub(crate) fn serialize<S: Serializer>(all: &[Bytes], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(all.iter().cloned().map(Item))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Bytes>, D::Error> {
        Ok(Vec::<Item>::deserialize(from)?.into_iter().map(|item| item.0).collect())
    }
}

/// Declares a module for each enumeration, with the names of its values from 0 on.
macro_rules! enumerations {
    ($($module:ident: $names:expr;)+) => {$(
        pub(crate) mod $module {
            use super::{Deserialize, Deserializer, Error, NumberOrText, Serializer};

            const NAMES: &[&str] = &$names;

            pub(crate) fn serialize<S: Serializer>(value: &i32, to: S) -> Result<S::Ok, S::Error> {
                match usize::try_from(*value).ok().and_then(|value| NAMES.get(value)) {
                    Some(name) => to.serialize_str(name),
                    None => to.serialize_i32(*value),
                }
            }

            pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
                match Option::deserialize(from)? {
                    None => Ok(0),
                    Some(NumberOrText::Text(text)) => {
                        let found = (0..).zip(NAMES).find(|(_, name)| **name == text);
                        let value = found.map(|(value, _)| value).or_else(|| text.parse().ok());
                        value.ok_or_else(|| Error::unknown_variant(&text, NAMES))
                    }
                    Some(number) => number.whole().map_err(Error::custom),
                }
            }
        }
    )+};
}

enumerations! {
    sort_order: ["NONE", "ASCEND", "DESCEND"];
    sort_target: ["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
    compare_result: ["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
    compare_target: ["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
    event_type: ["PUT", "DELETE"];
    filter: ["NOPUT", "NODELETE"];
    alarm_action: ["GET", "ACTIVATE", "DEACTIVATE"];
    alarm_type: ["NONE", "NOSPACE", "CORRUPT"];
}

pub(crate) mod filters {
    use serde::Serialize;

    use super::{Deserialize, Deserializer, Serializer};

    #[derive(Serialize, Deserialize)]
    struct Item(#[serde(with = "super::filter")] i32);

    pub(crate) fn serialize<S: Serializer>(all: &[i32], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(all.iter().copied().map(Item))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<i32>, D::Error> {
        let all = Option::<Vec<Item>>::deserialize(from)?.unwrap_or_default();
        Ok(all.into_iter().map(|item| item.0).collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use crate::messages::{RangeRequest, WatchResponse};

    #[test]
    fn all_forms_of_a_request_are_the_same() {
        let forms = [
            json!({"key": "+/8=", "limit": "5", "sort_order": "DESCEND", "keys_only": true}),
            json!({"key": "-_8", "limit": 5, "sortOrder": 2, "keysOnly": true, "revision": null, "other": []}),
        ];
        let [first, second] =
            forms.clone().map(|form| serde_json::from_value::<RangeRequest>(form).unwrap());
        assert_eq!(first, second);
        assert_eq!(json!(first), forms[0]);
        assert_eq!(
            json!(WatchResponse::default()),
            json!({}),
            "etcd3gw fails on `\"created\":false`"
        );
    }

    #[test]
    fn a_number_has_any_form_in_which_it_is_exact() {
        let read = |name: &str, form: &str| {
            serde_json::from_str::<RangeRequest>(&format!(r#"{{"{name}":{form}}}"#))
        };
        for form in ["100.0", "1e2", r#""1e2""#, r#""100.0""#] {
            assert_eq!(read("limit", form).unwrap().limit, 100, "{form}");
        }
        for form in ["1.0", r#""1""#] {
            assert_eq!(read("sort_order", form).unwrap().sort_order, 1, "{form}");
        }
        for form in ["30.5", r#""""#, r#""NaN""#, "1.798751722551e+15", "9223372036854775808"] {
            assert!(read("revision", form).is_err(), "{form}");
        }
    }

    proptest! {
        #[test]
        fn request_is_read_as_it_was_written(key: Vec<u8>, limit: i64, sort_target in -1..7) {
            let request = RangeRequest { key: key.into(), limit, sort_target, ..RangeRequest::default() };
            prop_assert_eq!(serde_json::from_value::<RangeRequest>(json!(request)).unwrap(), request);
        }
    }
}
