//! The authentication flags, with etcd's names and syntax.

use std::time::Duration;

#[cfg(feature = "jwt")]
use super::jwt::{JwtOptions, jwt_options};

const TTL_DEFAULT: Duration = Duration::from_secs(300);
const COST_DEFAULT: u32 = 10;

#[derive(clap::Args, Debug, Clone)]
#[command(next_help_heading = "Authentication")]
pub struct AuthArgs {
    /// Token type, the same on all members: `simple`, or `jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m`
    #[arg(long, default_value = "simple", value_parser = token_type)]
    auth_token: TokenType,
    /// Seconds without use after which a simple token expires
    #[arg(long, default_value = "300", value_parser = ttl)]
    auth_token_ttl: Duration,
    /// bcrypt cost of new password hashes, from 4 to 31. Increasing the cost by 1 doubles the time of a login
    #[arg(long, default_value = "10", value_parser = cost)]
    bcrypt_cost: u32,
}

#[derive(Debug)]
pub struct AuthSettings {
    pub token: TokenType,
    pub token_ttl: Duration,
    pub bcrypt_cost: u32,
}

impl Default for AuthSettings {
    fn default() -> AuthSettings {
        AuthSettings { token: TokenType::Simple, token_ttl: TTL_DEFAULT, bcrypt_cost: COST_DEFAULT }
    }
}

impl AuthArgs {
    pub fn settings(&self) -> AuthSettings {
        AuthSettings { token: self.auth_token.clone(), token_ttl: self.auth_token_ttl, bcrypt_cost: self.bcrypt_cost }
    }
}

#[derive(Debug, Clone)]
pub enum TokenType {
    Simple,
    #[cfg(feature = "jwt")]
    Jwt(JwtOptions),
}

/// 0 selects the default, as in etcd.
fn ttl(text: &str) -> Result<Duration, String> {
    let seconds = super::args::units::seconds(text)?;
    Ok(if seconds == 0 { TTL_DEFAULT } else { Duration::from_secs(seconds) })
}

/// 0 selects the default, as in etcd.
fn cost(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(0) => Ok(COST_DEFAULT),
        Ok(cost @ 4..=31) => Ok(cost),
        _ => Err("use a number from 4 to 31".to_owned()),
    }
}

fn token_type(text: &str) -> Result<TokenType, String> {
    let parts: Vec<&str> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    match &parts[..] {
        [] | ["simple"] => Ok(TokenType::Simple),
        #[cfg(feature = "jwt")]
        ["jwt", options @ ..] => jwt_options(options, TTL_DEFAULT).map(TokenType::Jwt),
        #[cfg(not(feature = "jwt"))]
        ["jwt", ..] => Err(
            "this member was built without the Cargo feature `jwt`: use the token type `simple`, or a release build"
                .to_owned(),
        ),
        _ => Err("use simple, or jwt followed by its options".to_owned()),
    }
}

#[cfg(all(test, feature = "jwt"))]
mod tests {
    use super::*;

    #[test]
    fn errors_in_the_auth_token_flag_name_the_invalid_option() {
        for (text, expected) in [
            ("oauth", "use simple, or jwt"),
            ("jwt,pub-key=a", "sign-method: \"\" is not supported"),
            ("jwt,sign-method=none", "sign-method: \"none\" is not supported"),
            ("jwt,sign-method=RS256,pubkey=a", "\"pubkey=a\" is not an option"),
            ("jwt,sign-method=RS256,ttl=1m,ttl=2m", "ttl is given twice"),
            ("jwt,sign-method=RS256,ttl=0s", "ttl: "),
        ] {
            let error = token_type(text).expect_err(text);
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
