//! Binary encoding. This is the only file of the crate that uses bincode.
//!
//! Each structure on the wire or on disk is four bytes of magic (three letters and a format version), and
//! then bincode in its standard configuration through serde. So the codec can be replaced, and no public type
//! has a bincode trait. This file guards two weak points of bincode. Its limit counts numbers at their full width, so
//! it refuses records that were encoded within that limit: the length is checked here instead, on both sides. It also
//! ignores trailing bytes, so `consumed == len` is checked.
//!
//! A false length must not allocate memory. So records have no `String`, byte strings are read from the input
//! (`Blob`), and the limits of collections are at their fields, see [`bounded`].

use core::fmt;

use serde::de::{self, DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;

/// Three letters and a format version.
pub(crate) type Magic = [u8; 4];

/// Why bytes cannot be decoded, or a value cannot be encoded.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum WireError {
    /// The first four bytes name another kind or another version.
    #[error(
        "starts with {found:02x?}, this version reads {known:02x?}: another kind of record, or \
         written by a newer hedgerow; update this board"
    )]
    Format {
        /// The magic bytes that were found, padded with zeros to four bytes.
        found: [u8; 4],
        /// What this version reads.
        known: [u8; 4],
    },
    /// The encoded value is longer than its limit.
    #[error("{bytes} bytes, the limit is {bytes_max}: refuse it, or split the snapshot")]
    TooLong {
        /// Length offered.
        bytes: u64,
        /// Length allowed.
        bytes_max: u64,
    },
    /// Not decodable; the text says where the decoder stopped.
    #[error("does not decode ({why}): refuse it and ask for it again")]
    Malformed {
        /// The error of the decoder.
        why: String,
    },
    /// Decodes, but bytes are left over.
    #[error("{trailing} bytes follow the record: refuse it and ask for it again")]
    Trailing {
        /// The number of extra bytes.
        trailing: u64,
    },
}

/// Encodes `magic`, then `value`. Fails if the result has more than `LIMIT` bytes.
pub(crate) fn encode<const LIMIT: usize, T: Serialize>(
    magic: Magic,
    value: &T,
) -> Result<Vec<u8>, WireError> {
    let body = bincode::serde::encode_to_vec(value, bincode::config::standard())
        .map_err(|error| WireError::Malformed { why: error.to_string() })?;
    let bytes = [magic.as_slice(), &body].concat();
    check_length::<LIMIT>(&bytes)?;
    Ok(bytes)
}

/// The inverse of [`encode`]. Never panics, whatever the bytes.
pub(crate) fn decode<const LIMIT: usize, T: DeserializeOwned>(
    magic: Magic,
    bytes: &[u8],
) -> Result<T, WireError> {
    check_length::<LIMIT>(bytes)?;
    let Some(body) = bytes.strip_prefix(&magic) else {
        let mut found = [0; 4];
        found.iter_mut().zip(bytes).for_each(|(to, from)| *to = *from);
        return Err(WireError::Format { found, known: magic });
    };
    let config = bincode::config::standard();
    let (value, consumed) = bincode::serde::borrow_decode_from_slice(body, config)
        .map_err(|error| WireError::Malformed { why: error.to_string() })?;
    match body.len() - consumed {
        0 => Ok(value),
        trailing => Err(WireError::Trailing { trailing: trailing as u64 }),
    }
}

/// For `#[serde(deserialize_with)]`: a `Vec` that refuses element `MAX + 1` *while* decoding, so that a false
/// count cannot allocate memory.
pub(crate) fn bounded<'de, D, T, const MAX: usize>(from: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    bounded_with_parts::<D, T, MAX>(from, |_| 0, 0)
}

