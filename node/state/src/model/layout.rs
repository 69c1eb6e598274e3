//! Derives the encoding of a record from the list of its fields.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};

use super::codec::{
    DecodeError, get_bytes, get_flags, get_i64, get_u16, get_u64, put_bytes, put_flags, put_i64, put_u64,
};

/// A value with an encoding in the log and in the catalog.
pub(crate) trait StoredField: Sized {
    fn put(&self, out: &mut BytesMut);
    fn get(input: &mut Bytes) -> Result<Self, DecodeError>;

    fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.put(&mut out);
        out.freeze()
    }
}

/// Implements [`StoredField`]. A struct is encoded as its fields in the listed order. An enum is encoded as a tag followed by the
/// fields of the variant.
macro_rules! layout {
    (struct $type:ident { $($field:tt),* }) => {
        impl $crate::model::layout::StoredField for $type {
            fn put(&self, out: &mut bytes::BytesMut) {
                $($crate::model::layout::StoredField::put(&self.$field, out);)*
            }
            fn get(input: &mut bytes::Bytes) -> Result<Self, $crate::model::codec::DecodeError> {
                Ok($type { $($field: $crate::model::layout::StoredField::get(input)?),* })
            }
        }
    };
    (enum $type:ident { $($tag:literal => $variant:ident { $($field:ident),* },)* }) => {
        impl $crate::model::layout::StoredField for $type {
            fn put(&self, out: &mut bytes::BytesMut) {
                match self {
                    $($type::$variant { $($field),* } => {
                        bytes::BufMut::put_u8(out, $tag);
                        $($crate::model::layout::StoredField::put($field, out);)*
                    })*
                }
            }
            fn get(input: &mut bytes::Bytes) -> Result<Self, $crate::model::codec::DecodeError> {
                match $crate::model::codec::get_u8(input, stringify!($type))? {
                    $($tag => Ok($type::$variant { $($field: $crate::model::layout::StoredField::get(input)?),* }),)*
                    got => Err($crate::model::codec::DecodeError::Tag { field: stringify!($type), got }),
                }
            }
        }
    };
}
pub(crate) use layout;

impl StoredField for bool {
    fn put(&self, out: &mut BytesMut) {
        put_flags(out, [*self]);
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        get_flags(input, "flag").map(|[flag]| flag)
    }
}

impl StoredField for u16 {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, u64::from(*self));
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        get_u16(input, "number")
    }
}

impl StoredField for u64 {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, *self);
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        get_u64(input, "number")
    }
}

impl StoredField for i64 {
    fn put(&self, out: &mut BytesMut) {
        put_i64(out, *self);
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        get_i64(input, "number")
    }
}

impl StoredField for Bytes {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, self);
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        get_bytes(input, "string")
    }
}

impl<T: StoredField> StoredField for Option<T> {
    fn put(&self, out: &mut BytesMut) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        bool::get(input)?.then(|| T::get(input)).transpose()
    }
}

impl<T: StoredField> StoredField for Vec<T> {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, self.len() as u64);
        self.iter().for_each(|item| item.put(out));
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        (0..u64::get(input)?).map(|_| T::get(input)).collect()
    }
}

impl<T: StoredField + Ord> StoredField for BTreeSet<T> {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, self.len() as u64);
        self.iter().for_each(|item| item.put(out));
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        (0..u64::get(input)?).map(|_| T::get(input)).collect()
    }
}

impl<K: StoredField + Ord, V: StoredField> StoredField for BTreeMap<K, V> {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, self.len() as u64);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        (0..u64::get(input)?).map(|_| Ok((K::get(input)?, V::get(input)?))).collect()
    }
}
