//! The framing of every object: a header, the optionally encrypted payload, and a checksum.
//!
//! The checksum covers the encrypted bytes, so a damaged object can be distinguished from a wrong key. The checksum and
//! the encryption both cover the object's path, so objects cannot be swapped or reordered.
//!
//! ```text
//! Bytes  Unencrypted  Encrypted
//! 4      QRP1         QRE1
//! 32     absent       random salt
//! any    payload      AES-256-GCM ciphertext and its 16-byte tag
//! 4      checksum     checksum
//! ```
//!
//! The checksum is the little-endian CRC-32C of the object's path below the prefix, followed by all
//! preceding bytes. An object's key is HKDF-SHA-256 of the trimmed line of the key file, with the
//! salt and the info `QRE1`. The nonce is zero, and the associated data is the path.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::error::FailureReason::{Corrupt, InvalidConfiguration, UnsupportedFormat, WrongKey};
use crate::error::Result;

const PLAIN: &[u8; 4] = b"QRP1";
const ENCRYPTED: &[u8; 4] = b"QRE1";
const SALT_BYTES: usize = 32;
const KEY_CHARS_MIN: usize = 32;
/// A line in the key file that allows reading objects written before encryption was enabled.
const ALLOW_PLAIN: &str = "unencrypted";
/// A line in the key file that allows writing new objects although no key can decrypt the newest existing objects.
pub(crate) const ALLOW_LOST_KEYS: &str = "lost-keys";

/// The number of bytes that the envelope adds to a payload.
pub(crate) fn overhead(is_encrypted: bool) -> u64 {
    let encryption = if is_encrypted { SALT_BYTES + AES_256_GCM.tag_len() } else { 0 };
    (PLAIN.len() + encryption + size_of::<u32>()) as u64
}

/// The encryption keys. The first key encrypts, and every key can decrypt. Without keys, objects are not encrypted.
#[derive(Default)]
pub(crate) struct Keyring {
    keys: Vec<String>,
    /// For each key, whether it has decrypted an object in this process.
    used: Vec<AtomicBool>,
    refuses_plain: bool,
    allows_lost_keys: bool,
}

impl std::fmt::Debug for Keyring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Keyring({} keys)", self.keys.len())
    }
}

impl Keyring {
    pub(crate) fn parse(file: &[u8]) -> Result<Keyring> {
        let invalid = |why: &str| {
            InvalidConfiguration.error(format!("{why}; as a key, use a line with 32 random bytes in Base64"))
        };
        let text = str::from_utf8(file).ok().filter(|text| !text.contains('\0'));
        let text = text.ok_or_else(|| invalid("the file is not UTF-8 text"))?;
        let lines = text.split(['\n', '\r']).map(crate::options::trim).filter(|line| !line.is_empty());
        let is_option = |line: &String| line == ALLOW_PLAIN || line == ALLOW_LOST_KEYS;
        let (options, keys): (Vec<_>, Vec<_>) = lines.map(str::to_owned).partition(is_option);
        if keys.is_empty() {
            return Err(invalid("the file has no encryption key"));
        }
        // Reject comments and PEM headers, which would otherwise be used as easily guessed encryption keys.
        if let Some(bad) =
            keys.iter().position(|key| key.len() < KEY_CHARS_MIN || key.starts_with("# ") || key.starts_with("-----"))
        {
            return Err(invalid(&format!(
                "key number {} in the file is a comment or has fewer than {KEY_CHARS_MIN} characters",
                bad + 1
            )));
        }
        let has = |option: &str| options.iter().any(|line| line == option);
        let used = keys.iter().map(|_| AtomicBool::new(false)).collect();
        Ok(Keyring { keys, used, refuses_plain: !has(ALLOW_PLAIN), allows_lost_keys: has(ALLOW_LOST_KEYS) })
    }

    /// Returns a keyring that can read only objects written with the current encryption key, or only unencrypted
    /// objects if there is no key.
    pub(crate) fn current_key_only(&self) -> Keyring {
        let keys = self.keys.iter().take(1).cloned().collect();
        Keyring { keys, used: vec![AtomicBool::new(false)], refuses_plain: self.encrypts(), allows_lost_keys: false }
    }

    pub(crate) fn allows_lost_keys(&self) -> bool {
        self.allows_lost_keys
    }

    /// Returns the 1-based positions of the keys that are older than every key that has decrypted an object. The first
    /// key is used for encryption, so it is never reported.
    pub(crate) fn unused(&self) -> Vec<usize> {
        let oldest_used = self.used.iter().rposition(|used| used.load(Ordering::Relaxed)).unwrap_or_default();
        (oldest_used + 2..=self.keys.len()).collect()
    }

    pub(crate) fn encrypts(&self) -> bool {
        !self.keys.is_empty()
    }

    pub(crate) fn seal(&self, path: &str, payload: &[u8]) -> Vec<u8> {
        let mut object = Vec::with_capacity(payload.len() + 2 * SALT_BYTES);
        if let Some(key) = self.keys.first() {
            let salt = crate::system::random::<SALT_BYTES>();
            [ENCRYPTED, &salt[..], payload].iter().for_each(|bytes| object.extend_from_slice(bytes));
            let (key, nonce) = object_key(key, &salt);
            let tag =
                key.seal_in_place_separate_tag(nonce, Aad::from(path), &mut object[ENCRYPTED.len() + SALT_BYTES..]);
            object.extend_from_slice(tag.expect("an object is smaller than 64 GiB").as_ref());
        } else {
            [PLAIN, payload].iter().for_each(|bytes| object.extend_from_slice(bytes));
        }
        object.extend(checksum(path, &object));
        object
    }

