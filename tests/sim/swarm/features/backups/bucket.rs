//! A bucket in memory that can become full.

use std::fmt;
use std::io;

use async_trait::async_trait;
use futures_util::stream::{BoxStream, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(super) struct Bucket {
    objects: InMemory,
    /// The number of chunks that fill it. It then takes only empty objects, as those of locks are.
    pub quota: Mutex<Option<usize>>,
}

impl Bucket {
    /// Returns the file names of the objects in and below a folder, in order.
    pub(super) async fn names(&self, folder: &str) -> Vec<String> {
        let objects = self.objects.list(Some(&folder.into()));
        let names = objects.map_ok(|object| object.location.filename().unwrap().to_owned());
        names.try_collect().await.unwrap()
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.objects.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(
        &self,
        name: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let quota = *self.quota.lock();
        if let Some(quota) = quota
            && self.names("chunks").await.len() >= quota
            && payload.content_length() > 0
        {
            let source = io::Error::from(io::ErrorKind::StorageFull).into();
            return Err(object_store::Error::Generic { store: "memory", source });
        }
        self.objects.put_opts(name, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        panic!("backups make no multipart uploads");
    }

    async fn get_opts(&self, name: &Path, options: GetOptions) -> Result<GetResult> {
        self.objects.get_opts(name, options).await
    }

    fn delete_stream(
        &self,
        names: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.objects.delete_stream(names)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.objects.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        panic!("backups copy no objects");
    }
}
