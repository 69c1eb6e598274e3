//! The command line.

use anyhow::{Result, ensure};
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

use crate::local::LocalArgs;

#[derive(Parser, Debug)]
#[command(
    name = "quorate-operator",
    version,
    about = "Runs strongly consistent clusters that serve the etcd v3 API",
    after_help = "\
Try it here, without Kubernetes:
  quorate-operator local -f examples/orders.yaml --data-dir /tmp/orders
  quoratectl --endpoints \"$(cat /tmp/orders/endpoints)\" put a b
  # Edit replicas in the manifest while it runs, or kill a member. Ctrl-C stops the members and keeps their data.

On Kubernetes (the Helm chart does this for you):
  quorate-operator crd | kubectl apply -f -
  quorate-operator run

Every flag of `run` can also be set by the environment variable that its help shows. QUORATE_LOG sets what is logged, such as
`info,quorate_operator=debug`."
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Manage the ConsistentClusters of a Kubernetes cluster
    Run(RunArgs),
    /// Run the cluster of one manifest on this machine, with members as processes
    Local(LocalArgs),
    /// Print the CustomResourceDefinitions as YAML
    Crd,
    /// Print a completion script, such as `source <(quorate-operator completions bash)`
    Completions {
        #[arg(value_enum)]
        shell: Shell,
    },
}

#[derive(Args, Debug, Clone)]
pub struct RunArgs {
    /// The only namespace to manage [default: all namespaces]
    #[arg(long, env = "QUORATE_NAMESPACE")]
    pub namespace: Option<String>,
    /// Namespace of the Lease that is used for leader election among operator instances
    #[arg(long, env = "QUORATE_LEASE_NAMESPACE", default_value = "quorate-system")]
    pub lease_namespace: String,
    /// Name of the leader election Lease
    #[arg(long, env = "QUORATE_LEASE_NAME", default_value = "quorate-operator")]
    pub lease_name: String,
    /// Name of this operator in the Lease and in Events; the chart sets it to the name of the pod
    #[arg(long, env = "QUORATE_IDENTITY")]
    pub identity: Option<String>,
    /// Member image for new clusters whose spec does not set one; the chart sets this to the operator's own image
    #[arg(long, env = "QUORATE_IMAGE")]
    pub image: Option<String>,
    /// Address that serves /metrics, /livez and /readyz; 0.0.0.0 means all addresses, including IPv6
    #[arg(long, env = "QUORATE_LISTEN_METRICS", default_value = "0.0.0.0:8080")]
    pub listen_metrics: std::net::SocketAddr,
    /// Number of clusters that are reconciled at the same time
    #[arg(long, env = "QUORATE_CONCURRENCY", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub concurrency: u16,
    /// Lifetime in seconds of the certificates that the operator issues. They are renewed after two thirds of this time
    #[arg(long, env = "QUORATE_CERTIFICATE_LIFETIME", default_value_t = 90 * 86_400, value_parser = clap::value_parser!(u32).range(60..))]
    pub certificate_lifetime: u32,
    /// Lifetime in seconds of each cluster's certificate authority (CA). Must be at least the certificate lifetime. The
    /// CA is replaced after two thirds of this time
    #[arg(long = "authority-lifetime", value_name = "AUTHORITY_LIFETIME")]
    #[arg(env = "QUORATE_AUTHORITY_LIFETIME", default_value_t = 5 * 365 * 86_400, value_parser = clap::value_parser!(u32).range(180..))]
    pub ca_lifetime: u32,
    /// Write log lines as JSON
    #[arg(long, env = "QUORATE_LOG_JSON")]
    pub log_json: bool,
}

impl RunArgs {
    /// Validates constraints that involve several flags.
    ///
    /// # Errors
    /// Fails if two flags contradict each other.
    pub fn check(&self) -> Result<()> {
        // The next CA is distributed during the last third of the current CA's lifetime, which takes at most a fifth of
        // a leaf certificate's lifetime. There is therefore enough time if the CA lives at least as long as a leaf
        // certificate.
        ensure!(
            self.ca_lifetime >= self.certificate_lifetime,
            "--authority-lifetime is {} s, shorter than the {} s of --certificate-lifetime: a CA must last at least as long as \
             the certificates that it signs",
            self.ca_lifetime,
            self.certificate_lifetime,
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(flags: &[&str]) -> Result<()> {
        let command = ["quorate-operator", "run"].iter().chain(flags);
        let Command::Run(args) = Cli::try_parse_from(command)?.command else { unreachable!("the command is run") };
        args.check()
    }

    #[test]
    fn the_ca_lifetime_must_be_at_least_the_certificate_lifetime() {
        checked(&[]).expect("the defaults");
        checked(&["--certificate-lifetime", "600", "--authority-lifetime", "600"]).expect("as long");
        let error = checked(&["--authority-lifetime", "3600"]).expect_err("shorter").to_string();
        assert!(error.contains("--authority-lifetime is 3600 s"), "{error}");
    }
}