    pub(crate) fn open(&self, path: &str, object: &Bytes) -> Result<Bytes> {
        let checked = object.split_last_chunk().filter(|(body, stored)| checksum(path, body) == **stored);
        match checked.and_then(|(body, _)| body.split_first_chunk()) {
            None => Err(Corrupt.error("the object is damaged or was renamed")),
            Some((PLAIN, _)) if self.refuses_plain => Err(WrongKey.error(format!(
                "the object is not encrypted; to accept such objects, add the line `{ALLOW_PLAIN}` to the key file"
            ))),
            Some((PLAIN, payload)) => Ok(object.slice_ref(payload)),
            Some((ENCRYPTED, _)) if !self.encrypts() => {
                Err(WrongKey.error("the object is encrypted; set --encryption-key-file"))
            }
            Some((ENCRYPTED, sealed)) => {
                let attempt = |(key, used): (&String, &AtomicBool)| {
                    decrypt(key, path, sealed).inspect(|_| used.store(true, Ordering::Relaxed))
                };
                self.keys.iter().zip(&self.used).find_map(attempt).ok_or_else(|| {
                    WrongKey.error("no key decrypts the object; add the object's encryption key to the key file")
                })
            }
            Some(_) => Err(UnsupportedFormat.error("a newer release wrote the object; use that release")),
        }
    }
}

fn decrypt(key: &str, path: &str, sealed: &[u8]) -> Option<Bytes> {
    let (salt, ciphertext) = sealed.split_first_chunk()?;
    let ((key, nonce), mut payload) = (object_key(key, salt), ciphertext.to_vec());
    let length = key.open_in_place(nonce, Aad::from(path), &mut payload).ok()?.len();
    payload.truncate(length);
    Some(payload.into())
}

/// Derives the encryption key of one object from its random salt. Every object has its own key, so the nonce can be
/// constant.
fn object_key(key: &str, salt: &[u8; SALT_BYTES]) -> (LessSafeKey, Nonce) {
    let secret = Salt::new(HKDF_SHA256, salt).extract(key.as_bytes());
    let derived = secret.expand(&[ENCRYPTED], &AES_256_GCM).expect("HKDF can produce one key");
    (LessSafeKey::new(derived.into()), Nonce::assume_unique_for_key([0; NONCE_LEN]))
}

fn checksum(path: &str, body: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(path.as_bytes()), body).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "0123456789abcdef0123456789abcdef";
    const NEW: &str = "fedcba9876543210fedcba9876543210";

    fn keys(text: &str) -> Keyring {
        Keyring::parse(text.as_bytes()).unwrap()
    }

    fn open(keys: &Keyring, path: &str, object: &[u8]) -> Result<Bytes, crate::FailureReason> {
        keys.open(path, &Bytes::copy_from_slice(object)).map_err(|error| error.reason)
    }

    #[test]
    fn every_bit_flip_and_truncation_is_reported_as_corruption() {
        for keys in [Keyring::default(), keys(OLD)] {
            let object = keys.seal("a", b"payload");
            assert_eq!(open(&keys, "a", &object).unwrap(), "payload");
            assert_eq!(open(&keys, "b", &object), Err(Corrupt));
            assert_eq!(object.len() as u64, 7 + overhead(keys.encrypts()));
            for position in 0..object.len() {
                let mut flipped = object.clone();
                flipped[position] ^= 1;
                assert_eq!(open(&keys, "a", &flipped), Err(Corrupt));
                assert_eq!(open(&keys, "a", &object[..position]), Err(Corrupt));
            }
        }
    }

    #[test]
    fn a_recomputed_checksum_does_not_authenticate_a_moved_object() {
        let mut object = keys(OLD).seal("a", b"payload");
        object.truncate(object.len() - 4);
        object.extend(checksum("b", &object));
        assert_eq!(open(&keys(OLD), "b", &object), Err(WrongKey));
    }

    #[test]
    fn old_encryption_keys_and_unencrypted_objects_are_accepted_only_if_the_key_file_lists_them() {
        let rotated = keys(&format!("\u{feff}{NEW} \r\n\r\n{OLD}\r\nunencrypted\r\n"));
        assert_eq!(rotated.unused(), [2]);
        for earlier in [keys(OLD), Keyring::default()] {
            let object = earlier.seal("a", b"payload");
            assert_eq!(open(&keys(NEW), "a", &object), Err(WrongKey));
            assert_eq!(open(&rotated.current_key_only(), "a", &object), Err(WrongKey));
            assert_eq!(open(&rotated, "a", &object).unwrap(), "payload");
        }
        assert!(rotated.unused().is_empty());
        assert_eq!(open(&keys(NEW), "a", &rotated.seal("a", b"new")).unwrap(), "new");
    }

    #[test]
    fn weak_key_files_are_refused() {
        for text in ["", "\n", "short", "unencrypted", "lost-keys", "# the key for the backups of the orders cluster"] {
            assert_eq!(Keyring::parse(text.as_bytes()).unwrap_err().reason, InvalidConfiguration, "{text}");
        }
    }
}
