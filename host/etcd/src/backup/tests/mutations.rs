//! Seeded random corruption of files from etcd and Instar. Each file must be rejected, or yield its
//! original rows where the corruption is detectable.
//!
//! By default a few thousand files are tested. `INSTAR_CAMPAIGN=n` runs for n minutes from a random
//! seed; `INSTAR_SEED` sets the seed.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

const FILES_MIN: u64 = 4_000;
const RUN_TIME_UNIT: Duration = Duration::from_secs(60);
const PAGE: usize = 4096;
const HEADER: usize = 16;
const META: usize = 64;
/// Field offsets in a meta page, after the page header.
const ROOT: usize = 16;
const FREELIST: usize = 32;
const BRANCH: u8 = 1;
const LEAF: u8 = 2;

fn corpus() -> Vec<Vec<u8>> {
    vec![
        include_bytes!("../../../../../bolt/corpus/etcd-3.7.1.db").to_vec(),
        include_bytes!("../../../../../bolt/corpus/etcd-3.7.1-auth.db").to_vec(),
        include_bytes!("../../../../../bolt/corpus/etcd-3.7.1-history.db").to_vec(),
        include_bytes!("../../../../../bolt/corpus/instar-history.db").to_vec(),
        written(&store()),
    ]
}

/// A file that counts the bytes read from it, to check that corrupt sizes cannot cause unbounded
/// work.
struct Counted {
    file: Vec<u8>,
    read: Cell<u64>,
}

impl Source for &Counted {
    fn bytes(&self) -> io::Result<u64> {
        self.file.bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read.set(self.read.get() + buffer.len() as u64);
        self.file.read_at(buffer, offset)
    }
}

fn read(file: Vec<u8>) -> Result<(u64, Emitted), String> {
    let file = Counted { file, read: Cell::new(0) };
    let found = restored(&file, 0);
    // Pages are read once to verify them and once for their rows. Headers and leases are read
    // twice, plus a few meta pages.
    let limit = 4 * file.file.len() as u64 + 64 * HEADER as u64 * 1024;
    assert!(file.read.get() <= limit, "{} bytes were read of {}", file.read.get(), file.file.len());
    found
}

#[test]
fn corrupt_files_are_rejected_or_yield_the_same_rows() {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let run_time = number("INSTAR_CAMPAIGN").map(|factor| RUN_TIME_UNIT * factor as u32);
    let seed = number("INSTAR_SEED").unwrap_or_else(|| run_time.map_or(1, |_| rand::random()));
    eprintln!("INSTAR_SEED={seed}");
    let corpus = corpus();
    let originals: Vec<_> = corpus.iter().map(|file| read(file.clone()).expect("valid")).collect();
    let began = Instant::now();
    let (mut files, mut rejected) = (0, 0);
    while files < FILES_MIN || run_time.is_some_and(|run_time| began.elapsed() < run_time) {
        // Each file has its own seed, so that a failure of a long run reproduces immediately.
        let mut random = StdRng::seed_from_u64(seed.wrapping_add(files));
        let at = random.random_range(0..corpus.len());
        let mut file = corpus[at].clone();
        let keeps_rows = mutate(&mut file, &mut random);
        let (seed, where_changed) = (seed.wrapping_add(files), changed(&corpus[at], &file));
        match read(file) {
            Err(_) => rejected += 1,
            Ok(rows) => assert!(
                !keeps_rows || rows == originals[at],
                "INSTAR_SEED={seed}: file {at} has different rows after changes at \
                 {where_changed:x?}"
            ),
        }
        files += 1;
    }
    eprintln!("{rejected} of {files} files were rejected");
    assert!(rejected > files / 2, "only {rejected} of {files} were rejected");
}

/// Returns the first differences, as page and offset.
fn changed(before: &[u8], after: &[u8]) -> Vec<(usize, usize)> {
    let differ =
        before.iter().zip(after).enumerate().filter(|(_, (before, after))| before != after);
    differ.map(|(at, _)| (at / PAGE, at % PAGE)).take(8).collect()
}

/// Corrupts a file. Returns true if the file must be rejected or yield the same rows.
fn mutate(file: &mut Vec<u8>, random: &mut StdRng) -> bool {
    let pages = file.len() / PAGE;
    let (a, b) = (random.random_range(0..pages), random.random_range(0..pages));
    match random.random_range(0..10) {
        0 => file.truncate(random.random_range(0..pages * PAGE)),
        1 => {
            let keeps_rows = has_header(file, b);
            file.copy_within(a * PAGE..(a + 1) * PAGE, b * PAGE);
            return keeps_rows;
        }
        2 => {
            let keeps_rows = has_header(file, a) && has_header(file, b);
            swap(file, a, b);
            return keeps_rows;
        }
        3..=5 if !has_header(file, a) => return false,
        3 => return damage_header(file, a, random),
        4 | 5 => return damage_element(file, a, random),
        6 => return damage_meta(file, random),
        7 => {
            // Swap two pages and their IDs. The result may or may not be a valid file.
            swap(file, a, b);
            file[a * PAGE..][..8].copy_from_slice(&(a as u64).to_le_bytes());
            file[b * PAGE..][..8].copy_from_slice(&(b as u64).to_le_bytes());
            return false;
        }
        8 => {
            let at = random.random_range(0..file.len());
            file[at] ^= 1 << random.random_range(0..8);
            return false;
        }
        _ => {
            let at = random.random_range(0..file.len());
            let end = file.len().min(at + random.random_range(1..100));
            file[at..end].fill(*[0, 0xff, random.random()].choose(random).expect("not empty"));
            return false;
        }
    }
    true
}

