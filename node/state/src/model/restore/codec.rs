//! The encoding of restore commands in the log, and of the uploaded parts of a backup in the catalog.

use bytes::{BufMut, Bytes, BytesMut};

use super::{ImageSource, RestoreCommand, RestoreImage, RestorePlan, SourceLabel};
use crate::model::codec::{
    DecodeError, get_bytes, get_flags, get_i64, get_u64, put_bytes, put_flags, put_i64, put_u64,
};
use crate::model::history::RestoreStamp;
use crate::model::layout::layout;
use crate::model::version::{KeyValue, KeyValueFields};

/// The setting name under which users and roles are encoded. No real setting can have this name. Encoding them as a
/// setting means that a part without users and roles keeps the format of version 0.2.
const AUTH_SETTING: &[u8] = b"";
/// The setting name under which the description of the backup is encoded. No real setting can have this name.
const LABEL_SETTING: &[u8] = b"\0label";

impl SourceLabel {
    pub(crate) fn encode(&self) -> Bytes {
        [&self.time_us.to_le_bytes()[..], self.name.as_bytes()].concat().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<SourceLabel> {
        let (time, name) = bytes.split_first_chunk()?;
        Some(SourceLabel { name: String::from_utf8_lossy(name).into_owned(), time_us: u64::from_le_bytes(*time) })
    }
}

layout!(enum RestoreCommand {
    1 => Identify { dataset_id },
    2 => Stage { upload, number, part },
    4 => Open { upload, ttl },
    5 => SetFoundingId { founding_id },
} put |out| {
    RestoreCommand::Install { upload, parts, keys, plan: RestorePlan { source, stamp, bump, overwrite } } => {
        out.put_u8(3);
        put_flags(out, [bump.is_some(), *overwrite]);
        put_i64(out, *upload);
        put_i64(out, source.revision);
        let bump = bump.unwrap_or_default();
        for number in [*parts, *keys, source.incarnation, source.dataset_id, stamp.unix_us, stamp.nonce, bump] {
            put_u64(out, number);
        }
    },
} get |input| {
    3 => {
        let [has_bump, overwrite] = get_flags(input, "restore flags")?;
        let (upload, revision) = (get_i64(input, "upload")?, get_i64(input, "revision")?);
        let mut number = |field| get_u64(input, field);
        let (parts, keys) = (number("parts")?, number("keys")?);
        let source = ImageSource { revision, incarnation: number("incarnation")?, dataset_id: number("dataset_id")? };
        let stamp = RestoreStamp { unix_us: number("time")?, nonce: number("nonce")? };
        let bump = has_bump.then_some(number("revision bump")?);
        RestoreCommand::Install { upload, parts, keys, plan: RestorePlan { source, stamp, bump, overwrite } }
    },
});

impl RestoreImage {
    /// Encodes the image as the `part` of a [`RestoreCommand::Stage`].
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        put_u64(&mut out, self.keys.len() as u64);
        for kv in &self.keys {
            put_bytes(&mut out, kv.key());
            put_bytes(&mut out, kv.value());
            for number in [kv.create_revision(), kv.mod_revision(), kv.version(), kv.lease()] {
                put_i64(&mut out, number);
            }
        }
        put_u64(&mut out, self.leases.len() as u64);
        for (id, ttl) in &self.leases {
            put_i64(&mut out, *id);
            put_i64(&mut out, *ttl);
        }
        let auth = (!self.auth.is_empty()).then_some((AUTH_SETTING, &self.auth[..]));
        let label = self.label.as_ref().map(SourceLabel::encode);
        let reserved: Vec<_> = auth.into_iter().chain(label.as_deref().map(|label| (LABEL_SETTING, label))).collect();
        put_u64(&mut out, (self.settings.len() + reserved.len()) as u64);
        for (name, value) in self.settings.iter().map(|(name, value)| (&name[..], &value[..])).chain(reserved) {
            put_bytes(&mut out, name);
            put_bytes(&mut out, value);
        }
        out.put_slice(&self.transactions);
        out.freeze()
    }

    pub(crate) fn decode(mut part: Bytes) -> Result<RestoreImage, DecodeError> {
        // Copy the bytes, because a slice would keep the whole encoded part in memory.
        let copy = |input: &mut Bytes, field| get_bytes(input, field).map(|bytes| Bytes::copy_from_slice(&bytes));
        let (input, mut image) = (&mut part, RestoreImage::default());
        for _ in 0..get_u64(input, "keys")? {
            image.keys.push(KeyValue::new(KeyValueFields {
                key: &get_bytes(input, "key")?,
                value: &get_bytes(input, "value")?,
                create_revision: get_i64(input, "create revision")?,
                mod_revision: get_i64(input, "mod revision")?,
                sub_revision: 0,
                version: get_i64(input, "version")?,
                lease: get_i64(input, "lease")?,
            }));
        }
        for _ in 0..get_u64(input, "leases")? {
            image.leases.insert(get_i64(input, "lease")?, get_i64(input, "ttl")?);
        }
        for _ in 0..get_u64(input, "settings")? {
            image.settings.insert(copy(input, "setting")?, copy(input, "value of a setting")?);
        }
        image.auth = image.settings.remove(AUTH_SETTING).unwrap_or_default().into();
        image.label = image.settings.remove(LABEL_SETTING).and_then(|label| SourceLabel::decode(&label));
        image.transactions = part.to_vec();
        Ok(image)
    }
}
