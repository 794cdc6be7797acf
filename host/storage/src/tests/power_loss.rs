//! Randomised power loss tests.
//!
//! A random workload runs on a simulated disk. Before each sync takes effect, and between steps,
//! the test opens images of what a power loss could leave. Each must contain all acknowledged
//! writes and no partial batch. Some images lose power again while they are opened, and some
//! receive further writes.
//!
//! `INSTAR_SEED` repeats a run. `INSTAR_IMAGES` sets the number of images, and `INSTAR_CAMPAIGN`
//! multiplies the default.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::power_loss_log::LogWork;
use super::power_loss_state::StateWork;
use super::seed;
use crate::testing::disk::{Content, Disk, Faults};

const IMAGES: u64 = 5_000;
/// The number of images per point in time.
const IMAGES_AT_SYNC: usize = 6;
const IMAGES_BETWEEN: usize = 2;
const STEPS: usize = 40;

/// The content that must survive a power loss.
pub trait Expectation: Clone + Send + 'static {
    /// Opens the file and checks its content. With `write_on`, also checks that a new write
    /// survives reopening.
    fn check(&self, disk: &Disk, write_on: bool) -> Result<(), String>;
}

/// A random workload on one file.
pub trait Work {
    type Expected: Expectation;
    /// Creates and syncs the file, as a new data directory does.
    fn start(disk: &Disk, expected: Arc<Mutex<Option<Self::Expected>>>) -> Self;
    /// Performs one operation, and updates the expectation before and after it.
    fn step(&mut self, random: &mut StdRng);
}

#[derive(Default)]
struct TestRun {
    /// The number of images taken while there were unsynced writes.
    images: AtomicU64,
    second_cuts: AtomicU64,
    failures: Mutex<Vec<String>>,
    /// The run stops at the first failure that contains this text. By default any failure stops it.
    stop_at: &'static str,
}

impl TestRun {
    fn is_finished(&self) -> bool {
        self.failures.lock().iter().any(|failure| failure.contains(self.stop_at))
    }

    fn check(&self, image: Vec<u8>, expected: &impl Expectation, random: &mut StdRng) {
        let disk = Disk::holding(image);
        let again = Arc::new(Mutex::new(Vec::new()));
        if random.random_bool(0.25) {
            let (again, mut random) = (again.clone(), StdRng::seed_from_u64(random.random()));
            disk.on_sync(Some(Box::new(move |content| {
                let mut images = again.lock();
                if images.len() < 3 {
                    images.push(content.image(&mut random));
                }
            })));
        }
        let write_on = random.random_bool(0.1) && again.lock().is_empty();
        let first = self.check_image(expected, &disk, write_on, "");
        if first && !write_on {
            for image in std::mem::take(&mut *again.lock()) {
                self.second_cuts.fetch_add(1, Ordering::Relaxed);
                self.check_image(
                    expected,
                    &Disk::holding(image),
                    false,
                    " after a second power cut",
                );
            }
        }
    }

    fn check_image(
        &self,
        expected: &impl Expectation,
        disk: &Disk,
        write_on: bool,
        when: &str,
    ) -> bool {
        let result = catch_unwind(AssertUnwindSafe(|| expected.check(disk, write_on)));
        let result = result.unwrap_or_else(|_| Err("a panic".to_owned()));
        if let Err(reason) = &result {
            self.failures.lock().push(format!("{reason}{when}"));
        }
        result.is_ok()
    }

