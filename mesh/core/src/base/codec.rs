//! The codec turns values into bytes and back. It is the only file of this crate that names bincode.
//!
//! bincode's standard configuration is a simple published format (variable-length integers, little endian),
//! so another crate could replace it. The codec guards against two weak points of bincode. Its limit does not
//! hold for encoding. And it accepts integers that are longer than needed, so two encodings can mean one
//! value: signatures and hashes are checked over the bytes that were received, never over a new encoding.
//!
//! A value may grow at its end. A reader ignores the bytes after the fields that it knows, and reads zeros for the
//! fields that an older writer did not know. So a new field goes to the end, and its zero value (0, `None`, empty, the
//! first variant) means "absent". See docs/design/architecture.md, "Compatibility".

use bincode::de::read::Reader;
use bincode::error::DecodeError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The most that one decode may allocate, bytes, whatever lengths the input claims.
pub const DECODE_BYTES_MAX: usize = 256 * 1024;

/// The number of zero bytes that a reader appends to its input. The zeros stand for fields that an older writer did not
/// know.
pub const GROWTH_BYTES_MAX: usize = 256;

/// The bytes do not hold the expected value.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The bytes are not an encoding of such a value.
    #[error("malformed: {0}")]
    Malformed(String),
    /// The value is larger than a frame.
    #[error("{len} bytes, the limit is {max}")]
    TooLarge {
        /// The length in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
}

/// Encodes `value`.
///
/// # Errors
/// `TooLarge` if the result would not fit a frame.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let bytes = bincode::serde::encode_to_vec(value, bincode::config::standard())
        .map_err(|error| CodecError::Malformed(error.to_string()))?;
    if bytes.len() > DECODE_BYTES_MAX {
        return Err(CodecError::TooLarge { len: bytes.len(), max: DECODE_BYTES_MAX });
    }
    Ok(bytes)
}

/// Decodes the value at the start of `bytes`. An older or a newer version may have written it.
///
/// # Errors
/// `Malformed` or `TooLarge`. It never panics, and never allocates more than the limit.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    if bytes.len() > DECODE_BYTES_MAX {
        return Err(CodecError::TooLarge { len: bytes.len(), max: DECODE_BYTES_MAX });
    }
    let config = bincode::config::standard().with_limit::<DECODE_BYTES_MAX>();
    // Every version writes at least one byte, so an empty file or body is corrupt.
    let zeros = if bytes.is_empty() { 0 } else { GROWTH_BYTES_MAX };
    let reader = ZeroPadded { rest: bytes, zeros };
    bincode::serde::decode_from_reader(reader, config)
        .map_err(|error| CodecError::Malformed(error.to_string()))
}

/// The body of `serialize` for a struct with several optional trailing fields. `skip_serializing_if` sees one field
/// only, so a later field would be written at the position of a skipped field.
macro_rules! serialize_fields {
    ($value:expr, $to:expr, $name:literal; $($always:ident),*; $($last:ident if $is_written:expr),*) => {{
        use serde::ser::SerializeStruct as _;
        let Self { $($always,)* $($last,)* } = $value;
        let count = [$(stringify!($always)),*].len() $(+ usize::from($is_written))*;
        let mut fields = $to.serialize_struct($name, count)?;
        $(fields.serialize_field(stringify!($always), $always)?;)*
        $(if $is_written {
            fields.serialize_field(stringify!($last), $last)?;
        })*
        fields.end()
    }};
}
pub(crate) use serialize_fields;

/// Zero padding between a value that can gain fields and the next value. Absent fields of the first value are read from
/// the padding.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Gap;

impl Serialize for Gap {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeTuple as _;
        let mut bytes = to.serialize_tuple(GROWTH_BYTES_MAX + 1)?;
        (0..GROWTH_BYTES_MAX).try_for_each(|_| bytes.serialize_element(&0_u8))?;
        bytes.serialize_element(&u8::MAX)?;
        bytes.end()
    }
}

impl<'de> serde::Deserialize<'de> for Gap {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_tuple(GROWTH_BYTES_MAX + 1, Self)
    }
}

impl<'de> serde::de::Visitor<'de> for Gap {
    type Value = Self;

    fn expecting(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("zeros, and the end of a gap")
    }

    fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut bytes: A) -> Result<Self, A::Error> {
        loop {
            match bytes.next_element::<u8>()? {
                Some(0) => {}
                Some(u8::MAX) => return Ok(self),
                _ => return Err(serde::de::Error::custom("there is no gap")),
            }
        }
    }
}

/// Reads the input, followed by zero padding. The padding is read only one byte at a time, because an absent value is
/// one zero byte. A longer read means that a text or a number was truncated. (So a new field cannot be a float.)
struct ZeroPadded<'a> {
    rest: &'a [u8],
    zeros: usize,
}

impl Reader for ZeroPadded<'_> {
    fn read(&mut self, into: &mut [u8]) -> Result<(), DecodeError> {
        if let Some((read, rest)) = self.rest.split_at_checked(into.len()) {
            into.copy_from_slice(read);
            self.rest = rest;
            return Ok(());
        }
        match into {
            [byte] if self.zeros > 0 => {
                self.zeros -= 1;
                *byte = 0;
                Ok(())
            }
            _ => Err(DecodeError::UnexpectedEnd { additional: into.len() - self.rest.len() }),
        }
    }

    fn peek_read(&mut self, len: usize) -> Option<&[u8]> {
        self.rest.get(..len)
    }

    fn consume(&mut self, len: usize) {
        self.rest = self.rest.get(len..).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct First {
        name: String,
        number: u64,
    }

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Second {
        name: String,
        number: u64,
        labels: Vec<String>,
        limit: Option<u64>,
    }

    #[test]
    fn an_older_reader_ignores_new_fields_and_a_newer_one_reads_them_as_not_given() {
        let (name, number) = ("kv".to_owned(), 70_000);
        let labels = vec!["site=barn".to_owned()];
        let newer = Second { name: name.clone(), number, labels, limit: Some(3) };
        let older = First { name: name.clone(), number };
        assert_eq!(decode(&encode(&newer).unwrap()), Ok(First { name: name.clone(), number }));
        let read = Second { name, number, labels: vec![], limit: None };
        assert_eq!(decode(&encode(&older).unwrap()), Ok(read));
    }

    #[test]
    fn a_field_that_was_cut_in_two_is_malformed() {
        let value = First { name: "kv".to_owned(), number: 70_000 };
        let bytes = encode(&value).unwrap();
        // The text has 3 bytes with its length, and the number has 5.
        for cut in [0, 1, 2, 4, bytes.len() - 1] {
            let read = decode::<First>(&bytes[..cut]);
            assert!(matches!(read, Err(CodecError::Malformed(_))), "{cut}: {read:?}");
        }
    }
}