/// Whether a page has a header. Overflow pages, which continue a long value, do not.
fn has_header(file: &[u8], page: usize) -> bool {
    page < 2 || file[page * PAGE..][..8] == (page as u64).to_le_bytes()
}

fn swap(file: &mut [u8], a: usize, b: usize) {
    let of_a = file[a * PAGE..(a + 1) * PAGE].to_vec();
    file.copy_within(b * PAGE..(b + 1) * PAGE, a * PAGE);
    file[b * PAGE..(b + 1) * PAGE].copy_from_slice(&of_a);
}

/// Sets a field to an extreme value, or to one close to the original.
fn overwrite(field: &mut [u8], random: &mut StdRng) {
    let mut bytes = [0; 8];
    bytes[..field.len()].copy_from_slice(field);
    let old = u64::from_le_bytes(bytes);
    let new = match random.random_range(0..7) {
        0 => 0,
        1 => u64::MAX,
        2 => u64::MAX >> 1,
        3 => old.wrapping_add(1),
        4 => old.wrapping_sub(1),
        5 => u64::from(random.random::<u8>()),
        _ => 1 << random.random_range(0..64),
    };
    field.copy_from_slice(&new.to_le_bytes()[..field.len()]);
}

/// Corrupts the ID, type, count or overflow. A tree of one leaf may validly be empty, so a zero
/// count is undetectable.
fn damage_header(file: &mut [u8], page: usize, random: &mut StdRng) -> bool {
    let (at, bytes) = *[(0, 8), (8, 2), (10, 2), (12, 4)].choose(random).expect("not empty");
    overwrite(&mut file[page * PAGE + at..][..bytes], random);
    file[page * PAGE + 10..][..2] != [0, 0]
}

/// Whether the file has a freelist. etcd's files do not, so a pointer to an old free page is
/// undetectable in them.
fn has_freelist(file: &[u8]) -> bool {
    file[HEADER + FREELIST..][..8] != [0xff; 8]
}

/// Corrupts an element's offset or length, or makes a branch point to itself or another page.
fn damage_element(file: &mut [u8], page: usize, random: &mut StdRng) -> bool {
    let begin = page * PAGE;
    let (kind, count) = (file[begin + 8], u16::from_le_bytes([file[begin + 10], file[begin + 11]]));
    if count == 0 || !matches!(kind, BRANCH | LEAF) {
        return damage_header(file, page, random);
    }
    let element = random.random_range(0..usize::from(count));
    let header = begin + HEADER + element * HEADER;
    let is_last = element + 1 == usize::from(count);
    let fields: &[(usize, usize)] = match (kind, is_last) {
        (BRANCH, _) => &[(0, 4), (4, 4), (8, 8), (8, 8), (8, 8)],
        // Only its length marks the end of the last value, so that length cannot be checked.
        (_, true) => &[(4, 4), (8, 4)],
        _ => &[(4, 4), (8, 4), (12, 4)],
    };
    let (at, bytes) = *fields.choose(random).expect("not empty");
    // An element header in the overflow of a page may lie past the end of the file.
    let Some(field) = file.get_mut(header + at..header + at + bytes) else { return true };
    match bytes {
        8 if random.random() => field.copy_from_slice(&(page as u64).to_le_bytes()),
        _ => overwrite(field, random),
    }
    bytes != 8 || has_freelist(file)
}

/// Writes the same wrong value to both meta pages, with valid checksums.
fn damage_meta(file: &mut [u8], random: &mut StdRng) -> bool {
    let fields = [(8, 4), (ROOT, 8), (FREELIST, 8), (40, 8), (48, 8)];
    let (at, bytes) = *fields.choose(random).expect("not empty");
    let keeps_rows = at != ROOT || has_freelist(file);
    let mut value = file[HEADER + at..][..bytes].to_vec();
    if bytes == 8 && random.random() {
        let page = random.random_range(0..file.len() / PAGE) as u64;
        value.copy_from_slice(&page.to_le_bytes());
    } else {
        overwrite(&mut value, random)
    }
    for page in 0..2 {
        let meta = &mut file[page * PAGE + HEADER..][..META];
        meta[at..at + bytes].copy_from_slice(&value);
        let sum = meta[..56].iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, &byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        meta[56..].copy_from_slice(&sum.to_le_bytes());
    }
    keeps_rows
}
