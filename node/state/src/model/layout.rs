//! Derives the encoding of a record from the list of its fields.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};

use super::codec::{
    Result, get_bytes, get_flags, get_i64, get_len, get_u16, get_u64, put_bytes, put_flags, put_i64, put_u64,
};

/// A value with an encoding in the log and in the catalog.
pub(crate) trait StoredField: Sized {
    fn put(&self, out: &mut BytesMut);
    /// Decodes a value. `field` names the value in errors.
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self>;

    fn get(input: &mut Bytes) -> Result<Self> {
        Self::get_field(input, "record")
    }

    fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.put(&mut out);
        out.freeze()
    }
}

/// Implements [`StoredField`]. A struct is encoded as its fields in the listed order. An enum is encoded as a tag
/// followed by the fields of the variant.
///
/// - `field as module` encodes a field with the `put` and `get` functions of a module, such as [`bounded`].
/// - `flags [a, b]` appends boolean fields that share one byte.
/// - `omitting [a]` names fields that are not stored. They are decoded as their default values.
/// - `put |out| { .. } get |input| { .. }` adds match arms for the variants whose encoding is irregular.
macro_rules! layout {
    (struct $type:ident { $($field:tt $(as $codec:ident)?),* $(,)? } $(flags [$($flag:ident),*])? $(omitting [$($omitted:ident),*])?) => {
        impl $crate::model::layout::StoredField for $type {
            fn put(&self, out: &mut bytes::BytesMut) {
                $(layout!(@put $($codec)?)(&self.$field, out);)*
                $($crate::model::codec::put_flags(out, [$(self.$flag),*]);)?
            }
            fn get_field(input: &mut bytes::Bytes, _: &'static str) -> $crate::model::codec::Result<Self> {
                let value = $type {
                    $($field: layout!(@get $($codec)?)(input, stringify!($field))?,)*
                    $($($flag: false,)*)?
                    $($($omitted: Default::default(),)*)?
                };
                $(
                    let [$($flag),*] = $crate::model::codec::get_flags(input, concat!(stringify!($type), " flags"))?;
                    let value = $type { $($flag,)* ..value };
                )?
                Ok(value)
            }
        }
    };
    (
        enum $type:ident { $($tag:tt => $variant:ident
            $({ $($field:ident $(as $codec:ident)?),* })? $(($inner:ident $(as $inner_codec:ident)?))?),* $(,)? }
        $(put |$out:ident| { $($value:pat => $put:expr,)* } get |$input:ident| { $($other:pat => $get:expr,)* })?
    ) => {
        impl $crate::model::layout::StoredField for $type {
            fn put(&self, out: &mut bytes::BytesMut) {
                $(let $out = &mut *out;)?
                match self {
                    $($($value => $put,)*)?
                    $($type::$variant $({ $($field),* })? $(($inner))? => {
                        bytes::BufMut::put_u8(out, $tag);
                        $($(layout!(@put $($codec)?)($field, out);)*)?
                        $(layout!(@put $($inner_codec)?)($inner, out);)?
                    })*
                }
            }
            fn get_field(input: &mut bytes::Bytes, _: &'static str) -> $crate::model::codec::Result<Self> {
                let tag = $crate::model::codec::get_u8(input, stringify!($type))?;
                $(let $input = &mut *input;)?
                Ok(match tag {
                    $($($other => $get,)*)?
                    $($tag => $type::$variant
                        $({ $($field: layout!(@get $($codec)?)(input, stringify!($field))?),* })?
                        $((layout!(@get $($inner_codec)?)(input, stringify!($inner))?))?,)*
                    got => return Err($crate::model::codec::DecodeError::Tag { field: stringify!($type), got }),
                })
            }
        }
    };
    (@put) => { $crate::model::layout::StoredField::put };
    (@get) => { $crate::model::layout::StoredField::get_field };
    (@put $codec:ident) => { $codec::put };
    (@get $codec:ident) => { $codec::get };
}
pub(crate) use layout;

impl StoredField for bool {
    fn put(&self, out: &mut BytesMut) {
        put_flags(out, [*self]);
    }
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self> {
        get_flags(input, field).map(|[flag]| flag)
    }
}

impl StoredField for u16 {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, u64::from(*self));
    }
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self> {
        get_u16(input, field)
    }
}

impl StoredField for u64 {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, *self);
    }
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self> {
        get_u64(input, field)
    }
}

impl StoredField for i64 {
    fn put(&self, out: &mut BytesMut) {
        put_i64(out, *self);
    }
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self> {
        get_i64(input, field)
    }
}

impl StoredField for Bytes {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, self);
    }
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self> {
        get_bytes(input, field)
    }
}

/// Decoding replaces invalid UTF-8.
impl StoredField for String {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, self.as_bytes());
    }
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self> {
        Ok(String::from_utf8_lossy(&get_bytes(input, field)?).into_owned())
    }
}

impl<T: StoredField> StoredField for Option<T> {
    fn put(&self, out: &mut BytesMut) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self> {
        bool::get_field(input, field)?.then(|| T::get_field(input, field)).transpose()
    }
}

impl<T: StoredField> StoredField for Vec<T> {
    fn put(&self, out: &mut BytesMut) {
        bounded::put(self, out);
    }
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self> {
        (0..u64::get_field(input, field)?).map(|_| T::get_field(input, field)).collect()
    }
}

impl<T: StoredField + Ord> StoredField for BTreeSet<T> {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, self.len() as u64);
        self.iter().for_each(|item| item.put(out));
    }
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self> {
        (0..u64::get_field(input, field)?).map(|_| T::get_field(input, field)).collect()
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
    fn get_field(input: &mut Bytes, field: &'static str) -> Result<Self> {
        (0..u64::get_field(input, field)?)
            .map(|_| Ok((K::get_field(input, field)?, V::get_field(input, field)?)))
            .collect()
    }
}

/// A list with the same bytes as a `Vec`, whose decoder rejects more than `LIST_LEN_MAX` elements.
pub(crate) mod bounded {
    use super::{Bytes, BytesMut, Result, StoredField, get_len, put_u64};

    pub(crate) fn put<T: StoredField>(list: &[T], out: &mut BytesMut) {
        put_u64(out, list.len() as u64);
        list.iter().for_each(|item| item.put(out));
    }

    pub(crate) fn get<T: StoredField>(input: &mut Bytes, field: &'static str) -> Result<Vec<T>> {
        (0..get_len(input, field)?).map(|_| T::get_field(input, field)).collect()
    }
}
