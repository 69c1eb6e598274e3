//! The options of `--auth-token=jwt`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use jsonwebtoken::Algorithm;

use super::args::units::duration;

const JWT_OPTIONS: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];
const SIGN_METHODS: &str = "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, HS256, HS384 or HS512";

#[derive(Debug, Clone)]
pub struct JwtOptions {
    pub algorithm: Algorithm,
    pub public_key: Option<PathBuf>,
    pub private_key: Option<PathBuf>,
    pub ttl: Duration,
}

pub(super) fn jwt_options(parts: &[&str], default_ttl: Duration) -> Result<JwtOptions, String> {
    let mut options = BTreeMap::new();
    for part in parts {
        let known = part.split_once('=').filter(|(name, _)| JWT_OPTIONS.contains(name));
        let (name, value) =
            known.ok_or_else(|| format!("{part:?} is not an option: use {}=", JWT_OPTIONS.join("=, ")))?;
        if options.insert(name, value).is_some() {
            return Err(format!("{name} is given twice: give it once"));
        }
    }
    let [method, public_key, private_key, ttl] =
        JWT_OPTIONS.map(|name| options.remove(name).filter(|value| !value.is_empty()));
    let method = method.unwrap_or_default();
    let ttl = ttl.map_or(Ok(default_ttl), duration).map_err(|why| format!("ttl: {why}"))?;
    if ttl.is_zero() {
        return Err("ttl: use a positive duration, such as 5m".to_owned());
    }
    Ok(JwtOptions {
        algorithm: method
            .parse()
            .map_err(|_| format!("sign-method: {method:?} is not supported: use {SIGN_METHODS}"))?,
        public_key: public_key.map(PathBuf::from),
        private_key: private_key.map(PathBuf::from),
        ttl,
    })
}
