//! A bucket of S3, Google Cloud Storage or Azure Blob Storage, or of a compatible store with conditional writes.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path as Key;
use object_store::{
    Error, GetOptions, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode,
};
use parking_lot::Mutex;
use tempfile::NamedTempFile;
use tokio::runtime::Handle;

use super::{CHANGED, DRAFT_PREFIX, Entry, OpenFile, ReadAt, Storage};

const UPLOAD_PART_BYTES: u64 = 8 << 20;
/// An object is downloaded in such blocks, of which the latest are kept.
const BLOCK_BYTES: u64 = 2 << 20;
const BLOCKS_MAX: usize = 64;
const CREATE_ATTEMPTS_MAX: u32 = 4;
const CREATE_PAUSE: Duration = Duration::from_millis(200);
const COPY_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(super) struct Bucket {
    /// The scheme and the name, as in `s3://shop`.
    root: String,
    client: Arc<dyn ObjectStore>,
    runtime: Handle,
}

impl Bucket {
    /// `path` starts with the name of the bucket.
    pub(super) fn connect(
        scheme: &str,
        path: &str,
        options: &[(String, String)],
    ) -> io::Result<Self> {
        crate::tls::ensure_provider();
        let name = path.split('/').next().unwrap_or_default();
        let client = super::clouds::client(scheme, name, options)?;
        Ok(Self { root: format!("{scheme}://{name}"), client, runtime: Handle::current() })
    }

    fn key(&self, path: &Path) -> io::Result<Key> {
        let key = path.strip_prefix(&self.root).map_err(io::Error::other)?;
        Key::parse(key.to_string_lossy()).map_err(io::Error::other)
    }

    fn entry(&self, object: &ObjectMeta) -> Entry {
        let path = format!("{}/{}", self.root, object.location).into();
        let modified_us = object.last_modified.timestamp_micros();
        Entry {
            path,
            directory: None,
            bytes: object.size,
            modified_us,
            e_tag: object.e_tag.clone(),
        }
    }

    /// A conflict with a write that is still in progress, or a timeout, leaves open whether the object
    /// exists. So that is looked up, and otherwise it is tried again.
    async fn create(&self, file: &NamedTempFile, path: &Path) -> io::Result<bool> {
        let (key, mut attempt) = (self.key(path)?, 1);
        loop {
            let cause = match self.try_create(file, path).await? {
                Ok(()) => return Ok(true),
                Err(cause @ (Error::AlreadyExists { .. } | Error::Generic { .. })) => cause,
                Err(cause) => return Err(cause.into()),
            };
            match self.client.head(&key).await {
                Ok(_) => return Ok(false),
                Err(Error::NotFound { .. }) if attempt < CREATE_ATTEMPTS_MAX => {}
                Err(_) => return Err(cause.into()),
            }
            tokio::time::sleep(CREATE_PAUSE * attempt).await;
            attempt += 1;
        }
    }

    /// The client cannot complete an upload in parts conditionally, but it can copy conditionally.
    async fn try_create(&self, file: &NamedTempFile, path: &Path) -> io::Result<Result<(), Error>> {
        let key = self.key(path)?;
        if file.as_file().metadata()?.len() <= UPLOAD_PART_BYTES {
            let content = std::fs::read(file)?.into();
            return Ok(self.client.put_opts(&key, content, PutMode::Create.into()).await.map(drop));
        }
        let draft = self.key(&path.with_file_name(draft_name()))?;
        self.upload(file, &draft).await?;
        let copied = self.client.copy_if_not_exists(&draft, &key).await;
        if self.root.starts_with("az:")
            && matches!(copied, Ok(()) | Err(Error::AlreadyExists { .. }))
        {
            tokio::time::timeout(COPY_TIMEOUT, self.await_copy(&key)).await??;
        }
        // Without the right to delete, a hidden file stays.
        let _ = self.client.delete(&draft).await;
        Ok(copied)
    }

    /// Azure may answer before it has copied. Until then, the object is empty, and its source must stay.
    async fn await_copy(&self, key: &Key) -> io::Result<()> {
        while self.client.head(key).await?.size == 0 {
            tokio::time::sleep(CREATE_PAUSE).await;
        }
        Ok(())
    }

    async fn upload(&self, file: &NamedTempFile, key: &Key) -> io::Result<()> {
        let mut upload = self.client.put_multipart(key).await?;
        let uploaded = upload_parts(&file.reopen()?, upload.as_mut()).await;
        if uploaded.is_err() {
            // The first error says more than a failure to clean up.
            let _ = upload.abort().await;
        }
        uploaded
    }
}

