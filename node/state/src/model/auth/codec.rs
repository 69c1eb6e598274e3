//! The encoding of callers, auth commands and auth records.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};

use super::{AuthCommand, AuthHeader, AuthImage, Caller, KeyAccess, KeyPermission, PasswordHash, UserRecord};
use crate::model::codec::{DecodeError, get_bytes, get_flags, get_u8, get_u64, put_bytes, put_flags, put_u64};
use crate::model::kv::KeyRange;

pub(crate) trait AuthField: Sized {
    fn put(&self, out: &mut BytesMut);
    fn get(input: &mut Bytes) -> Result<Self, DecodeError>;

    fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.put(&mut out);
        out.freeze()
    }
}

/// A struct is its fields in the listed order. An enum is a tag followed by the fields of the variant.
macro_rules! layout {
    (struct $type:ident { $($field:tt),* }) => {
        impl AuthField for $type {
            fn put(&self, out: &mut BytesMut) {
                $(self.$field.put(out);)*
            }
            fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
                Ok($type { $($field: AuthField::get(input)?),* })
            }
        }
    };
    (enum $type:ident { $($tag:literal => $variant:ident { $($field:ident),* },)* }) => {
        impl AuthField for $type {
            fn put(&self, out: &mut BytesMut) {
                match self {
                    $($type::$variant { $($field),* } => {
                        out.put_u8($tag);
                        $($field.put(out);)*
                    })*
                }
            }
            fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
                match get_u8(input, stringify!($type))? {
                    $($tag => Ok($type::$variant { $($field: AuthField::get(input)?),* }),)*
                    got => Err(DecodeError::Tag { field: stringify!($type), got }),
                }
            }
        }
    };
}

layout!(struct KeyRange { key, range_end });
layout!(struct KeyPermission { access, range });
layout!(struct PasswordHash { 0 });
layout!(struct UserRecord { password, roles, tokens_from });
layout!(struct AuthHeader { is_enabled, revision, tokens_from });
layout!(struct AuthImage { is_enabled, users, roles });
layout!(enum KeyAccess { 0 => Read {}, 1 => Write {}, 2 => ReadWrite {}, });
layout!(enum Caller {
    0 => Anonymous {},
    1 => InvalidToken {},
    2 => Token { user, revision },
    3 => Certificate { user },
    4 => Delegated { roles },
    5 => System {},
});
layout!(enum AuthCommand {
    1 => Enable {},
    2 => Disable {},
    3 => AddUser { user, password },
    4 => DeleteUser { user },
    5 => SetPassword { user, password },
    6 => GrantRole { user, role },
    7 => RevokeRole { user, role },
    8 => AddRole { role },
    9 => DeleteRole { role },
    10 => GrantPermission { role, permission },
    11 => RevokePermission { role, range },
    12 => AddTokenKey { public_key },
});

impl AuthField for bool {
    fn put(&self, out: &mut BytesMut) {
        put_flags(out, [*self]);
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        get_flags(input, "auth flag").map(|[flag]| flag)
    }
}

impl AuthField for u64 {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, *self);
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        get_u64(input, "auth number")
    }
}

impl AuthField for Bytes {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, self);
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        get_bytes(input, "auth string")
    }
}

impl<T: AuthField> AuthField for Option<T> {
    fn put(&self, out: &mut BytesMut) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        bool::get(input)?.then(|| T::get(input)).transpose()
    }
}

impl AuthField for Vec<KeyPermission> {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, self.len() as u64);
        self.iter().for_each(|permission| permission.put(out));
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        (0..u64::get(input)?).map(|_| KeyPermission::get(input)).collect()
    }
}

impl AuthField for BTreeSet<Bytes> {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, self.len() as u64);
        self.iter().for_each(|name| name.put(out));
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        (0..u64::get(input)?).map(|_| Bytes::get(input)).collect()
    }
}

impl<T: AuthField> AuthField for BTreeMap<Bytes, T> {
    fn put(&self, out: &mut BytesMut) {
        put_u64(out, self.len() as u64);
        for (name, value) in self {
            name.put(out);
            value.put(out);
        }
    }
    fn get(input: &mut Bytes) -> Result<Self, DecodeError> {
        (0..u64::get(input)?).map(|_| Ok((Bytes::get(input)?, T::get(input)?))).collect()
    }
}
