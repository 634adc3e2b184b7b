//! [`ByUrl`]: the objects below a URL of a server that speaks S3.
//!
//! An object's name is appended to the URL. But only a bucket can be listed, and the URL does not show where the bucket ends and the
//! prefix begins: the bucket may be in the host's name, in the first segment, or behind a base path such as `/storage/v1/s3`.
//! So the first listing asks the server.

use crate::OpenError;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use http::Uri;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey},
    path::Path,
    prefix::PrefixStore,
};
use std::{
    fmt,
    sync::{Arc, OnceLock},
};

/// The most segments of a path that can belong to the address of a bucket.
const BUCKET_SEGMENTS_MAX: usize = 8;

/// One way to divide the URL into a bucket and a prefix.
type Division = PrefixStore<AmazonS3>;

#[derive(Clone, Debug)]
pub(crate) struct ByUrl {
    /// The documented form, `HOST/BUCKET/PREFIX`. All divisions give an object the same URL.
    usual: Division,
    others: Arc<[Division]>,
    /// The division whose listing has succeeded.
    listable: Arc<OnceLock<Division>>,
}

impl ByUrl {
    pub(crate) fn open(s3: &AmazonS3Builder, url: &Uri) -> Result<Self, OpenError> {
        let scheme = url.scheme_str().ok_or(OpenError::Malformed)?;
        let host = url.authority().ok_or(OpenError::Malformed)?;
        let segments: Vec<&str> =
            url.path().split('/').filter(|segment| !segment.is_empty()).collect();
        let divide = |at: usize| -> Result<Division, OpenError> {
            let (bucket, prefix) = segments.split_at(at);
            let endpoint = format!("{scheme}://{host}/{}", bucket.join("/"));
            let prefix = Path::from_url_path(prefix.join("/")).map_err(|_| OpenError::Malformed)?;
            // In this style the library takes the endpoint for the address of the bucket.
            let client = s3
                .clone()
                .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint.trim_end_matches('/'))
                .with_virtual_hosted_style_request(true)
                .with_bucket_name(host.host());
            Ok(PrefixStore::new(client.build()?, prefix))
        };

        let usual = segments.len().min(1);
        let others = (0..=segments.len().min(BUCKET_SEGMENTS_MAX)).filter(|at| *at != usual);
        Ok(Self {
            usual: divide(usual)?,
            others: others.map(divide).collect::<Result<_, _>>()?,
            listable: Arc::default(),
        })
    }
}

#[async_trait::async_trait]
impl ObjectStore for ByUrl {
    /// If no division can be listed, the error is that of the usual one.
    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        if let Some(listable) = self.listable.get() {
            return listable.list_with_delimiter(prefix).await;
        }

        let failure = match self.usual.list_with_delimiter(prefix).await {
            Ok(listing) => {
                self.listable.get_or_init(|| self.usual.clone());
                return Ok(listing);
            }
            Err(failure) => failure,
        };

        for other in self.others.iter() {
            if let Ok(listing) = other.list_with_delimiter(prefix).await {
                self.listable.get_or_init(|| other.clone());
                return Ok(listing);
            }
        }
        Err(failure)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let store = self.clone();
        let prefix = prefix.cloned();
        let listing = async move {
            if store.listable.get().is_none() {
                store.list_with_delimiter(prefix.as_ref()).await?;
            }
            Result::<_>::Ok(store.listable.get().unwrap_or(&store.usual).list(prefix.as_ref()))
        };
        stream::once(listing).try_flatten().boxed()
    }

    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.usual.put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.usual.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.usual.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.usual.delete_stream(paths)
    }

    /// A copy names its source by the name of the bucket, which is not known.
    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(object_store::Error::NotSupported {
            source: "a copy within a location that is a URL".into(),
        })
    }
}

impl fmt::Display for ByUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.usual.fmt(f)
    }
}
