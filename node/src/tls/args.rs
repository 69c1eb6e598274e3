//! TLS flags. They use etcd's names where etcd has an equivalent.

use std::path::PathBuf;

use clap::Args;

use super::{Mode, Version};

/// All files are read again when they change, so a renewed certificate needs no restart.
#[derive(Args, Debug, Clone, Default)]
#[command(next_help_heading = "TLS (files are PEM and read again when they change)")]
pub struct TlsArgs {
    /// Certificate, with its intermediates, that this member presents on the client and metrics ports
    #[arg(long)]
    pub cert_file: Option<PathBuf>,
    /// Private key of --cert-file
    #[arg(long)]
    pub key_file: Option<PathBuf>,
    /// Certificate authorities of clients. If set, clients must present a certificate signed by one of them
    #[arg(long)]
    pub trusted_ca_file: Option<PathBuf>,
    /// Further certificate authorities of clients. Their certificates need no role URI, even with --tls-cluster
    #[arg(long, requires = "trusted_ca_file")]
    pub additional_client_ca_file: Option<PathBuf>,
    /// Require certificates from clients. --trusted-ca-file already implies this
    #[arg(long)]
    pub client_cert_auth: bool,
    /// Common names of client certificates that are accepted [default: all]
    #[arg(long, value_delimiter = ',')]
    pub client_cert_allowed_cn: Vec<String>,
    /// Certificate revocation lists, in PEM or DER format. Clients with a listed certificate are refused and
    /// disconnected
    #[arg(long)]
    pub client_crl_file: Option<PathBuf>,
    /// Without --cert-file, serve clients with a self-signed certificate, which is stored in --data-dir
    #[arg(long)]
    pub auto_tls: bool,
    /// Without --peer-cert-file, encrypt connections between members with self-signed certificates. Members are not
    /// authenticated
    #[arg(long)]
    pub peer_auto_tls: bool,
    /// Lifetime of self-signed certificates. A certificate that expires within 30 days is replaced at startup
    #[arg(long, value_name = "YEARS", default_value_t = 1)]
    pub self_signed_cert_validity: u16,
    /// Oldest TLS version for clients. Members and the operator always use TLS 1.3 [default: TLS1.2]
    #[arg(long, value_enum, ignore_case = true)]
    pub tls_min_version: Option<Version>,
    /// Newest TLS version for clients
    #[arg(long, value_enum, ignore_case = true)]
    pub tls_max_version: Option<Version>,
    /// Cipher suites for clients that use TLS 1.2, such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 [default: all that are
    /// secure]
    #[arg(long, value_delimiter = ',')]
    pub cipher_suites: Vec<String>,
    /// Certificate that this member presents to other members, both as a server and as a client
    #[arg(long)]
    pub peer_cert_file: Option<PathBuf>,
    /// Private key of --peer-cert-file
    #[arg(long)]
    pub peer_key_file: Option<PathBuf>,
    /// Certificate authorities of the other members
    #[arg(long)]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Require certificates from other members. TLS between members always implies this
    #[arg(long)]
    pub peer_client_cert_auth: bool,
    /// Common names of member certificates that are accepted [default: all]
    #[arg(long, value_delimiter = ',')]
    pub peer_cert_allowed_cn: Vec<String>,
    /// Certificate revocation lists for connections between members
    #[arg(long)]
    pub peer_crl_file: Option<PathBuf>,
    /// Certificate that this member presents to the operator
    #[arg(long)]
    pub admin_cert_file: Option<PathBuf>,
    /// Private key of --admin-cert-file
    #[arg(long)]
    pub admin_key_file: Option<PathBuf>,
    /// Certificate authorities of the operator
    #[arg(long)]
    pub admin_trusted_ca_file: Option<PathBuf>,
    /// Common names of certificates that are accepted on the admin port. Without this flag, a certificate must have the
    /// URI quorate://CLUSTER/admin
    #[arg(long, value_delimiter = ',')]
    pub admin_cert_allowed_cn: Vec<String>,
    /// Certificate revocation lists for the admin port
    #[arg(long)]
    pub admin_crl_file: Option<PathBuf>,
    /// Accept only certificates that have a URI with this cluster name: quorate://NAME/client on the client port,
    /// quorate://NAME/peer on the peer port, and quorate://NAME/admin on the admin port. Without this flag, any cluster
    /// name is accepted, and the client and peer ports also accept certificates that have no such URI
    #[arg(long, value_name = "NAME")]
    pub tls_cluster: Option<String>,
    /// Whether clients use TLS. `preferred` accepts both TLS and plain text on one port [default: by the scheme of each
    /// URL]
    #[arg(long, value_enum)]
    pub client_tls_mode: Option<Mode>,
    /// Whether members use TLS between each other. `preferred` accepts both, and connects without TLS to members that
    /// do not offer it [default: by the scheme of each URL]
    #[arg(long, value_enum)]
    pub peer_tls_mode: Option<Mode>,
    /// Whether the operator uses TLS [default: by the scheme of each URL]
    #[arg(long, value_enum)]
    pub admin_tls_mode: Option<Mode>,
}
