//! The file operations that the snapshot store needs, on disk and in memory. Tests implement them with faults.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use crate::storage::disk::{DataDirLock, Reclaimer, free_bytes};
use crate::system::files::{FileExt, sync_directory};

/// A directory.
pub(crate) trait Folder: Send + Sync {
    /// The path of a file, for errors and log lines.
    fn path(&self, name: &str) -> PathBuf;

    /// Lists the names of all entries, and whether each is a file.
    fn list(&self) -> io::Result<Vec<(OsString, bool)>>;

    /// Creates a file. An existing one is emptied.
    fn create(&self, name: &str) -> io::Result<Arc<dyn Blob>>;

    /// Opens an existing file for reading.
    fn open(&self, name: &str) -> io::Result<Arc<dyn Blob>>;

    /// Opens an existing file for reading and writing.
    fn reopen(&self, name: &str) -> io::Result<Arc<dyn Blob>>;

    /// Renames a file atomically, and replaces an existing one of the new name. A replaced file that is open stays
    /// readable.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. If it is open, it stays readable.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes all earlier creations, renames and removals durable.
    fn sync(&self) -> io::Result<()>;

    /// Free bytes for new files; `None` if unknown. If there are fewer than wanted, first waits until the space of
    /// deleted files is free.
    fn free_bytes(&self, _wanted_bytes: u64) -> Option<u64> {
        None
    }
}

/// An open file.
pub(crate) trait Blob: Send + Sync {
    /// The length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Reads bytes at `offset`, and returns how many: 0 only at the end of the file.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all bytes at `offset`.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Shortens the file to this length.
    fn truncate(&self, bytes: u64) -> io::Result<()>;

    /// Makes all written bytes durable.
    fn sync(&self) -> io::Result<()>;
}

/// A directory on disk. While this value exists, the data directory stays locked.
pub(crate) struct DiskFolder {
    dir: PathBuf,
    _lock: Option<Arc<DataDirLock>>,
    reclaimer: Reclaimer,
}

impl DiskFolder {
    /// An existing directory that belongs to no open log.
    pub fn new(dir: &Path) -> Self {
        Self::of_node(dir, None, Reclaimer::new(0))
    }

    /// An existing directory, inside the data directory that `lock` protects.
    pub fn of_node(dir: &Path, lock: Option<Arc<DataDirLock>>, reclaimer: Reclaimer) -> Self {
        Self { dir: dir.to_path_buf(), _lock: lock, reclaimer }
    }

    fn blob(&self, file: File) -> Arc<dyn Blob> {
        Arc::new(DiskBlob { file: Some(file), reclaimer: self.reclaimer.clone() })
    }
}

impl Folder for DiskFolder {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn list(&self) -> io::Result<Vec<(OsString, bool)>> {
        fs::read_dir(&self.dir)?
            .map(|entry| entry.and_then(|entry| Ok((entry.file_name(), entry.file_type()?.is_file()))))
            .collect()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(self.path(name))?;
        Ok(self.blob(file))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        Ok(self.blob(File::open(self.path(name))?))
    }

    fn reopen(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        Ok(self.blob(OpenOptions::new().read(true).write(true).open(self.path(name))?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn sync(&self) -> io::Result<()> {
        sync_directory(&self.dir)
    }

    fn free_bytes(&self, wanted_bytes: u64) -> Option<u64> {
        self.reclaimer.free_bytes(wanted_bytes, || free_bytes(&self.dir))
    }
}

/// An open file of a [`DiskFolder`]. Closing a removed file frees its blocks, and the driver or the event loop may hold
/// the last reference to it. So the reclaimer closes it (rule P4).
struct DiskBlob {
    /// `None` only during `drop`.
    file: Option<File>,
    reclaimer: Reclaimer,
}

impl DiskBlob {
    fn file(&self) -> io::Result<&File> {
        self.file.as_ref().ok_or_else(|| io::Error::other("the file is closed"))
    }
}

impl Blob for DiskBlob {
    fn len(&self) -> io::Result<u64> {
        Blob::len(self.file()?)
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        Blob::read_at(self.file()?, bytes, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        Blob::write_at(self.file()?, bytes, offset)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        Blob::truncate(self.file()?, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        Blob::sync(self.file()?)
    }
}

impl Drop for DiskBlob {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            self.reclaimer.close(file);
        }
    }
}

impl Blob for File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        loop {
            match FileExt::read_at(self, bytes, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.set_len(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// A directory in memory: its files by name.
#[derive(Default)]
pub(crate) struct MemoryFolder(Mutex<BTreeMap<String, FileContents>>);

/// The bytes of a file, shared by all open handles.
#[derive(Clone, Default)]
struct FileContents(Arc<RwLock<Vec<u8>>>);

impl MemoryFolder {
    fn get(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        match self.0.lock().get(name) {
            Some(contents) => Ok(Arc::new(contents.clone())),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

impl Folder for MemoryFolder {
    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("memory").join(name)
    }

    fn list(&self) -> io::Result<Vec<(OsString, bool)>> {
        Ok(self.0.lock().keys().map(|name| (name.into(), true)).collect())
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        let contents = FileContents::default();
        self.0.lock().insert(name.to_owned(), contents.clone());
        Ok(Arc::new(contents))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        self.get(name)
    }

    fn reopen(&self, name: &str) -> io::Result<Arc<dyn Blob>> {
        self.get(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.0.lock();
        let contents = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), contents);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.lock().remove(name).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Blob for FileContents {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.read().len() as u64)
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let contents = self.0.read();
        let rest = usize::try_from(offset).ok().and_then(|offset| contents.get(offset..)).unwrap_or_default();
        let count = rest.len().min(bytes.len());
        bytes[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut contents = self.0.write();
        let offset = usize::try_from(offset).map_err(|_| io::ErrorKind::OutOfMemory)?;
        let end = offset.checked_add(bytes.len()).ok_or(io::ErrorKind::OutOfMemory)?;
        if contents.len() < end {
            let more = end - contents.len();
            contents.try_reserve(more).map_err(|_| io::ErrorKind::OutOfMemory)?;
            contents.resize(end, 0);
        }
        contents[offset..end].copy_from_slice(bytes);
        Ok(())
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.0.write().truncate(usize::try_from(bytes).unwrap_or(usize::MAX));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
