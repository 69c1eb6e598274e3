//! Runs MinIO on loopback as a real S3 server for tests.

use std::env::var_os;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::process::signal_child;
use crate::{TempCa, free_port, wait_for};

pub const BUCKET: &str = "backups";
pub const ACCESS_KEY: &str = "quorate-test";
pub const SECRET_KEY: &str = "quorate-test-secret";

/// The server's credentials, and the settings that keep it from contacting other hosts.
pub const ENVIRONMENT: [(&str, &str); 5] = [
    ("MINIO_ROOT_USER", ACCESS_KEY),
    ("MINIO_ROOT_PASSWORD", SECRET_KEY),
    ("MINIO_UPDATE", "off"),
    ("MINIO_CALLHOME_ENABLE", "off"),
    ("MINIO_BROWSER", "off"),
];

/// Returns the path of the `minio` program: the value of `QUORATE_MINIO` if it is set, and otherwise the copy that
/// xtask installs.
pub fn program() -> PathBuf {
    var_os("QUORATE_MINIO").map_or_else(|| crate::tool("minio"), PathBuf::from)
}

/// A running MinIO server. Dropping this value kills the server and deletes its data.
#[derive(Debug)]
pub struct S3Server {
    child: Child,
    endpoint: String,
    ca: Option<PathBuf>,
    dir: TempDir,
}

impl S3Server {
    /// Starts a server that has the empty bucket [`BUCKET`].
    pub fn start() -> S3Server {
        S3Server::launch(None)
    }

    pub fn start_tls(test_ca: &TempCa) -> S3Server {
        S3Server::launch(Some(test_ca))
    }

    fn launch(test_ca: Option<&TempCa>) -> S3Server {
        let (program, dir) = (program(), tempfile::tempdir().expect("a temporary directory"));
        if let Some(identity) = test_ca.map(|test_ca| test_ca.issue("s3")) {
            fs::copy(identity.cert, dir.path().join("public.crt")).expect("a certificate");
            fs::copy(identity.key, dir.path().join("private.key")).expect("a key");
        }
        let address = format!("127.0.0.1:{}", free_port());
        let log = File::create(dir.path().join("log")).expect("a log file");
        let mut command = Command::new(program);
        command.env_clear().envs(ENVIRONMENT).env("HOME", dir.path());
        command.args(["server", "--quiet", "--address", &address, "--certs-dir"]).arg(dir.path());
        command.arg(dir.path().join("data")).stdin(Stdio::null());
        let child = command.stdout(log.try_clone().expect("a log file")).stderr(log).spawn().expect("MinIO starts");
        let endpoint = format!("{}://{address}", if test_ca.is_some() { "https" } else { "http" });
        let mut server = S3Server { child, endpoint, ca: test_ca.map(TempCa::ca), dir };
        wait_for("the S3 server", || {
            let exit = server.child.try_wait().expect("its status");
            assert_eq!(exit, None, "MinIO exited: {:?}", fs::read_to_string(server.dir.path().join("log")));
            server.request("PUT", BUCKET, "").ok()
        });
        server
    }

    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The value of `--repository` for a prefix in the bucket.
    pub fn url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    /// The variables that direct the backup commands to this server.
    pub fn env(&self) -> Vec<(&'static str, String)> {
        let mut variables = vec![
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY.to_owned()),
            ("QUORATE_STORAGE_ENDPOINT", self.endpoint.clone()),
            ("NO_PROXY", "127.0.0.1".to_owned()),
        ];
        variables.extend(self.ca.iter().map(|ca| ("QUORATE_STORAGE_CACERT", ca.display().to_string())));
        variables
    }

    /// Limits the size of the bucket. 0 removes the limit.
    pub fn set_quota(&self, bytes: u64) {
        let quota = format!(r#"{{"quota":{bytes},"size":{bytes},"quotatype":"hard"}}"#);
        self.request("PUT", &format!("minio/admin/v3/set-bucket-quota?bucket={BUCKET}"), &quota).expect("a quota");
    }

    /// Returns environment variables with temporary credentials that allow everything except `action` on the objects
    /// that match `objects`.
    pub fn env_denying(&self, action: &str, objects: &str) -> Vec<(&'static str, String)> {
        let rule = |effect, action, objects| {
            format!(r#"{{"Effect":"{effect}","Action":["{action}"],"Resource":["arn:aws:s3:::{objects}"]}}"#)
        };
        let rules = [rule("Allow", "s3:*", "*"), rule("Deny", action, objects)].join(",");
        let form =
            format!(r#"Action=AssumeRole&Version=2011-06-15&Policy={{"Version":"2012-10-17","Statement":[{rules}]}}"#);
        let xml = self.signed("sts", "", &["--data-raw", &form]).expect("temporary credentials");
        let value = |tag| xml.split(['<', '>']).skip_while(|word| *word != tag).nth(1).expect("a field").to_owned();
        vec![
            ("AWS_ACCESS_KEY_ID", value("AccessKeyId")),
            ("AWS_SECRET_ACCESS_KEY", value("SecretAccessKey")),
            ("AWS_SESSION_TOKEN", value("SessionToken")),
        ]
    }

    /// Suspends the process, so that connections are accepted but never answered.
    pub fn freeze(&self) {
        signal_child(&self.child, Signal::STOP).expect("a signal");
    }

    pub fn resume(&self) {
        signal_child(&self.child, Signal::CONT).expect("a signal");
    }

    /// Sends a signed request and returns the response body: as `Ok` if the status indicates success, and as `Err`
    /// otherwise.
    pub fn request(&self, method: &str, path: &str, body: &str) -> Result<String, String> {
        let unsigned = "x-amz-content-sha256: UNSIGNED-PAYLOAD";
        self.signed("s3", path, &["--request", method, "--header", unsigned, "--data-raw", body])
    }

    fn signed(&self, service: &str, path: &str, flags: &[&str]) -> Result<String, String> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail-with-body", "--noproxy", "*", "--max-time", "60"]).args(flags);
        curl.args(["--aws-sigv4", &format!("aws:amz:us-east-1:{service}")]);
        curl.args(["--user", &format!("{ACCESS_KEY}:{SECRET_KEY}")]);
        if let Some(ca) = &self.ca {
            curl.arg("--cacert").arg(ca);
        }
        let output = curl.arg(format!("{}/{path}", self.endpoint)).output().expect("curl is installed");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // `kill` and `wait` fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
