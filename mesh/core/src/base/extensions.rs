//! Tagged extensions: how specifications, orders and placement tables gain fields from wire version 5 on.
//!
//! A board keeps the bytes of an extension that it does not know, so hashes and signatures stay valid when the board
//! encodes the value again. An empty list is not written. See docs/design/architecture.md, "Extending a format".

use serde::{Deserialize, Serialize};

use super::bounded::{Blob, List};
use crate::wire::{WIRE_EXTENSIONS, WIRE_VERSION};

/// The most extensions in one list.
pub const TAGS_MAX: usize = 32;
/// The most bytes in all extensions of one list together.
pub const PAYLOAD_BYTES_MAX: usize = 16 * 1024;

/// Identifies an extension, and says whether a board may ignore it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tag {
    number: u16,
    /// The wire version that a reader must speak. None: readers may ignore the extension.
    required_wire: Option<u16>,
}

impl Tag {
    /// The tag of an extension that boards may ignore.
    pub const fn optional(number: u16) -> Self {
        Self { number, required_wire: None }
    }

    /// The tag of an extension that boards must understand. `wire` is the wire version that introduces it.
    ///
    /// # Panics
    /// `wire` is below 6. Boards of wire version 5 know no tag, and would accept this one.
    pub const fn required(number: u16, wire: u16) -> Self {
        assert!(wire > WIRE_EXTENSIONS, "a required extension needs a new wire version");
        Self { number, required_wire: Some(wire) }
    }
}

/// A list of extensions, sorted by the numbers of their tags.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "Entries")]
pub struct Extensions(Entries);

type Entries = List<(Tag, Blob<PAYLOAD_BYTES_MAX>), TAGS_MAX>;

/// Why a list of extensions is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExtensionError {
    /// The required extension with this number comes from a later release.
    #[error(
        "this version of Hedgerow does not understand a required setting (extension {0}): update Hedgerow on all boards"
    )]
    Unsupported(u16),
    /// The list exceeds a limit.
    #[error("at most {TAGS_MAX} extensions with {PAYLOAD_BYTES_MAX} bytes in total are allowed")]
    TooLarge,
    /// The tags are out of order, or one occurs twice.
    #[error("the tags of the extensions are repeated or not sorted")]
    Unsorted,
}

impl Extensions {
    /// Whether the list has no extension.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The payload of an extension.
    pub fn get(&self, tag: Tag) -> Option<&[u8]> {
        self.0.iter().find(|(other, _)| other.number == tag.number).map(|(_, bytes)| &bytes[..])
    }

    /// Adds or replaces an extension. `None` removes it.
    ///
    /// # Errors
    /// `TooLarge`. The list then stays unchanged.
    pub fn set(&mut self, tag: Tag, payload: Option<Vec<u8>>) -> Result<(), ExtensionError> {
        let mut entries = self.0.to_vec();
        entries.retain(|(other, _)| other.number != tag.number);
        if let Some(payload) = payload {
            entries.push((tag, payload.try_into().map_err(|_| ExtensionError::TooLarge)?));
        }
        entries.sort_by_key(|(tag, _)| tag.number);
        *self = Entries::try_from(entries).map_err(|_| ExtensionError::TooLarge)?.try_into()?;
        Ok(())
    }

    /// The wire version that every member must speak. Boards below version 5 would drop even an optional extension, and
    /// then compute other hashes. 0: the list is empty.
    pub(crate) fn wire_version(&self) -> u16 {
        let needed = self.0.iter().map(|(tag, _)| tag.required_wire.unwrap_or(0));
        needed.max().map_or(0, |wire| wire.max(WIRE_EXTENSIONS))
    }

    /// Checks that this release understands every required extension.
    ///
    /// # Errors
    /// `Unsupported`.
    pub fn check(&self) -> Result<(), ExtensionError> {
        let is_too_new = |tag: &Tag| tag.required_wire.is_some_and(|wire| wire > WIRE_VERSION);
        let unknown = self.0.iter().map(|(tag, _)| *tag).find(is_too_new);
        unknown.map_or(Ok(()), |tag| Err(ExtensionError::Unsupported(tag.number)))
    }
}

impl TryFrom<Entries> for Extensions {
    type Error = ExtensionError;

    fn try_from(entries: Entries) -> Result<Self, ExtensionError> {
        if entries.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() > PAYLOAD_BYTES_MAX {
            return Err(ExtensionError::TooLarge);
        }
        if !entries.is_sorted_by(|(one, _), (next, _)| one.number < next.number) {
            return Err(ExtensionError::Unsorted);
        }
        Ok(Self(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::codec;

    #[test]
    fn an_extension_can_be_added_replaced_and_removed() {
        let (mut list, [one, two]) = (Extensions::default(), [1, 2].map(Tag::optional));
        for (tag, byte) in [(two, 1), (one, 2), (two, 3)] {
            list.set(tag, Some(vec![byte])).unwrap();
        }
        let too_large = list.set(two, Some(vec![0; PAYLOAD_BYTES_MAX]));
        assert_eq!(too_large, Err(ExtensionError::TooLarge));
        list.set(one, None).unwrap();
        assert_eq!((list.get(one), list.get(two)), (None, Some(&[3][..])));
    }

    #[test]
    fn a_list_that_is_unsorted_or_too_large_cannot_be_decoded() {
        let decodes = |numbers: &[u16], len: usize| {
            let entries = numbers.iter().map(|number| (Tag::optional(*number), vec![1_u8; len]));
            codec::decode::<Extensions>(&codec::encode(&Vec::from_iter(entries)).unwrap()).is_ok()
        };
        assert!(decodes(&[1, 2], PAYLOAD_BYTES_MAX / 2));
        assert!(!decodes(&[1, 2], PAYLOAD_BYTES_MAX / 2 + 1));
        assert!(!decodes(&[2, 1], 1) && !decodes(&[1, 1], 1));
        assert!(!decodes(&Vec::from_iter(0..=TAGS_MAX as u16), 1));
    }
}