impl Storage for Bucket {
    fn list(&self, folder: &Path, depth: usize) -> io::Result<Vec<Entry>> {
        let prefix = self.key(folder)?;
        let objects: Vec<_> = match depth {
            1 => self.runtime.block_on(self.client.list_with_delimiter(Some(&prefix)))?.objects,
            _ => self.runtime.block_on(self.client.list(Some(&prefix)).try_collect())?,
        };
        // Consoles make an empty object for each folder, whose slash the client removes.
        let entries: Vec<_> = objects.iter().map(|object| self.entry(object)).collect();
        let folders: HashSet<_> =
            entries.iter().flat_map(|it| it.path.ancestors().skip(1)).collect();
        let is_marker =
            |it: &Entry| it.bytes == 0 && (it.path == folder || folders.contains(&*it.path));
        Ok(entries.iter().filter(|entry| !is_marker(entry)).cloned().collect())
    }

    fn find(&self, path: &Path) -> io::Result<Option<Entry>> {
        if path == Path::new(&self.root) {
            return Ok(None);
        }
        match self.runtime.block_on(self.client.head(&self.key(path)?)) {
            Err(Error::NotFound { .. }) => Ok(None),
            found => Ok(Some(self.entry(&found?))),
        }
    }

    fn open(&self, file: &Entry) -> io::Result<OpenFile> {
        let (key, bytes, e_tag) = (self.key(&file.path)?, file.bytes, file.e_tag.clone());
        Ok(OpenFile::new(
            Object {
                bucket: self.clone(),
                key,
                bytes,
                e_tag,
                blocks: Mutex::default(),
                blocks_max: 2.into(),
            },
            bytes,
        ))
    }

    fn draft(&self, _: &Path) -> io::Result<NamedTempFile> {
        NamedTempFile::with_prefix("mobula-upload-")
    }

    fn publish(&self, draft: NamedTempFile, path: &Path) -> io::Result<bool> {
        self.runtime.block_on(self.create(&draft, path))
    }

    fn replace(&self, draft: NamedTempFile, path: &Path) -> io::Result<()> {
        self.runtime.block_on(self.upload(&draft, &self.key(path)?))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        Ok(self.runtime.block_on(self.client.delete(&self.key(path)?))?)
    }

    fn remove_folder(&self, folder: &Path) -> io::Result<()> {
        self.list(folder, usize::MAX)?.iter().try_for_each(|file| self.remove(&file.path))
    }

    fn check(&self, folder: &Path) -> io::Result<()> {
        let probe = folder.join(draft_name());
        let create = || self.publish(self.draft(folder)?, &probe);
        let is_replaced = create()? && create()?;
        let _ = self.remove(&probe);
        if is_replaced {
            return Err(io::Error::other(
                "the store ignores `If-None-Match`, so rows could be lost or doubled; use another, or a local folder",
            ));
        }
        Ok(())
    }
}

struct Object {
    bucket: Bucket,
    key: Key,
    bytes: u64,
    e_tag: Option<String>,
    /// Each with its offset, the latest first.
    blocks: Mutex<Vec<(u64, Bytes)>>,
    blocks_max: AtomicUsize,
}

impl Object {
    async fn get(&self, range: Range<u64>) -> io::Result<Bytes> {
        let options = GetOptions::new().with_range(Some(range)).with_if_match(self.e_tag.clone());
        match self.bucket.client.get_opts(&self.key, options).await {
            Err(Error::Precondition { .. }) => Err(io::Error::other(CHANGED)),
            response => Ok(response?.bytes().await?),
        }
    }
}

impl ReadAt for Object {
    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        let mut blocks = self.blocks.lock();
        while !buffer.is_empty() {
            let start = offset / BLOCK_BYTES * BLOCK_BYTES;
            let block = match blocks.iter().position(|block| block.0 == start) {
                Some(at) => blocks.remove(at).1,
                None => self
                    .bucket
                    .runtime
                    .block_on(self.get(start..self.bytes.min(start + BLOCK_BYTES)))?,
            };
            let length = block.get((offset - start) as usize..).unwrap_or_default().read(buffer)?;
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            (buffer, offset) = (&mut buffer[length..], offset + length as u64);
            blocks.insert(0, (start, block));
            blocks.truncate(self.blocks_max.load(Relaxed));
        }
        Ok(())
    }

    fn expect_cursors(&self, count: usize) {
        self.blocks_max.store((2 * count).clamp(2, BLOCKS_MAX), Relaxed);
    }
}

async fn upload_parts(file: &File, upload: &mut dyn MultipartUpload) -> io::Result<()> {
    loop {
        let mut part = Vec::with_capacity(UPLOAD_PART_BYTES as usize);
        if file.take(UPLOAD_PART_BYTES).read_to_end(&mut part)? == 0 {
            return Ok(upload.complete().await.map(drop)?);
        }
        upload.put_part(part.into()).await?;
    }
}

fn draft_name() -> String {
    format!("{DRAFT_PREFIX}{:x}", fastrand::u64(..))
}
