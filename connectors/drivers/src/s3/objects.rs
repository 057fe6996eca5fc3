//! Uploads that meet a bucket's conditions, and deletions that spare a newer version.

use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kubemq_connectors::Failure;
use kubemq_connectors::content::Content;
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode, Url};
use ring::digest::{SHA256, digest};

use super::{Bucket, MAX_RESPONSE_BYTES, S3, S3Response, errors};
use crate::cloud::uploads::Existing;
use crate::http::{self, Reply};

impl S3 {
    pub(crate) async fn put(&self, bucket: &Bucket, key: &str, data: Bytes) -> Result<S3Response, Failure> {
        self.put_as(bucket, key, data, Content::default()).await
    }

    /// Stores an object with the type and encoding that its sender declared. `content_type` overrides the type.
    pub(crate) async fn put_as(
        &self,
        bucket: &Bucket,
        key: &str,
        data: Bytes,
        content: Content<'_>,
    ) -> Result<S3Response, Failure> {
        let mut headers = content.headers();
        headers.retain(|(name, _)| !self.attributes.upload.contains_key(*name));

        let url = bucket.object_url(key)?;
        let mut reply = self.upload(&url, &data, &headers).await?;
        if errors::code(&reply) == "AccessDenied" {
            // A policy that forbids replacing objects does so by demanding this header.
            headers.push(("if-none-match", "*"));
            match self.upload(&url, &data, &headers).await? {
                second if second.status == StatusCode::PRECONDITION_FAILED => return self.confirm(url, &data).await,
                second if second.status == StatusCode::NOT_IMPLEMENTED => {}
                second => reply = second,
            }
        }
        self.check(&reply)?;
        Ok(S3Response { headers: reply.headers, body: Bytes::new() })
    }

    /// Uploads with a checksum if the bucket demands one, as it does with Object Lock.
    async fn upload(&self, url: &Url, data: &Bytes, extra_headers: &[(&str, &str)]) -> Result<Reply, Failure> {
        let has_checksum = self.needs_checksum.load(Ordering::Relaxed);
        let reply = self.upload_once(url, data, extra_headers, has_checksum).await?;
        if has_checksum || !matches!(errors::code(&reply).as_str(), "InvalidRequest" | "MissingContentMD5") {
            return Ok(reply);
        }
        let reply = self.upload_once(url, data, extra_headers, true).await?;
        self.needs_checksum.fetch_or(reply.status.is_success(), Ordering::Relaxed);
        Ok(reply)
    }

    async fn upload_once(
        &self,
        url: &Url,
        data: &Bytes,
        extra_headers: &[(&str, &str)],
        has_checksum: bool,
    ) -> Result<Reply, Failure> {
        let mut headers = self.attributes.upload.clone();
        http::add(&mut headers, extra_headers.iter().copied())?;
        if has_checksum {
            let checksum = STANDARD.encode(digest(&SHA256, data));
            let pairs = [("x-amz-sdk-checksum-algorithm", "SHA256"), ("x-amz-checksum-sha256", checksum.as_str())];
            http::add(&mut headers, pairs)?;
        }
        let result = self.send(Method::PUT, url.clone(), headers, data.clone()).await;
        self.uploads.record(url.as_str(), data, result.as_ref().map(reqwest::Response::status));
        Reply::read(result?, MAX_RESPONSE_BYTES).await
    }

    /// Confirms an upload whose object exists and may not be replaced.
    async fn confirm(&self, url: Url, data: &Bytes) -> Result<S3Response, Failure> {
        let response = self.send(Method::GET, url.clone(), HeaderMap::new(), Bytes::new()).await?;
        let headers = response.headers().clone();
        let existing = match response.status() {
            StatusCode::FORBIDDEN => Existing::Unreadable,
            StatusCode::OK if response.content_length().is_some_and(|length| length != data.len() as u64) => {
                Existing::Different
            }
            _ => Existing::compare(&self.read(response, Some(data.len())).await?.body, data),
        };
        self.uploads.confirm(url.as_str(), data, existing)?;
        Ok(S3Response { headers, body: Bytes::new() })
    }

    /// Deletes an object, unless it no longer has this ETag.
    pub(crate) async fn delete_version(&self, bucket: &Bucket, key: &str, etag: &str) -> Result<(), Failure> {
        let url = bucket.object_url(key)?;
        // Some compatible services ignore the condition of a deletion.
        let head = self.send(Method::HEAD, url.clone(), HeaderMap::new(), Bytes::new()).await?;
        if head.status() == StatusCode::NOT_FOUND || self.read(head, None).await?.etag() != etag {
            return Ok(());
        }
        if etag.is_empty() {
            return self.delete(bucket, key).await;
        }
        let mut headers = HeaderMap::new();
        http::add(&mut headers, [("if-match", format!("\"{etag}\"").as_str())])?;
        let response = self.send(Method::DELETE, url, headers, Bytes::new()).await?;
        match response.status() {
            StatusCode::NOT_FOUND | StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => Ok(()),
            // The service has no conditional deletion.
            StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED => self.delete(bucket, key).await,
            _ => self.read(response, None).await.map(drop),
        }
    }
}
