//! Objects on disk.
//!
//! Objects that are evicted together share one file. The file has no name, so the operating system
//! frees it however the process ends.
//!
//! Invariants:
//! - **SL-1** An object counts as being on disk only after its file has been synchronised.
//! - **SL-2** Reading returns exactly what was written, or an error.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mobula_platform::{files, memory};

use super::ObjectError;
use super::object::{Digest, ObjectId};

/// Objects that leave memory together fill about one file of this size.
pub(super) const SPILL_FILE_BYTES: u64 = 128 << 20;
/// Read and compared at a time, while it is in the processor's cache.
const PIECE_BYTES: usize = 1 << 20;

/// The directory for evicted objects.
#[derive(Clone, Debug)]
pub(super) struct Spill {
    dir: PathBuf,
    bytes_max: u64,
    used: Arc<AtomicU64>,
}

/// A copy of an object on disk. Its place is free when this is dropped.
#[derive(Debug)]
pub(super) struct OnDisk {
    file: Arc<File>,
    at: u64,
    bytes: u64,
    digest: Digest,
    used: Arc<AtomicU64>,
}

/// Space in the directory that counts as used until this is dropped.
#[derive(Debug)]
pub(super) struct DiskSpace {
    bytes: u64,
    used: Arc<AtomicU64>,
}

/// An object that was written to the place of another one.
pub(super) struct Part {
    bytes: u64,
    digest: Digest,
}

impl Spill {
    /// Uses a directory, which is made if there is none.
    ///
    /// # Errors
    /// With its name, when no file can be written there.
    pub(super) fn new(dir: &Path, bytes_max: u64) -> io::Result<Self> {
        let spill = Self { dir: dir.to_owned(), bytes_max, used: Arc::default() };
        let tried = fs::create_dir_all(dir).and_then(|()| files::create_unnamed(dir));
        tried.map_err(|why| spill.named(&why))?;
        Ok(spill)
    }

    /// Writes objects into a new file, each of which then has a place of its own.
    ///
    /// # Errors
    /// With the name of the directory; nothing is left there.
    pub(super) fn write(&self, objects: &[Bytes]) -> io::Result<Vec<OnDisk>> {
        let bytes: u64 = objects.iter().map(|object| object.len() as u64).sum();
        self.check_room(bytes)?;
        self.write_file(objects).map_err(|why| self.named(&why))
    }

    /// Creates a file of this size that can be mapped.
    pub(super) fn create(&self, bytes: u64) -> io::Result<(OwnedFd, DiskSpace)> {
        self.check_room(bytes)?;
        self.used.fetch_add(bytes, Ordering::Relaxed);
        let space = DiskSpace { bytes, used: self.used.clone() };
        Ok((memory::create_in(&self.dir, bytes)?, space))
    }

    pub(super) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    pub(super) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    fn check_room(&self, bytes: u64) -> io::Result<()> {
        if self.used().saturating_add(bytes) > self.bytes_max {
            let why = format!("the limit of {} bytes is reached", self.bytes_max);
            return Err(self.named(&io::Error::new(ErrorKind::QuotaExceeded, why)));
        }
        Ok(())
    }

    fn write_file(&self, objects: &[Bytes]) -> io::Result<Vec<OnDisk>> {
        let file = Arc::new(files::create_unnamed(&self.dir)?);
        let (mut at, mut written) = (0, Vec::with_capacity(objects.len()));
        for object in objects {
            file.write_all_at(object, at)?;
            let (bytes, digest) = (object.len() as u64, *blake3::hash(object).as_bytes());
            self.used.fetch_add(bytes, Ordering::Relaxed);
            let (file, used) = (file.clone(), self.used.clone());
            written.push(OnDisk { file, at, bytes, digest, used });
            at = at.saturating_add(bytes);
        }
        file.sync_data()?;
        // It has left memory only when the system does not keep it there either.
        files::evict(&file)?;
        Ok(written)
    }

    fn named(&self, why: &io::Error) -> io::Error {
        io::Error::new(why.kind(), format!("{}: {why}", self.dir.display()))
    }
}

impl OnDisk {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reads the object into `whole`, which has its size.
    pub(super) fn read_whole(&self, id: ObjectId, whole: &mut [u8]) -> Result<(), ObjectError> {
        let place = match self.read(whole) {
            Ok(true) => return Ok(()),
            Ok(false) => "the disk".into(),
            Err(why) => format!("the disk ({why})"),
        };
        Err(ObjectError::Damaged { object: id, place })
    }

