//! Encodes a value as JSON, unless its reader would get another value or none.
//!
//! serde_json writes `null` for NaN, for infinity and for `Some(None)`, and it writes deeper nesting than it reads.

use serde::ser::{self, Error as _};
use serde::{Serialize, Serializer};
use serde_json::{Error, Result};

/// The deepest nesting of arrays and objects that serde_json reads.
const DEPTH_MAX: usize = 127;

pub fn to_json<T: Serialize + ?Sized>(value: &T) -> Result<String> {
    let json = serde_json::to_string(value)?;

    // Most values need neither check.
    if json.contains("null") {
        value.serialize(FindLoss)?;
    }
    if json.len() > 2 * DEPTH_MAX && is_too_deep(&json) {
        return Err(Error::custom("the value has more than 127 levels: make it flatter"));
    }
    Ok(json)
}

fn is_too_deep(json: &str) -> bool {
    let (mut depth, mut is_in_text) = (0_usize, false);
    let mut bytes = json.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_text = !is_in_text,
            b'[' | b'{' if !is_in_text && depth == DEPTH_MAX => return true,
            b'[' | b'{' if !is_in_text => depth += 1,
            b']' | b'}' if !is_in_text => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    false
}

/// Fails at a part of a value that becomes `null` although it is something else. It returns whether a value is `null`.
struct FindLoss;

/// Methods for values that JSON keeps as they are.
macro_rules! plain {
    ($is_null:literal: $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<bool> {
            Ok($is_null)
        }
    )*};
}

/// Methods that begin a value with parts.
macro_rules! compound {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<Self> {
            Ok(self)
        }
    )*};
}

/// The traits that take those parts.
macro_rules! parts {
    ($($name:ident { $($method:ident($($argument:ty),*))* })*) => {$(
        impl ser::$name for FindLoss {
            type Ok = bool;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $argument,)* part: &T) -> Result<()> {
                part.serialize(FindLoss).map(drop)
            })*

            fn end(self) -> Result<bool> {
                Ok(false)
            }
        }
    )*};
}

type Name = &'static str;

impl Serializer for FindLoss {
    type Ok = bool;
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    plain! { true: serialize_none() serialize_unit() serialize_unit_struct(Name) }
    plain! { false:
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_unit_variant(Name, u32, Name)
    }
    compound! {
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(Name, usize) serialize_tuple_variant(Name, u32, Name, usize)
        serialize_struct(Name, usize) serialize_struct_variant(Name, u32, Name, usize)
    }

    fn serialize_f32(self, number: f32) -> Result<bool> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<bool> {
        if number.is_finite() {
            return Ok(false);
        }
        Err(Error::custom(format!("JSON has no form for the number {number}: send `None` instead")))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<bool> {
        if value.serialize(self)? {
            return Err(Error::custom(
                "`Some` of a null would arrive as `None`: use an enum instead",
            ));
        }
        Ok(false)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Result<bool> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> Result<bool> {
        value.serialize(self).map(|_| false)
    }
}

parts! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(Name) }
    SerializeStructVariant { serialize_field(Name) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn each_finite_number_arrives_with_all_its_bits() {
        let mut bits = 1_u64;
        for _ in 0..20_000 {
            bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            for number in [f64::from_bits(bits), (bits >> 40) as f64 / 997.0] {
                let read = to_json(&number).map(|it| serde_json::from_str::<f64>(&it).unwrap());
                assert_eq!(
                    read.ok().map(f64::to_bits),
                    number.is_finite().then(|| number.to_bits())
                );
            }
        }
    }

    #[test]
    fn a_value_that_would_become_null_is_refused() {
        to_json(&BTreeMap::from([("a", vec![(1, Some(f32::INFINITY))])])).unwrap_err();
        to_json(&Ok::<_, ()>(f64::NAN)).unwrap_err();
        to_json(&Some(None::<u8>)).unwrap_err();
        assert_eq!(to_json(&(None::<f64>, Some([()]), "null")).unwrap(), r#"[null,[null],"null"]"#);
    }

    #[test]
    fn exactly_the_values_that_are_too_deep_to_read_are_refused() {
        let mut value = json!("\"[[{{");
        for _ in 0..130 {
            value = json!([value]);
            let is_readable = serde_json::from_str::<Value>(&value.to_string()).is_ok();
            assert_eq!(to_json(&value).is_ok(), is_readable);
        }
    }
}
