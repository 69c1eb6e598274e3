//! The checksum file of a release and its SSH signature.

use std::path::Path;

use anyhow::{Context, Result};

use super::file_names;
use crate::tools::run::Run;
use crate::tools::write;

pub const CHECKSUMS: &str = "SHA256SUMS";
pub const SIGNATURE: &str = "SHA256SUMS.sig";
/// The SSH signature namespace. It ensures that a signature made with the same key for another purpose is not accepted.
const SIGNATURE_NAMESPACE: &str = "quorate-release";

/// Writes the checksums of all files in `dir`, and signs that list if a key is given.
pub fn create(dir: &Path, key: Option<&Path>) -> Result<()> {
    let list = Run::new("sha256sum", "computing checksums").args(file_names(dir)?).dir(dir).limit(600).output()?;
    if let Some(key) = key {
        write(&dir.join(SIGNATURE), sign(key, &list)?)?;
    }
    write(&dir.join(CHECKSUMS), list)
}

pub fn sign(key: &Path, text: &str) -> Result<String> {
    let sign = Run::new("ssh-keygen", "signing").args(["-Y", "sign", "-n", SIGNATURE_NAMESPACE, "-f"]).arg(key);
    let signature = sign.input(text).output();
    signature.with_context(|| format!("--signing-key {}: expected an SSH private key with mode 0600", key.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn generate_key(path: &Path) -> String {
        Run::new("ssh-keygen", "generating a key").args(["-t", "ed25519", "-N", "", "-f"]).arg(path).run().unwrap();
        fs::read_to_string(path.with_extension("pub")).unwrap()
    }

    /// Whether the release passes the verification commands that the manual gives to users.
    fn verifies(dir: &Path, public_key: &str) -> bool {
        let manual = fs::read_to_string(crate::cmd::root().join("docs/operate/install.md")).unwrap();
        let block = manual.split("```").find(|block| block.contains("ssh-keygen -Y verify")).unwrap();
        let script = block.replace("PUBLIC_KEY", public_key.trim());
        Run::new("sh", "verifying").args(["-c", &script]).dir(dir).end().unwrap().success()
    }

    #[test]
    #[ignore = "needs ssh-keygen: `cargo xtask test tools`"]
    fn the_documented_verification_detects_tampering() {
        let (keys, dist) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (key, dir) = (keys.path().join("key"), dist.path());
        let public_key = generate_key(&key);
        for name in ["downloaded", "skipped"] {
            write(&dir.join(name), name).unwrap();
        }
        create(dir, Some(&key)).unwrap();
        fs::remove_file(dir.join("skipped")).unwrap();
        assert!(verifies(dir, &public_key));
        assert!(!verifies(dir, &generate_key(&keys.path().join("other"))), "another key");

        write(&dir.join("downloaded"), "tampered").unwrap();
        assert!(!verifies(dir, &public_key), "a changed file");
        let forged = Run::new("sha256sum", "forging").arg("downloaded").dir(dir).output().unwrap();
        write(&dir.join(CHECKSUMS), forged).unwrap();
        assert!(!verifies(dir, &public_key), "a changed file must fail verification even with a matching checksum");

        assert!(sign(&dir.join("downloaded"), "").unwrap_err().to_string().contains("--signing-key"));
    }
}
