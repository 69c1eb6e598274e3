//! Tests the requests that each object storage client sends. A mock server records the requests and returns fixed
//! responses.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use quorate_testbed::Testbed;

use super::BackupShell;

const S3: [(&str, &str); 3] =
    [("QUORATE_REPOSITORY", "s3://bucket"), ("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
const GOOGLE_ACCOUNT: &str = r#"{"private_key":"","private_key_id":"","client_email":"","disable_oauth":true}"#;

/// Starts a server with a fixed response. Returns its URL, and a channel that receives the request line and headers of
/// each request.
fn serve(status: &'static str, body: &'static str) -> (String, Receiver<String>) {
    serve_with(move |_| (status, body))
}

/// Like `serve`, but `respond` chooses the status and the body from the request line and headers.
fn serve_with(respond: impl Fn(&str) -> (&'static str, &'static str) + Send + 'static) -> (String, Receiver<String>) {
    let (listener, (sender, requests)) = (TcpListener::bind("127.0.0.1:0").unwrap(), channel());
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let mut reader = BufReader::new(&socket);
            let head: Vec<_> =
                reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let _ = reader.read_exact(&mut vec![0; length.unwrap_or(0)]);
            let (status, body) = respond(&head.join("\n"));
            let _ = sender.send(head.join("\n"));
            let headers = format!("connection: close\r\netag: 1\r\ncontent-length: {}", body.len());
            let _ = write!(socket, "HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}");
        }
    });
    (url, requests)
}

#[test]
fn a_web_page_is_not_mistaken_for_an_empty_bucket() {
    let ((url, requests), cluster) = (serve("200 OK", "<html><body>Sign in</body></html>"), Testbed::start(1, &[]));
    let shell = BackupShell::new().with(S3).with([("QUORATE_STORAGE_ENDPOINT", url)]).cluster(&cluster);
    shell.fails("fetch out.db --if-exists", "InvalidConfiguration");
    shell.fails("create", "InvalidConfiguration");
    assert!(requests.try_iter().all(|request| request.starts_with("GET")));

    // This server accepts every upload and stores nothing.
    let (url, requests) = serve("200 OK", "<ListBucketResult/>");
    shell.with([("QUORATE_STORAGE_ENDPOINT", url)]).fails("create", "VerificationFailed");
    let upload = requests.try_iter().find(|request| request.starts_with("PUT /bucket/")).unwrap();
    assert!(["checksum", "chunked", "trailer", "if-none-match"].iter().all(|word| !upload.contains(word)), "{upload}");

    // Reject uploads without a checksum, as Amazon S3 does for a bucket with Object Lock.
    let (url, requests) = serve_with(|head| {
        let is_refused = head.starts_with("PUT") && !head.contains("x-amz-checksum-sha256:");
        if is_refused { ("400 Bad Request", "<Code>InvalidRequest</Code>") } else { ("200 OK", "<ListBucketResult/>") }
    });
    shell.with([("QUORATE_STORAGE_ENDPOINT", url)]).ok("create --no-verify");
    let uploads = requests.try_iter().filter(|request| request.starts_with("PUT"));
    assert_eq!(Vec::from_iter(uploads.map(|upload| upload.contains("checksum"))), [false, true, true]);
}

#[test]
fn workload_identity_is_used_only_if_its_flag_is_set() {
    let (storage, requests) = serve("403 Forbidden", "");
    let (agent, logins) = serve(
        "200 OK",
        r#"{"AccessKeyId":"POD","SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#,
    );
    let shell = BackupShell::new().with([
        ("QUORATE_REPOSITORY", "s3://bucket"),
        ("QUORATE_STORAGE_ENDPOINT", &storage),
        ("AWS_METADATA_ENDPOINT", &agent),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "key"),
    ]);
    assert!(shell.fails("list", "InvalidConfiguration").contains("AWS_ACCESS_KEY_ID"));
    assert_eq!(logins.try_iter().count(), 0);
    let test_ca = quorate_testbed::TempCa::generate();
    shell.with([("SSL_CERT_FILE", test_ca.ca())]).fails("list --workload-identity", "AccessDenied");
    assert!(requests.try_recv().unwrap().contains("Credential=POD/"));

    for status in ["404 Not Found", "400 Bad Request"] {
        let failing = shell.with([("AWS_CONTAINER_CREDENTIALS_FULL_URI", serve(status, "").0)]);
        assert!(failing.fails("list --workload-identity", "AccessDenied").contains("cannot obtain credentials"));
    }
}

