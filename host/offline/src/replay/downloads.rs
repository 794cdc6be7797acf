//! Downloads the segments that a replay will need, several at a time. Each is small, so the time of
//! a request would otherwise dominate.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use instar_archive::{Object, Store, StoreError};
use instar_env::thread::{self, JoinHandle};
use std::os::unix::fs::OpenOptionsExt;

use crate::limits;

type Download = JoinHandle<Result<File, StoreError>>;

pub struct Downloads {
    store: Arc<dyn Store>,
    directory: PathBuf,
    /// The downloads that have started, in the order in which they will be used. The waiting objects follow
    /// them.
    started: VecDeque<(Object, Download)>,
    waiting: VecDeque<Object>,
}

impl Downloads {
    pub fn new(store: Arc<dyn Store>, directory: &Path) -> Self {
        let (started, waiting) = Default::default();
        Self { store, directory: directory.to_owned(), started, waiting }
    }

    /// Replaces the objects that are downloaded ahead.
    pub fn expect(&mut self, objects: impl Iterator<Item = Object>) {
        self.started.clear();
        self.waiting = objects.collect();
    }

    /// Returns an object's content, whether or not it is the next expected one.
    pub fn take(&mut self, object: &Object) -> Result<File, StoreError> {
        while self.has_room()
            && let Some(next) = self.waiting.pop_front()
        {
            let download = self.start(&next)?;
            self.started.push_back((next, download));
        }
        let download = match self.started.pop_front_if(|(next, _)| next == object) {
            Some((_, download)) => download,
            None => self.start(object)?,
        };
        download.join().map_err(|_| StoreError::Failed("a download has panicked".to_owned()))?
    }

    fn has_room(&self) -> bool {
        let bytes: u64 = self.started.iter().map(|(object, _)| object.bytes).sum();
        self.started.len() < limits::ARCHIVE_DOWNLOADS && bytes < limits::ARCHIVE_DOWNLOAD_BYTES
    }

    fn start(&self, object: &Object) -> io::Result<Download> {
        let path = self.directory.join("download");
        let mut file =
            File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        fs::remove_file(path)?;
        let (store, object) = (self.store.clone(), object.clone());
        thread::spawn("download", move || {
            store.get(&object, &file)?;
            file.rewind()?;
            Ok(file)
        })
    }
}
