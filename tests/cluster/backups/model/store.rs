//! An object store that fails, or kills its process, at a chosen request.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, StreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tokio::sync::{Mutex, Notify};

/// What goes wrong during one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    /// The process ends at its write with this number, before or after the write takes effect.
    Kill {
        write: u32,
        takes_effect: bool,
    },
    /// The request with this number fails, although a write may take effect.
    Error {
        request: u32,
        takes_effect: bool,
    },
    /// The store keeps the first manifest that it is told to delete, and says so or not.
    Retain {
        is_silent: bool,
    },
}

impl Fault {
    pub(super) fn kind(self) -> &'static str {
        match self {
            Self::None => "no fault",
            Self::Kill { .. } => "kill",
            Self::Error { .. } => "store error",
            Self::Retain { .. } => "retained manifest",
        }
    }
}

/// The store of one command. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct FaultyStore {
    inner: Arc<dyn ObjectStore>,
    /// Where a killed write leaves a part of its file.
    directory: Option<PathBuf>,
    fault: Fault,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    requests: AtomicU32,
    /// Locked during each write, so that none is under way when the process is killed.
    writes: Mutex<u32>,
    has_struck: AtomicBool,
    killed: Notify,
}

fn failure<T>() -> Result<T> {
    Err(object_store::Error::Generic { store: "test", source: "a planned fault".into() })
}

impl FaultyStore {
    pub(super) fn new(
        inner: Arc<dyn ObjectStore>,
        directory: Option<PathBuf>,
        fault: Fault,
    ) -> Self {
        Self { inner, directory, fault, state: Arc::default() }
    }

    pub(super) fn has_struck(&self) -> bool {
        self.state.has_struck.load(Ordering::SeqCst)
    }

    /// Runs a command; returns `None` if it was killed.
    pub(super) async fn run<T>(&self, command: impl Future<Output = T>) -> Option<T> {
        let ended = tokio::select! {
            ended = command => Some(ended),
            () = self.state.killed.notified() => None,
        };
        // A command that fails gives up its other writes, of which one may be under way.
        *self.state.writes.lock().await = u32::MAX;
        ended
    }

    fn strike(&self) -> bool {
        !self.state.has_struck.swap(true, Ordering::SeqCst)
    }

    /// Counts a request. If it is to fail, returns whether it takes effect.
    fn fails(&self) -> Option<bool> {
        let number = self.state.requests.fetch_add(1, Ordering::SeqCst);
        match self.fault {
            Fault::Error { request, takes_effect } if request == number && self.strike() => {
                Some(takes_effect)
            }
            _ => None,
        }
    }

    /// Writes an object, or deletes it.
    async fn write(&self, name: &Path, payload: Option<PutPayload>) -> Result<Option<PutResult>> {
        let (store, name) = (self.clone(), name.clone());
        // A write that has begun ends, also if the command does not wait for it.
        match tokio::spawn(async move { store.write_alone(&name, payload).await }).await.unwrap() {
            Some(result) => result,
            None => std::future::pending().await,
        }
    }

    /// Returns `None` if the process has ended.
    async fn write_alone(
        &self,
        name: &Path,
        payload: Option<PutPayload>,
    ) -> Option<Result<Option<PutResult>>> {
        let mut writes = self.state.writes.lock().await;
        let number = *writes;
        *writes = number.checked_add(1)?;
        let apply = async || match &payload {
            Some(payload) => self.inner.put(name, payload.clone()).await.map(Some),
            None => self.inner.delete(name).await.map(|()| None),
        };
        match (self.fault, self.fails()) {
            (Fault::Kill { write, takes_effect }, _) if write == number && self.strike() => {
                if takes_effect {
                    apply().await.unwrap();
                } else if let (Some(directory), Some(_)) = (&self.directory, &payload) {
                    let partial = directory.join(format!("{name}#1"));
                    std::fs::create_dir_all(partial.parent().unwrap()).unwrap();
                    std::fs::write(partial, "a part").unwrap();
                }
                *writes = u32::MAX;
                self.state.killed.notify_one();
                None
            }
            (Fault::Retain { is_silent }, _)
                if payload.is_none() && name.as_ref().starts_with("backups/") && self.strike() =>
            {
                Some(if is_silent { Ok(None) } else { failure() })
            }
            (_, Some(true)) => Some(apply().await.and(failure())),
            (_, Some(false)) => Some(failure()),
            (_, None) => Some(apply().await),
        }
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} with {:?}", self.inner, self.fault)
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, name: &Path, payload: PutPayload, _: PutOptions) -> Result<PutResult> {
        Ok(self.write(name, Some(payload)).await?.unwrap())
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        panic!("the model has no faults for multipart uploads");
    }

    async fn get_opts(&self, name: &Path, options: GetOptions) -> Result<GetResult> {
        if self.fails().is_some() { failure() } else { self.inner.get_opts(name, options).await }
    }

    fn delete_stream(
        &self,
        names: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = move |name: Result<Path>| {
            let store = store.clone();
            async move {
                let name = name?;
                store.write(&name, None).await.map(|_| name)
            }
        };
        names.then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let listed = self.inner.list(prefix);
        match self.fails() {
            Some(_) => listed.take(1).chain(stream::iter([failure()])).boxed(),
            None => listed,
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        if self.fails().is_some() {
            failure()
        } else {
            self.inner.list_with_delimiter(prefix).await
        }
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        panic!("the model has no faults for copies");
    }
}
