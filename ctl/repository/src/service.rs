//! Requests to a storage service that `object_store` does not offer.

use std::error::Error;
use std::io;

use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use object_store::gcp::GcpCredentialProvider;
use url::Url;

use crate::error::FailureReason::{AccessDenied, StorageUnreachable};
use crate::error::{RepositoryError, Result, describe};
use crate::xml::unescape;

type AnyError = Box<dyn Error + Send + Sync>;

#[derive(Debug)]
pub(crate) struct StorageService {
    pub client: HttpClient,
    pub bucket: Url,
    pub signer: RequestSigner,
}

#[derive(Debug)]
pub(crate) enum RequestSigner {
    S3 { credentials: AwsCredentialProvider, region: String },
    Google(GcpCredentialProvider),
    Azure { credentials: AzureCredentialProvider, account: String },
}

/// One page of a listing that includes noncurrent versions and soft-deleted objects.
#[derive(PartialEq, Eq, Default, Debug)]
pub(crate) struct VersionPage {
    /// The keys of the versions that have data. Delete markers are left out.
    pub keys: Vec<String>,
    /// The query parameters that request the next page. Empty on the last page.
    pub next: Vec<(&'static str, String)>,
}

impl StorageService {
    async fn signed_get(&self, url: &Url) -> Result<HttpRequest, AnyError> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = url.as_str().parse()?;
        match &self.signer {
            RequestSigner::S3 { credentials, region } => {
                let credential = credentials.get_credential().await?;
                AwsAuthorizer::new(&credential, "s3", region).try_authorize(&mut request, None)?;
            }
            RequestSigner::Google(credentials) => {
                let credential = credentials.get_credential().await?;
                request.headers_mut().insert("authorization", format!("Bearer {}", credential.bearer).parse()?);
            }
            RequestSigner::Azure { credentials, account } => {
                let credential = credentials.get_credential().await?;
                AzureAuthorizer::new(&credential, account).try_authorize(&mut request)?;
            }
        }
        Ok(request)
    }

    /// Fails if the identity provider issues no credentials. If valid credentials are cached, this sends no request.
    pub async fn check_credentials(&self) -> Result<()> {
        self.signed_get(&self.bucket).await.map(drop).map_err(|error| {
            let cause = describe(&*error);
            AccessDenied.error(format!(
                "cannot obtain credentials for the storage; check the workload identity or the service account ({cause})"
            ))
        })
    }

    /// Lists all versions below `prefix`. The page is empty if the service has no such listing or does not permit it.
    pub async fn versions(&self, prefix: &str, cursor: &[(&'static str, String)]) -> Result<VersionPage> {
        let query: &[(&str, &str)] = match self.signer {
            RequestSigner::S3 { .. } => &[("versions", "")],
            RequestSigner::Google(_) => &[("versions", "true")],
            RequestSigner::Azure { .. } => {
                &[("restype", "container"), ("comp", "list"), ("include", "deleted,versions")]
            }
        };
        let mut url = self.bucket.clone();
        url.query_pairs_mut().extend_pairs(query).append_pair("prefix", prefix).extend_pairs(cursor);
        let request = self.signed_get(&url).await.map_err(|error| RepositoryError::of_storage(&*error))?;
        let response = self.client.execute(request).await.map_err(|error| RepositoryError::of_storage(&error))?;
        let status = response.status();
        let body = response.into_body().bytes().await.map_err(|error| RepositoryError::of_storage(&error))?;
        let body = String::from_utf8_lossy(&body);
        if status == 200 {
            return Ok(VersionPage::parse(&body));
        }
        let answer = io::Error::other(format!("cannot list object versions: status code: {status}: {body}"));
        let error = RepositoryError::of_storage(&answer);
        let is_unsupported = status == 501 || error.reason != StorageUnreachable;
        // A service that has returned the first page does support and permit the listing.
        if is_unsupported && cursor.is_empty() { Ok(VersionPage::default()) } else { Err(error) }
    }
}

impl VersionPage {
    /// Parses the XML listing of S3, Google Cloud Storage or Azure.
    fn parse(xml: &str) -> VersionPage {
        let text = |xml: &str, tag: &str| elements(xml, tag).first().map(|text| unescape(text));
        let mut page = VersionPage::default();
        for (entry, name) in [("Version", "Key"), ("Contents", "Key"), ("Blob", "Name")] {
            page.keys.extend(elements(xml, entry).into_iter().filter_map(|entry| text(entry, name)));
        }
        if text(xml, "IsTruncated").as_deref() != Some("false") {
            for (tag, parameter) in [
                ("NextKeyMarker", "key-marker"),
                ("NextVersionIdMarker", "version-id-marker"),
                ("NextMarker", "marker"),
                ("NextGenerationMarker", "generation-marker"),
            ] {
                page.next.extend(text(xml, tag).filter(|value| !value.is_empty()).map(|value| (parameter, value)));
            }
        }
        page
    }
}

/// The content of each element with this tag. The listings use no attributes on these elements, and do not nest them.
fn elements<'a>(xml: &'a str, tag: &str) -> Vec<&'a str> {
    let (start, end) = (format!("<{tag}>"), format!("</{tag}>"));
    xml.split(start.as_str()).skip(1).filter_map(|rest| Some(rest.split_once(end.as_str())?.0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_version_listing_returns_the_keys_that_have_data_and_the_next_page_marker() {
        let s3 = "<IsTruncated>true</IsTruncated><NextKeyMarker>a&amp;b</NextKeyMarker>\
                  <NextVersionIdMarker>7</NextVersionIdMarker><DeleteMarker><Key>marker</Key></DeleteMarker>\
                  <Version><Key>a&amp;b</Key><VersionId>7</VersionId></Version>";
        let next = vec![("key-marker", "a&b".to_owned()), ("version-id-marker", "7".to_owned())];
        assert_eq!(VersionPage::parse(s3), VersionPage { keys: vec!["a&b".to_owned()], next });
        let google = "<IsTruncated>false</IsTruncated><NextMarker>a</NextMarker><Contents><Key>a</Key></Contents>";
        let azure = "<Blobs><Blob><Name>a</Name><Deleted>true</Deleted></Blob></Blobs><NextMarker></NextMarker>";
        for last_page in [google, azure] {
            assert_eq!(VersionPage::parse(last_page), VersionPage { keys: vec!["a".to_owned()], next: Vec::new() });
        }
    }
}
