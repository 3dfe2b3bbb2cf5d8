//! Decimal numbers as text, added exactly.
//!
//! Promises: an accepted number is stored exactly, with up to 38 digits, of which up to 18 follow
//! the decimal point. A sum that does not fit is an error, never a rounded number. The sum has as
//! many decimal places as the operand with more of them. Exponents such as `1e3` are rejected, so
//! that a counter keeps its notation.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Most digits after the decimal point.
const SCALE_MAX: u8 = 18;

/// A decimal number: `units / 10^scale`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "(i128, u8)", into = "(i128, u8)")]
pub struct Decimal {
    units: i128,
    scale: u8,
}

/// Why a text is not an accepted number, or a sum cannot be represented.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NumberError {
    /// Not `[-]digits[.digits]`.
    #[error("it is not a decimal number such as -12 or 3.50")]
    Malformed,
    /// Too many digits.
    #[error("it has more than 38 digits, or more than 18 behind the point")]
    TooLong,
}

impl Decimal {
    /// Zero: the value of a missing key.
    pub const ZERO: Self = Self { units: 0, scale: 0 };

    /// Parses the text of a value.
    ///
    /// # Errors
    ///
    /// See [`NumberError`].
    pub fn parse(text: &[u8]) -> Result<Self, NumberError> {
        let (negative, digits) = match text.split_first() {
            Some((b'-', rest)) => (true, rest),
            _ => (false, text),
        };
        let (mut units, mut scale, mut point, mut last) = (0_i128, 0_u8, false, b'.');
        for &byte in digits {
            match byte {
                b'0'..=b'9' => {
                    let next =
                        units.checked_mul(10).and_then(|u| u.checked_add((byte - b'0').into()));
                    units = next.ok_or(NumberError::TooLong)?;
                    scale += u8::from(point);
                    if scale > SCALE_MAX {
                        return Err(NumberError::TooLong);
                    }
                }
                b'.' if !point && last != b'.' => point = true,
                _ => return Err(NumberError::Malformed),
            }
            last = byte;
        }
        // An empty text, or a decimal point without digits after it.
        if last == b'.' {
            return Err(NumberError::Malformed);
        }
        Ok(Self { units: if negative { -units } else { units }, scale })
    }

    /// Returns the sum.
    ///
    /// # Errors
    ///
    /// When it has too many digits.
    pub fn plus(self, other: Self) -> Result<Self, NumberError> {
        let scale = self.scale.max(other.scale);
        let (a, b) = (self.at_scale(scale), other.at_scale(scale));
        let sum = a.zip(b).and_then(|(a, b)| a.checked_add(b));
        // `i128::MIN` has no positive counterpart, so negating and formatting it would fail.
        let units = sum.filter(|units| *units != i128::MIN).ok_or(NumberError::TooLong)?;
        Ok(Self { units, scale })
    }

    /// Compares the values, regardless of their decimal places.
    pub fn compare(self, other: Self) -> Ordering {
        let scale = self.scale.max(other.scale);
        match (self.at_scale(scale), other.at_scale(scale)) {
            (Some(a), Some(b)) => a.cmp(&b),
            // Only the number with fewer decimal places is scaled up. If that overflows, it is
            // beyond every value that the other can have.
            (None, _) => self.units.cmp(&0),
            (_, None) => 0.cmp(&other.units),
        }
    }

    fn at_scale(self, scale: u8) -> Option<i128> {
        let factor = 10_i128.checked_pow(u32::from(scale.checked_sub(self.scale)?))?;
        self.units.checked_mul(factor)
    }
}

impl FromStr for Decimal {
    type Err = NumberError;

    fn from_str(text: &str) -> Result<Self, NumberError> {
        Self::parse(text.as_bytes())
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.units < 0 { "-" } else { "" };
        let one = 10_u128.pow(u32::from(self.scale));
        let (whole, part) = (self.units.unsigned_abs() / one, self.units.unsigned_abs() % one);
        if self.scale == 0 {
            write!(f, "{sign}{whole}")
        } else {
            write!(f, "{sign}{whole}.{part:0width$}", width = usize::from(self.scale))
        }
    }
}

impl From<Decimal> for (i128, u8) {
    fn from(number: Decimal) -> Self {
        (number.units, number.scale)
    }
}

impl TryFrom<(i128, u8)> for Decimal {
    type Error = NumberError;

    fn try_from((units, scale): (i128, u8)) -> Result<Self, NumberError> {
        if scale > SCALE_MAX || units == i128::MIN {
            return Err(NumberError::TooLong);
        }
        Ok(Self { units, scale })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn number(text: &str) -> Decimal {
        text.parse().unwrap()
    }

    #[test]
    fn numbers_are_written_as_they_were_read() {
        for text in ["0", "7", "-7", "3.50", "-0.05", "170141183460469231731687303715884105727"] {
            assert_eq!(number(text).to_string(), text);
        }
    }

    #[test]
    fn invalid_numbers_are_refused() {
        for text in ["", "-", ".5", "5.", "1e3", "+1", " 1", "1 ", "0x1", "--1", "1.2.3", "-.5"] {
            assert_eq!(text.parse::<Decimal>(), Err(NumberError::Malformed), "{text}");
        }
        for text in ["999999999999999999999999999999999999999", "0.1234567890123456789"] {
            assert_eq!(text.parse::<Decimal>(), Err(NumberError::TooLong), "{text}");
        }
    }

    #[test]
    fn sums_keep_the_finer_digits_and_never_round() {
        let sum = |a: &str, b: &str| number(a).plus(number(b)).map(|sum| sum.to_string());
        assert_eq!(sum("1.50", "0.5"), Ok("2.00".to_owned()));
        assert_eq!(sum("0.1", "0.2"), Ok("0.3".to_owned()));
        assert_eq!(sum("5", "-7"), Ok("-2".to_owned()));
        let max = "170141183460469231731687303715884105727";
        assert_eq!(sum(max, "1"), Err(NumberError::TooLong));
        assert_eq!(sum(max, "0.1"), Err(NumberError::TooLong));
        assert_eq!(sum(&format!("-{max}"), "-1"), Err(NumberError::TooLong));
    }

    #[test]
    fn numbers_compare_by_value_at_any_scale() {
        let max = number("170141183460469231731687303715884105727");
        let least = number("-170141183460469231731687303715884105727");
        let fine = number("0.000000000000000001");
        assert_eq!(max.compare(fine), Ordering::Greater);
        assert_eq!(fine.compare(max), Ordering::Less);
        assert_eq!(least.compare(fine), Ordering::Less);
        assert_eq!(fine.compare(least), Ordering::Greater);
        assert_eq!(number("1.0").compare(number("1")), Ordering::Equal);
    }

    proptest! {
        #[test]
        fn integers_add_and_compare_as_integers_do(a: i64, b: i64) {
            let (x, y) = (number(&a.to_string()), number(&b.to_string()));
            let sum = i128::from(a) + i128::from(b);
            prop_assert_eq!(x.plus(y).unwrap().to_string(), sum.to_string());
            prop_assert_eq!(x.compare(y), a.cmp(&b));
        }

        #[test]
        fn any_bytes_are_a_number_or_none(bytes: Vec<u8>, units: i128, scale: u8) {
            if let Ok(number) = Decimal::parse(&bytes) {
                prop_assert_eq!(number.compare(number), Ordering::Equal);
            }
            if let Ok(number) = Decimal::try_from((units, scale)) {
                prop_assert!(number.plus(Decimal::ZERO).is_ok_and(|sum| sum == number));
                prop_assert_eq!(number.to_string().parse(), Ok(number));
            }
        }
    }
}
