//! The authentication flags, with etcd's names and syntax.

use std::time::Duration;

#[cfg(feature = "jwt")]
use super::jwt::{JwtOptions, jwt_options};

const TTL_DEFAULT: Duration = Duration::from_secs(300);
const COST_DEFAULT: u32 = 10;

// clap does not validate these flags, because release 0.1 ignored them and accepted any value. `AuthArgs::settings`
// validates them instead.
#[derive(clap::Args, Debug, Clone)]
#[command(next_help_heading = "Authentication")]
pub struct AuthArgs {
    /// Token type, the same on all members: `simple`, or `jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m`
    #[arg(long, default_value = "simple")]
    auth_token: String,
    /// Seconds without use after which a simple token expires
    #[arg(long, default_value = "300")]
    auth_token_ttl: String,
    /// bcrypt cost of new password hashes, from 4 to 31. Increasing the cost by 1 doubles the time of a login
    #[arg(long, default_value = "10")]
    bcrypt_cost: String,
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
    /// Parses and validates the flags. An error names the flag, its value and the remedy.
    pub fn settings(&self) -> Result<AuthSettings, String> {
        fn parse<T>(flag: &str, text: &str, parser: fn(&str) -> Result<T, String>) -> Result<T, String> {
            parser(text).map_err(|why| format!("--{flag} {text:?}: {why}"))
        }
        Ok(AuthSettings {
            token: parse("auth-token", &self.auth_token, token_type)?,
            token_ttl: parse("auth-token-ttl", &self.auth_token_ttl, ttl)?,
            bcrypt_cost: parse("bcrypt-cost", &self.bcrypt_cost, cost)?,
        })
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