    /// Tests one file, starting with its creation.
    fn run<W: Work>(self: &Arc<Self>, seed: u64, faults: Faults) {
        let mut random = StdRng::seed_from_u64(seed);
        let disk = Disk::default();
        let expected = Arc::new(Mutex::new(None));
        let mut work = W::start(&disk, expected.clone());
        let at_sync = {
            let (test_run, expected) = (self.clone(), expected.clone());
            let mut random = StdRng::seed_from_u64(random.random());
            move |content: &Content| test_run.cut(content, &expected, &mut random, IMAGES_AT_SYNC)
        };
        disk.set_faults(faults);
        disk.on_sync(Some(Box::new(at_sync)));
        for _ in 0..random.random_range(1..STEPS) {
            work.step(&mut random);
            if self.is_finished() {
                break;
            }
            disk.with_content(|content| {
                self.cut(content, &expected, &mut random, IMAGES_BETWEEN);
            });
        }
        // Writes during close may be lost too.
        drop(work);
    }

    fn cut(
        &self,
        content: &Content,
        expected: &Mutex<Option<impl Expectation>>,
        random: &mut StdRng,
        images: usize,
    ) {
        let expected = expected.lock().clone();
        let Some(expected) = expected else { return };
        // Without unsynced writes there is only one possible image, which is not counted.
        let is_cut = content.has_unsynced();
        for _ in 0..if is_cut { images } else { 1 } {
            if !self.is_finished() {
                self.images.fetch_add(u64::from(is_cut), Ordering::Relaxed);
                self.check(content.image(random), &expected, random);
            }
        }
    }

    /// Tests files on all cores until `images` images are checked. Returns the seed of the first
    /// failure.
    fn run_all(self: &Arc<Self>, seed: u64, images: u64, faults: Faults) -> Option<u64> {
        let next = Arc::new(AtomicU64::new(0));
        let failed = Arc::new(Mutex::new(None));
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let work = || {
            let (test_run, next, failed) = (self.clone(), next.clone(), failed.clone());
            move || {
                while test_run.images.load(Ordering::Relaxed) < images {
                    let seed = seed.wrapping_add(next.fetch_add(1, Ordering::Relaxed));
                    if seed % 2 == 0 {
                        test_run.run::<LogWork>(seed, faults);
                    } else {
                        test_run.run::<StateWork>(seed, faults);
                    }
                    if test_run.is_finished() {
                        failed.lock().get_or_insert(seed);
                        return;
                    }
                }
            }
        };
        let threads: Vec<_> = (0..threads).map(|_| std::thread::spawn(work())).collect();
        for thread in threads {
            thread.join().expect("the workload does not panic");
        }
        *failed.lock()
    }
}

#[test]
fn power_loss_never_loses_acknowledged_writes() {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let usual = IMAGES * number("INSTAR_CAMPAIGN").unwrap_or(1).max(1);
    let images = number("INSTAR_IMAGES").unwrap_or(usual);
    let test_run = Arc::new(TestRun::default());
    let failed = test_run.run_all(seed(), images, Faults::default());
    println!(
        "{} images, {} second power cuts",
        test_run.images.load(Ordering::Relaxed),
        test_run.second_cuts.load(Ordering::Relaxed)
    );
    let failures = test_run.failures.lock();
    assert!(failures.is_empty(), "INSTAR_SEED={failed:?}: {failures:#?}");
}

/// Shows that the test above can fail: a disk that ignores syncs loses acknowledged writes. Most
/// such images do not open at all, so this looks for a silent loss, which only the expectation
/// detects.
#[test]
fn disk_that_ignores_syncs_is_detected() {
    let seed = seed();
    let faults = Faults { sync_lies: true, ..Faults::default() };
    for (name, offset) in [("log", 0), ("state", 1)] {
        let test_run = Arc::new(TestRun { stop_at: "lost", ..TestRun::default() });
        for number in 0..100 {
            let seed = (seed & !1).wrapping_add(2 * number + offset);
            match name {
                "log" => test_run.run::<LogWork>(seed, faults),
                _ => test_run.run::<StateWork>(seed, faults),
            }
            if test_run.is_finished() {
                break;
            }
        }
        let failures = test_run.failures.lock().len();
        println!("{name}: {failures} failures up to the first loss");
        assert!(test_run.is_finished(), "no loss of the {name} was noticed");
    }
}
