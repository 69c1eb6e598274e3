//! Encodes certificates directly, because rcgen cannot create most of the invalid ones.

use std::sync::Arc;

use base64::Engine;
use rcgen::{KeyPair, PublicKeyData, SigningKey};

pub const UTF8: u8 = 12;
pub const EMAIL: u8 = 0x81;
pub const DNS: u8 = 0x82;
pub const URI: u8 = 0x86;
pub const IP: u8 = 0x87;
// The last numbers of extension identifiers below 2.5.29.
pub const KEY_USAGE: u8 = 15;
pub const ALTERNATIVE_NAMES: u8 = 17;
pub const BASIC_CONSTRAINTS: u8 = 19;
pub const TRUE: &[u8] = &[1, 1, 0xff];

pub fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = match u16::try_from(content.len()).unwrap().to_be_bytes() {
        [0, low @ ..0x80] => vec![low],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [&[tag][..], &length, content].concat()
}

pub fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    der(0x30, &parts.concat())
}

pub fn common_name(tag: u8, text: &[u8]) -> Vec<u8> {
    sequence(&[&[6, 3, 0x55, 4, 3], &der(tag, text)])
}

pub fn pem(certificates: &[Vec<u8>]) -> String {
    let encoded = certificates.iter().map(|der| base64::engine::general_purpose::STANDARD.encode(der));
    encoded.map(|text| format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n")).collect()
}

/// A certificate before it is signed.
#[derive(Clone)]
pub struct Draft {
    pub key: Arc<KeyPair>,
    pub is_version_1: bool,
    pub serial: u8,
    pub years: [u16; 2],
    /// The contents of each relative distinguished name.
    pub subject: Vec<Vec<u8>>,
    /// The identifier, criticality and value of each extension.
    pub extensions: Vec<(u8, bool, Vec<u8>)>,
}

impl Draft {
    fn new(name: &str, extension: (u8, bool, Vec<u8>)) -> Draft {
        let (key, subject) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().into(),
            vec![common_name(UTF8, name.as_bytes())],
        );
        Draft { key, is_version_1: false, serial: 1, years: [2019, 2099], subject, extensions: vec![extension] }
    }

    pub fn ca(name: &str) -> Draft {
        Draft::new(name, (BASIC_CONSTRAINTS, true, sequence(&[TRUE])))
    }

    pub fn leaf(name: &str) -> Draft {
        Draft::new(
            name,
            (ALTERNATIVE_NAMES, false, sequence(&[&der(IP, &[127, 0, 0, 1]), &der(DNS, b"db.example.org")])),
        )
    }

    pub fn remove(&mut self, id: u8) {
        self.extensions.retain(|(other, ..)| *other != id);
    }

    pub fn set(&mut self, id: u8, is_critical: bool, value: Vec<u8>) {
        self.remove(id);
        self.extensions.push((id, is_critical, value));
    }

    fn name(&self) -> Vec<u8> {
        der(0x30, &self.subject.iter().flat_map(|part| der(0x31, part)).collect::<Vec<_>>())
    }

    pub fn signed_by(&self, issuer: &Draft) -> Vec<u8> {
        const ECDSA_WITH_SHA256: &[u8] = &[0x30, 0x0a, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
        let validity = der(0x30, &self.years.map(|year| der(0x18, format!("{year}0101000000Z").as_bytes())).concat());
        let extensions = self.extensions.iter().flat_map(|(id, is_critical, value)| {
            sequence(&[&[6, 3, 0x55, 29, *id], if *is_critical { TRUE } else { &[] }, &der(4, value)])
        });
        let extensions = der(0xa3, &der(0x30, &extensions.collect::<Vec<_>>()));
        let signed = sequence(&[
            if self.is_version_1 { &[] } else { &[0xa0, 3, 2, 1, 2] },
            &[2, 1, self.serial],
            ECDSA_WITH_SHA256,
            &issuer.name(),
            &validity,
            &self.name(),
            &self.key.subject_public_key_info(),
            if self.is_version_1 || self.extensions.is_empty() { &[] } else { &extensions },
        ]);
        let signature = [vec![0], issuer.key.sign(&signed).unwrap()].concat();
        sequence(&[&signed, ECDSA_WITH_SHA256, &der(3, &signature)])
    }
}
