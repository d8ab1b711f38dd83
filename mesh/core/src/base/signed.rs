//! A signed value, kept as the bytes that were signed.
//!
//! Two encodings can mean the same value, so a new encoding may differ from the signed bytes. Therefore the
//! received bytes are verified, hashed, stored and passed on.

use core::fmt;
use core::marker::PhantomData;

use serde::de::{DeserializeOwned, Deserializer, Error as _};
use serde::{Deserialize, Serialize};

use super::bounded::Blob;
use super::codec;
use super::id::{Digest16, Domain, Keypair, PublicKey, Signature};

/// The largest signed value, bytes, unless its type has another limit.
pub const SIGNED_BYTES_MAX: usize = 4096;

/// A value that can be signed.
pub trait Signable: Serialize + DeserializeOwned {
    /// The purpose of the signature. It is part of the signed bytes.
    const DOMAIN: Domain;
    /// The bytes that an encoding may have beyond the `MAX` of its [`Signed`] type. The `MAX` of a released type cannot
    /// change.
    const EXTRA_BYTES: usize = 0;
}

/// The encoding of a `T` and a signature. The signature is not verified yet: see [`Signed::open`].
#[derive(Serialize, Deserialize)]
#[serde(bound(serialize = "", deserialize = "T: Signable"))]
pub struct Signed<T, const MAX: usize = SIGNED_BYTES_MAX> {
    #[serde(deserialize_with = "read_bytes::<T, MAX, _>")]
    bytes: Bytes,
    signature: Signature,
    #[serde(skip)]
    value: PhantomData<fn() -> T>,
}

type Bytes = Blob<{ codec::DECODE_BYTES_MAX }>;

fn read_bytes<'de, T: Signable, const MAX: usize, D: Deserializer<'de>>(
    from: D,
) -> Result<Bytes, D::Error> {
    let (bytes, max) = (Bytes::deserialize(from)?, MAX + T::EXTRA_BYTES);
    match bytes.len() {
        len if len > max => Err(D::Error::custom(codec::CodecError::TooLarge { len, max })),
        _ => Ok(bytes),
    }
}

/// Why a signed value was not accepted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The signature was made by another key, over other bytes, or for another purpose.
    #[error("the signature does not match")]
    Signature,
    /// The signature is right, but the bytes are no such value.
    #[error("signed, but {0}")]
    Codec(#[from] codec::CodecError),
}

impl<T: Signable, const MAX: usize> Signed<T, MAX> {
    /// Signs `value`.
    ///
    /// # Errors
    /// `TooLarge` if the encoding exceeds `MAX`.
    pub fn seal(value: &T, key: &Keypair) -> Result<Self, codec::CodecError> {
        Self::seal_with(value, &(), key)
    }

    /// Signs `value` with further fields after it. A reader that does not know them ignores them.
    pub(crate) fn seal_with(
        value: &T,
        extra_fields: &impl Serialize,
        key: &Keypair,
    ) -> Result<Self, codec::CodecError> {
        let bytes = codec::encode(&(value, extra_fields))?;
        let signature = key.sign(T::DOMAIN, &bytes);
        let too_large = codec::CodecError::TooLarge { len: bytes.len(), max: MAX + T::EXTRA_BYTES };
        let bytes = Bytes::try_from(bytes).ok().filter(|it| it.len() <= MAX + T::EXTRA_BYTES);
        let bytes = bytes.ok_or(too_large)?;
        Ok(Self { bytes, signature, value: PhantomData })
    }

    /// Whether the encoding needs the [extra bytes](Signable::EXTRA_BYTES).
    pub(crate) fn is_large(&self) -> bool {
        self.bytes.len() > MAX
    }

    /// The value, if `key` signed it.
    ///
    /// # Errors
    /// The signature does not match, or the bytes hold no such value.
    pub fn open(&self, key: &PublicKey) -> Result<T, OpenError> {
        if !key.verify(T::DOMAIN, &self.bytes, &self.signature) {
            return Err(OpenError::Signature);
        }
        Ok(codec::decode(&self.bytes)?)
    }

    /// The value, without a check of the signature. The caller needs it to find out which key should have
    /// signed.
    ///
    /// # Errors
    /// The bytes hold no such value.
    pub fn peek(&self) -> Result<T, codec::CodecError> {
        codec::decode(&self.bytes)
    }

    /// The fields of [`Signed::seal_with`], without a check of the signature. They are zero if there are none.
    pub(crate) fn peek_later<L: DeserializeOwned>(&self) -> Result<L, codec::CodecError> {
        codec::decode::<(T, L)>(&self.bytes).map(|(_, extra_fields)| extra_fields)
    }

    /// The hash of these exact bytes.
    pub fn digest(&self) -> Digest16 {
        Digest16::of(&self.bytes)
    }
}

impl<T, const MAX: usize> Clone for Signed<T, MAX> {
    fn clone(&self) -> Self {
        Self { bytes: self.bytes.clone(), signature: self.signature, value: PhantomData }
    }
}

impl<T, const MAX: usize> PartialEq for Signed<T, MAX> {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes && self.signature == other.signature
    }
}

impl<T, const MAX: usize> Eq for Signed<T, MAX> {}

impl<T, const MAX: usize> fmt::Debug for Signed<T, MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signed({:?})", Digest16::of(&self.bytes))
    }
}