/// As [`bounded`], for elements that hold collections. All elements together may have `parts_max` parts.
pub(crate) fn bounded_with_parts<'de, D, T, const MAX: usize>(
    from: D,
    parts_of: fn(&T) -> usize,
    parts_max: usize,
) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    struct Bounded<T, const MAX: usize> {
        parts_of: fn(&T) -> usize,
        parts_max: usize,
    }

    impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for Bounded<T, MAX> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {MAX} elements")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Vec<T>, A::Error> {
            let (mut all, mut parts) = (Vec::new(), 0_usize);
            while let Some(element) = seq.next_element::<T>()? {
                if all.len() == MAX {
                    return Err(de::Error::invalid_length(MAX + 1, &self));
                }
                parts += (self.parts_of)(&element);
                if parts > self.parts_max {
                    let why = format!("more than {} nested elements", self.parts_max);
                    return Err(de::Error::custom(why));
                }
                all.push(element);
            }
            Ok(all)
        }
    }

    from.deserialize_seq(Bounded::<T, MAX> { parts_of, parts_max })
}

fn check_length<const LIMIT: usize>(bytes: &[u8]) -> Result<(), WireError> {
    if bytes.len() > LIMIT {
        return Err(WireError::TooLong { bytes: bytes.len() as u64, bytes_max: LIMIT as u64 });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Few {
        #[serde(deserialize_with = "bounded::<_, _, 3>")]
        all: Vec<u16>,
    }

    const MAGIC: Magic = *b"TST\x01";

    #[test]
    fn trailing_bytes_and_foreign_magic_are_refused() {
        let bytes = encode::<64, _>(MAGIC, &Few { all: vec![1, 2, 3] }).unwrap();
        assert_eq!(decode::<64, Few>(MAGIC, &bytes).unwrap().all, [1, 2, 3]);
        let longer = [bytes.as_slice(), &[0]].concat();
        assert_eq!(decode::<64, Few>(MAGIC, &longer), Err(WireError::Trailing { trailing: 1 }));
        let foreign = decode::<64, Few>(*b"TST\x02", &bytes);
        assert!(matches!(foreign, Err(WireError::Format { found: MAGIC, .. })));
    }

    #[test]
    fn one_element_too_many_is_refused() {
        let bytes = encode::<64, _>(MAGIC, &Few { all: vec![1, 2, 3, 4] }).unwrap();
        assert!(matches!(decode::<64, Few>(MAGIC, &bytes), Err(WireError::Malformed { .. })));
    }

    #[test]
    fn nested_elements_share_one_limit() {
        fn four_in_all<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Few>, D::Error> {
            bounded_with_parts::<D, Few, 3>(from, |few| few.all.len(), 4)
        }
        #[derive(Deserialize)]
        struct Nested {
            #[serde(deserialize_with = "four_in_all")]
            all: Vec<Few>,
        }
        let decoded = |last: usize| {
            let all = vec![Few { all: vec![1; 3] }, Few { all: vec![1; last] }];
            decode::<64, Nested>(MAGIC, &encode::<64, _>(MAGIC, &all).unwrap())
        };
        assert_eq!(decoded(1).unwrap().all.len(), 2);
        assert!(matches!(decoded(2), Err(WireError::Malformed { .. })));
    }

    #[test]
    fn whatever_is_encoded_can_be_decoded() {
        let small_numbers = vec![1_u64; 59];
        let bytes = encode::<64, _>(MAGIC, &small_numbers).unwrap();
        assert_eq!(decode::<64, Vec<u64>>(MAGIC, &bytes), Ok(small_numbers));
    }

    #[test]
    fn a_false_length_allocates_nothing() {
        let bytes = encode::<64, _>(MAGIC, &(u64::MAX >> 2)).unwrap();
        let decoded = decode::<64, crate::path::Blob>(MAGIC, &bytes);
        assert!(matches!(decoded, Err(WireError::Malformed { .. })));
    }

    #[test]
    fn the_limit_holds_on_both_sides() {
        let long = Few { all: vec![9; 80] };
        assert!(matches!(encode::<64, _>(MAGIC, &long), Err(WireError::TooLong { .. })));
        assert!(matches!(decode::<64, Few>(MAGIC, &[0; 65]), Err(WireError::TooLong { .. })));
    }
}