    /// Writes objects, which take no more room together, to the place of this one. It can no longer be read
    /// then, even if that fails.
    pub(super) fn overwrite(&self, objects: &[impl AsRef<[u8]>]) -> io::Result<Vec<Part>> {
        let (mut at, mut parts) = (self.at, Vec::with_capacity(objects.len()));
        for object in objects.iter().map(AsRef::as_ref) {
            self.file.write_all_at(object, at)?;
            let (bytes, digest) = (object.len() as u64, *blake3::hash(object).as_bytes());
            parts.push(Part { bytes, digest });
            at = at.saturating_add(bytes);
        }
        self.file.sync_data()?;
        files::evict(&self.file)?;
        Ok(parts)
    }

    /// Gives each object that was written here its own part of the place. The rest becomes free.
    pub(super) fn divide(mut self, parts: &[Part]) -> Vec<Self> {
        let mut copies = Vec::with_capacity(parts.len());
        for &Part { bytes, digest } in parts {
            let (file, used) = (self.file.clone(), self.used.clone());
            copies.push(Self { file, at: self.at, bytes, digest, used });
            self.at = self.at.saturating_add(bytes);
            self.bytes = self.bytes.saturating_sub(bytes);
        }
        copies
    }

    /// Reads the object into `whole`, which has its size. False if it is not what was written.
    pub(super) fn read(&self, whole: &mut [u8]) -> io::Result<bool> {
        let (mut digest, mut at) = (blake3::Hasher::new(), self.at);
        for piece in whole.chunks_mut(PIECE_BYTES) {
            self.file.read_exact_at(piece, at)?;
            digest.update(piece);
            at = at.saturating_add(piece.len() as u64);
        }
        Ok(digest.finalize() == self.digest)
    }
}

impl Drop for DiskSpace {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Drop for OnDisk {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
        if Arc::strong_count(&self.file) > 1 && self.bytes > 0 {
            files::punch_hole(self.file.as_fd(), self.at, self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory that goes away with the test.
    struct Dir(PathBuf);

    impl Dir {
        fn new(name: &str) -> Self {
            let name = format!("mobula-spill-{name}-{}", std::process::id());
            Self(std::env::temp_dir().join(name))
        }
    }

    impl Drop for Dir {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn read(copy: &OnDisk) -> io::Result<(bool, Vec<u8>)> {
        let mut whole = vec![0; copy.bytes as usize];
        copy.read(&mut whole).map(|is_whole| (is_whole, whole))
    }

    /// SL-1, SL-2.
    #[test]
    fn objects_come_back_from_one_file_without_a_name_and_their_places_become_free() {
        let dir = Dir::new("back");
        let spill = Spill::new(&dir.0, 1 << 30).unwrap();
        let objects = [1_usize, 3 << 20, 70_000].map(|bytes| Bytes::from(vec![bytes as u8; bytes]));
        let mut copies = spill.write(&objects).unwrap();
        assert_eq!(fs::read_dir(&dir.0).unwrap().count(), 0);
        for (copy, object) in copies.iter().zip(&objects) {
            assert_eq!(read(copy).unwrap(), (true, object.to_vec()));
        }
        let blocks =
            |file: &File| std::os::unix::fs::MetadataExt::blocks(&file.metadata().unwrap());
        let (file, before) = (copies[0].file.clone(), blocks(&copies[0].file));
        drop(copies.remove(1));
        assert_eq!(spill.used(), 70_001);
        let is_freed = blocks(&file) < before / 2;
        assert_eq!(
            is_freed,
            !mobula_platform::is_portable(),
            "{} of {before} blocks are left",
            blocks(&file)
        );
        assert_eq!(read(&copies[1]).unwrap().1, objects[2]);
    }

    /// SL-2.
    #[test]
    fn what_was_changed_on_disk_is_noticed() {
        let dir = Dir::new("changed");
        let spill = Spill::new(&dir.0, 1 << 30).unwrap();
        let copy = spill.write(&[Bytes::from(vec![7; 5_000])]).unwrap().remove(0);
        copy.file.write_all_at(&[8], 4_000).unwrap();
        assert!(!read(&copy).unwrap().0);
        copy.file.set_len(4_000).unwrap();
        assert!(read(&copy).is_err());
    }

    #[test]
    fn a_directory_that_cannot_take_more_is_named() {
        let dir = Dir::new("full");
        let spill = Spill::new(&dir.0, 1_000).unwrap();
        let refused = spill.write(&[Bytes::from(vec![7; 2_000])]).unwrap_err().to_string();
        assert!(refused.contains("mobula-spill-full") && refused.contains("1000"), "{refused}");
        fs::remove_dir(&dir.0).unwrap();
        let refused = spill.write(&[Bytes::from_static(b"x")]).unwrap_err().to_string();
        assert!(refused.contains("mobula-spill-full"), "{refused}");
        assert_eq!(spill.used(), 0);
        assert!(Spill::new(Path::new("/proc/mobula"), 1).is_err());
    }
}
