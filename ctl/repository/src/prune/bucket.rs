//! An object store in memory that can be full, locked or unreachable.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

#[derive(Clone, Default, Debug)]
pub struct BucketFaults {
    pub capacity: Option<u64>,
    /// If set, deleting a path that contains this text fails with this error kind.
    pub delete: Option<(&'static str, ErrorKind)>,
    /// If set, listing a path that contains this text fails with this error kind.
    pub list: Option<(&'static str, ErrorKind)>,
    /// If set, reading a path that contains the first string fails with the second string as the service's response.
    pub get: Option<(&'static str, &'static str)>,
    pub is_write_once: bool,
}

#[derive(Default, Debug)]
pub struct FaultyBucket {
    objects: Arc<InMemory>,
    pub faults: Mutex<BucketFaults>,
}

impl FaultyBucket {
    pub async fn used_bytes(&self) -> u64 {
        self.objects.list(None).fold(0, |sum, object| async move { sum + object.unwrap().size }).await
    }

    fn faults(&self) -> BucketFaults {
        self.faults.lock().unwrap().clone()
    }
}

fn error(kind: ErrorKind) -> object_store::Error {
    object_store::Error::Generic { store: "test", source: Box::new(io::Error::from(kind)) }
}

fn check(fault: Option<(&str, ErrorKind)>, path: &Path) -> Result<()> {
    fault.filter(|(text, _)| path.as_ref().contains(text)).map_or(Ok(()), |(_, kind)| Err(error(kind)))
}

impl std::fmt::Display for FaultyBucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.objects.fmt(f)
    }
}

// The lifetimes are those that `async_trait` gives the methods of the trait.
impl ObjectStore for FaultyBucket {
    fn put_opts<'a: 'f, 'b: 'f, 'f>(
        &'a self,
        path: &'b Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> BoxFuture<'f, Result<PutResult>> {
        Box::pin(async move {
            let needed = self.used_bytes().await + payload.content_length() as u64;
            if self.faults().capacity.is_some_and(|capacity| needed > capacity) {
                return Err(error(ErrorKind::StorageFull));
            }
            if self.faults().is_write_once && self.objects.head(path).await.is_ok() {
                return Err(error(ErrorKind::PermissionDenied));
            }
            self.objects.put_opts(path, payload, options).await
        })
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let (objects, fault) = (self.objects.clone(), self.faults().delete);
        let delete = move |path: Path| {
            let objects = objects.clone();
            async move {
                check(fault, &path)?;
                objects.delete(&path).await.map(|()| path)
            }
        };
        paths.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        match prefix.map_or(Ok(()), |prefix| check(self.faults().list, prefix)) {
            Ok(()) => self.objects.list(prefix),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    fn list_with_delimiter<'a: 'f, 'b: 'f, 'f>(
        &'a self,
        prefix: Option<&'b Path>,
    ) -> BoxFuture<'f, Result<ListResult>> {
        self.objects.list_with_delimiter(prefix)
    }

    fn get_opts<'a: 'f, 'b: 'f, 'f>(&'a self, path: &'b Path, options: GetOptions) -> BoxFuture<'f, Result<GetResult>> {
        match self.faults().get.filter(|(text, _)| path.as_ref().contains(text)) {
            Some((_, response)) => {
                Box::pin(async move { Err(object_store::Error::Generic { store: "test", source: response.into() }) })
            }
            None => self.objects.get_opts(path, options),
        }
    }

    fn put_multipart_opts<'a: 'f, 'b: 'f, 'f>(
        &'a self,
        _: &'b Path,
        _: PutMultipartOptions,
    ) -> BoxFuture<'f, Result<Box<dyn MultipartUpload>>> {
        unreachable!("a repository uses no multipart uploads")
    }

    fn copy_opts<'a: 'f, 'b: 'f, 'c: 'f, 'f>(
        &'a self,
        _: &'b Path,
        _: &'c Path,
        _: CopyOptions,
    ) -> BoxFuture<'f, Result<()>> {
        unreachable!("a repository copies no objects")
    }
}
