//! Logs in the load generator's clients, and runs additional logins as background load.

use anyhow::{Result, anyhow};
use clap::Args;
use futures::future::try_join_all;
use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use tonic::Code;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;

#[derive(Args, Clone, Debug)]
pub struct LoginLoadArgs {
    /// Log in before the load begins
    #[arg(long, value_name = "NAME:PASSWORD", value_parser = credentials)]
    user: Option<AuthenticateRequest>,
    /// Keep this many additional logins in progress during the load
    #[arg(long, default_value_t = 0, requires = "user")]
    logins: usize,
    /// Use a wrong password for the additional logins, so that each login computes a password hash
    #[arg(long)]
    wrong_password: bool,
}

fn credentials(text: &str) -> Result<AuthenticateRequest, &'static str> {
    let (name, password) = text.split_once(':').ok_or("write NAME:PASSWORD")?;
    Ok(AuthenticateRequest { name: name.to_owned(), password: password.to_owned() })
}

impl LoginLoadArgs {
    pub async fn token(&self, channel: &Channel) -> Result<Option<AsciiMetadataValue>> {
        let Some(request) = self.user.clone() else { return Ok(None) };
        Ok(Some(AuthClient::new(channel.clone()).authenticate(request).await?.into_inner().token.parse()?))
    }

    /// Repeats the background logins. Returns only if a login has an unexpected result.
    pub async fn repeat(&self, channels: &[Channel]) -> Result<()> {
        try_join_all(channels.iter().cycle().take(self.logins).map(|channel| self.repeat_on(channel))).await?;
        std::future::pending().await
    }

    async fn repeat_on(&self, channel: &Channel) -> Result<()> {
        let mut request = self.user.clone().unwrap_or_default();
        request.password.extend(self.wrong_password.then_some('!'));
        loop {
            match (AuthClient::new(channel.clone()).authenticate(request.clone()).await, self.wrong_password) {
                (Ok(_), false) => {}
                (Err(refused), true) if refused.code() == Code::InvalidArgument => {}
                (other, _) => return Err(anyhow!("unexpected result of a login: {other:?}")),
            }
        }
    }
}