#[test]
fn google_and_azure_storage_use_the_configured_endpoint_and_report_denied_access() {
    let (url, requests) = serve("403 Forbidden", "");
    let shell = BackupShell::new().with([
        ("QUORATE_STORAGE_ENDPOINT", url.as_str()),
        ("GOOGLE_SERVICE_ACCOUNT_KEY", GOOGLE_ACCOUNT),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
        ("AZURE_STORAGE_SAS_KEY", "?sig=SECRET\n"),
    ]);
    for scheme in ["gs", "az"] {
        let message =
            shell.fails(&format!("fetch out.db --if-exists --repository {scheme}://bucket/a"), "AccessDenied");
        assert!(!message.contains("SECRET"), "{message}");
        let request = requests.try_recv().unwrap();
        assert!(request.starts_with("GET /bucket?") && request.contains("prefix=a%2F"), "{request}");
    }
}

#[test]
fn a_repository_is_not_empty_if_a_later_page_of_the_object_version_listing_has_a_backup() {
    let (url, _requests) = serve_with(|head| {
        let body = if head.contains("marker=next") {
            "<ListBucketResult><Contents><Key>a/manifest</Key></Contents>\
             <Blob><Name>a/manifest</Name></Blob></ListBucketResult>"
        } else if head.contains("versions") {
            "<ListBucketResult><IsTruncated>true</IsTruncated><NextMarker>next</NextMarker></ListBucketResult>"
        } else {
            "<ListBucketResult><Blobs/></ListBucketResult>"
        };
        ("200 OK", body)
    });
    let shell = BackupShell::new().with([
        ("QUORATE_STORAGE_ENDPOINT", url.as_str()),
        ("GOOGLE_SERVICE_ACCOUNT_KEY", GOOGLE_ACCOUNT),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
        ("AZURE_STORAGE_SAS_KEY", "sig=SECRET"),
    ]);
    for scheme in ["gs", "az"] {
        shell.fails(&format!("fetch out.db --if-exists --repository {scheme}://bucket/a"), "BackupNotFound");
    }
    std::fs::write(shell.path("federation.json"), r#"{"type":"external_account"}"#).unwrap();
    let federated = shell.with([("GOOGLE_APPLICATION_CREDENTIALS", "federation.json")]);
    assert!(federated.fails("list --repository gs://bucket", "InvalidConfiguration").contains("external_account"));
}

#[test]
fn google_storage_gets_a_plain_request_for_each_deletion() {
    let listing = "<ListBucketResult><Contents>\
        <Key>0000000000000001-0000000000000001-1/backups/a/0000000000000001/part-000000</Key>\
        <Size>1</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>\
        <CommonPrefixes><Prefix>0000000000000001-0000000000000001-1/</Prefix></CommonPrefixes></ListBucketResult>";
    let (url, requests) =
        serve_with(move |head| if head.starts_with("GET") { ("200 OK", listing) } else { ("403 Forbidden", "") });
    let shell = BackupShell::new().with([
        ("QUORATE_REPOSITORY", "gs://bucket"),
        ("QUORATE_STORAGE_ENDPOINT", url.as_str()),
        ("GOOGLE_SERVICE_ACCOUNT_KEY", GOOGLE_ACCOUNT),
    ]);
    shell.fails("delete --history 0000000000000001-0000000000000001-1 --all --force", "AccessDenied");
    let request = requests.try_iter().find(|request| !request.starts_with("GET")).unwrap();
    assert!(request.starts_with("DELETE /bucket/"), "{request}");
}
