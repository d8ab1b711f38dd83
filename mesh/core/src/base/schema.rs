//! The JSON schemas of the basic types that have a serialisation of their own.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};

use super::bounded::{List, Text};
use super::id::{Digest16, Epoch, MeshId, PublicKey};

macro_rules! same_as {
    ([$($generics:tt)*] $type:ty => $other:ty) => {
        impl<$($generics)*> JsonSchema for $type {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                <$other>::schema_name()
            }

            fn json_schema(generator: &mut SchemaGenerator) -> Schema {
                <$other>::json_schema(generator)
            }
        }
    };
}

same_as!([] PublicKey => String);
same_as!([] MeshId => String);
same_as!([] Digest16 => String);
same_as!([] Epoch => u64);
same_as!([const MAX: usize] Text<MAX> => String);
same_as!([T: JsonSchema, const MAX: usize] List<T, MAX> => Vec<T>);
