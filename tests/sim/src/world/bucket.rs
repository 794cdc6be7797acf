//! The object store of the archive, in memory, with faults for each member's host.
//!
//! Check: no object is ever replaced.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Write};
use std::sync::Arc;
use std::time::Duration;

use instar_archive::{Object, Store, StoreError};
use instar_config::ArchiveUrl;
use rand::RngExt;

use super::{MEMBER_HOSTS, Until, heap, world};

/// How long a request takes without a fault.
const LATENCY: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum BucketFault {
    #[default]
    Unreachable,
    /// It can be read, but takes no object.
    Full,
    /// A request fails after it has taken effect, or a part of it.
    LostResponses,
    /// A request takes up to this long.
    Slow(Duration),
}

type Objects = BTreeMap<String, Arc<[u8]>>;

#[derive(Default)]
pub struct Bucket {
    objects: RefCell<Objects>,
    pub faults: [Until<BucketFault>; MEMBER_HOSTS],
}

impl Bucket {
    /// The objects as they are now, for any thread.
    pub fn copy(&self) -> impl Store + use<> {
        View(Some(self.objects.borrow().clone()))
    }

    pub fn clear(&self) {
        heap::uncounted(|| self.objects.borrow_mut().clear());
    }
}

/// Opens the bucket for a member.
pub(super) fn open(_: &ArchiveUrl, _: bool) -> Result<Arc<dyn Store>, StoreError> {
    Ok(Arc::new(View(None)))
}

/// A copy of the bucket, or with `None` the bucket itself.
struct View(Option<Objects>);

impl View {
    fn read<T>(&self, work: impl FnOnce(&Objects) -> T) -> Result<T, StoreError> {
        match &self.0 {
            Some(copy) => Ok(work(copy)),
            None => request(false, |objects, _| work(objects)),
        }
    }
}

/// Runs a member's request between two delays. `work` is told if its response will be lost.
fn request<T>(adds: bool, work: impl FnOnce(&mut Objects, bool) -> T) -> Result<T, StoreError> {
    let host = super::libc_calls::current_host().expect("only members use the bucket");
    let fault = world().bucket.faults[host].get();
    let longest = if let Some(BucketFault::Slow(longest)) = fault { longest } else { LATENCY };
    let wait = || {
        let share = world().random.borrow_mut().random();
        instar_env::thread::sleep(longest.mul_f64(share) / 2);
    };
    let failed = || Err(StoreError::Failed(format!("{fault:?}")));
    wait();
    if fault == Some(BucketFault::Unreachable) || adds && fault == Some(BucketFault::Full) {
        return failed();
    }
    let is_lost = fault == Some(BucketFault::LostResponses) && world().random.borrow_mut().random();
    let result = work(&mut world().bucket.objects.borrow_mut(), is_lost);
    wait();
    if is_lost { failed() } else { Ok(result) }
}

impl Store for View {
    fn directories(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        self.read(|objects| {
            let below = objects.keys().filter_map(|it| {
                it.strip_prefix(directory)?.trim_start_matches('/').split('/').next()
            });
            BTreeSet::from_iter(below).into_iter().map(str::to_owned).collect()
        })
    }

    fn list(&self, directory: &str, after: Option<&Object>) -> Result<Vec<Object>, StoreError> {
        let after = after.map(Object::to_string).unwrap_or_default();
        self.read(|objects| {
            let listed =
                objects.iter().filter(|(name, _)| name.starts_with(directory) && **name > after);
            listed.filter_map(|(name, bytes)| Object::parse(name, bytes.len() as u64)).collect()
        })
    }

    fn put(&self, object: &Object, mut content: &File) -> Result<(), StoreError> {
        request(true, |objects, _| {
            heap::uncounted(|| {
                let mut bytes = Vec::new();
                content.read_to_end(&mut bytes).expect("the simulator's own files are usable");
                if objects.get(&object.to_string()).is_some_and(|it| it[..] != bytes) {
                    world().violate(format_args!("the archive's {object} was replaced"));
                }
                objects.insert(object.to_string(), bytes.into());
            });
        })
    }

    fn get(&self, object: &Object, mut content: &File) -> Result<(), StoreError> {
        let name = object.to_string();
        let bytes = self.read(|objects| objects.get(&name).cloned())?;
        Ok(content.write_all(&bytes.ok_or(StoreError::NotFound(name))?)?)
    }

    fn delete(&self, expired: &[Object]) -> Result<(), StoreError> {
        request(false, |objects, is_lost| {
            let deleted = expired.iter().step_by(if is_lost { 2 } else { 1 });
            heap::uncounted(|| {
                deleted.for_each(|object| drop(objects.remove(&object.to_string())))
            });
        })
    }
}
