//! One random bit of one file of a data directory flips, while it is closed or while it is in use.
//!
//! A model holds the acknowledged data. Every read, snapshot and defragmented file must match it,
//! or fail with an error that reports the affected file as damaged. After a clean scrub, all reads
//! must succeed.
//!
//! `INSTAR_SEED` repeats a run, and `INSTAR_CAMPAIGN` multiplies its length.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::pages::{flip, scrub_pass};
use super::power_loss_log::{LogModel, random_batch};
use super::{INDEX, OTHER, ROWS, applied_state, scratch, seed, specs};
use crate::restore::builder::create_data_dir;
use crate::testing::install;
use crate::{
    DataDir, Identity, Log, LogBatch, State, TableId, TableKind, Tables, View, files, snapshot,
};

const DIRECTORIES: u64 = 5;
const FLIPS_PER_DIRECTORY: u64 = 50;
const IDENTITY: Identity = Identity { cluster_id: 1, member_id: 2, incarnation: [3; 16] };
const OTHER_IDENTITY: Identity = Identity { cluster_id: 9, ..IDENTITY };
const MACHINE: &[u8] = b"a component";
/// A snapshot file next to the data directory.
const SENT: &str = "sent.snapshot";
/// The state file that is built from it, which its errors name.
const RECEIVED: &str = "sent.received";

type Rows = BTreeMap<(TableId, Vec<u8>), Vec<u8>>;
/// An `Err` is damage that the storage reported. Wrong data panics.
type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Clone, Default)]
struct Model {
    log: LogModel,
    /// The rows after each commit. A restart may lose the last commit, which log replay would
    /// restore.
    states: Vec<Rows>,
}

fn random_bytes(random: &mut StdRng) -> Vec<u8> {
    let longest = if random.random_bool(0.02) { 20_000 } else { 300 };
    let mut bytes = vec![0; random.random_range(0..longest)];
    random.fill(&mut bytes[..]);
    bytes
}

fn rows_of(view: &View) -> Outcome<Rows> {
    let mut rows = Rows::new();
    for table in [ROWS, OTHER] {
        view.scan(table, b"", b"", false, &mut |key, value| {
            rows.insert((table, key.to_vec()), value.to_vec());
            ControlFlow::Continue(())
        })?;
    }
    Ok(rows)
}

struct Member {
    state: State,
    log: Log,
    data: DataDir,
}

impl Member {
    /// Opens all files without reading any rows.
    fn open(root: &Path, model: &mut Model) -> Outcome<Self> {
        let data = DataDir::open(&root.join("data"), OTHER_IDENTITY)?;
        assert_eq!(*data.identity(), IDENTITY);
        assert_eq!(data.first_machine()?.as_deref(), Some(MACHINE));
        data.check_state()?;
        let (log, _) = Log::open(data.files(), &files())?;
        let state = State::open(data.files(), &files(), &specs())?;
        let index = state.view().applied_state().applied_index() as usize;
        assert!(index + 2 >= model.states.len(), "the state fell back to commit {index}");
        // A restored state has the digest of its rows.
        assert!(
            index == 0 || *state.view().applied_state() == applied_state(index as u64),
            "wrong applied state"
        );
        model.states.truncate(index + 1);
        Ok(Self { state, log, data })
    }

    /// Loads the derived table, which has the keys of `ROWS`, unless that was done before.
    fn load_index(&mut self, model: &Model) -> Outcome {
        let keys = model.states.last().unwrap().keys().filter(|(table, _)| *table == ROWS);
        let keys = keys.map(|(_, key)| key.clone());
        if self.state.view().count(INDEX, b"", b"")? == 0 && !self.state.load_derived()? {
            self.state.rebuild(|mut tables| {
                keys.clone().try_for_each(|key| tables.put(INDEX, &key, b"")).map(|()| tables)
            })?;
        }
        let found = super::rows_of(&*self.state.view(), INDEX).into_iter().map(|(_, key, _)| key);
        assert!(found.eq(keys), "the derived table is wrong");
        Ok(())
    }

    fn write(&mut self, model: &mut Model, random: &mut StdRng) -> Outcome {
        self.load_index(model)?;
        let batch = random_batch(&model.log, random);
        self.log.write(&batch)?;
        model.log.apply(&batch);
        let mut rows = model.states.last().unwrap().clone();
        let mut overlay = self.state.overlay();
        for _ in 0..random.random_range(1..200) {
            let table = [ROWS, OTHER][random.random_range(0..2)];
            let key = random.random_range(0..2_000u32).to_be_bytes().to_vec();
            let is_deleted = random.random_bool(0.2);
            match (table, is_deleted) {
                (ROWS, true) => overlay.delete(INDEX, &key)?,
                (ROWS, false) => overlay.put(INDEX, &key, b"")?,
                _ => {}
            }
            if is_deleted {
                overlay.delete(table, &key)?;
                rows.remove(&(table, key));
            } else {
                let value = random_bytes(random);
                overlay.put(table, &key, &value)?;
                rows.insert((table, key), value);
            }
        }
        self.state.commit(overlay.into_writes(), applied_state(model.states.len() as u64))?;
        model.states.push(rows);
        self.state.save_derived_step()?;
        Ok(self.state.persist().map(drop)?)
    }

    fn read(&self, model: &Model) -> Outcome {
        let (view, rows) = (self.state.view(), model.states.last().unwrap());
        for ((table, key), value) in rows.iter().step_by(7) {
            assert!(view.get(*table, key, &mut |found| assert!(found == value))?, "a row is lost");
        }
        assert!(rows_of(&view)? == *rows, "the rows are wrong");
        assert_eq!(view.count(ROWS, b"", b"")? + view.count(OTHER, b"", b"")?, rows.len() as u64);
        let held = self.log.state();
        let entries = self.log.reader().read(0..u64::MAX, usize::MAX)?.into_iter().collect();
        let log =
            LogModel { entries, vote: held.vote, committed: held.committed, purged: held.purged };
        assert!(log == model.log, "the log is wrong");
        Ok(())
    }

    /// Performs one random operation of a running member.
    fn work(&mut self, root: &Path, model: &mut Model, random: &mut StdRng) -> Outcome {
        match random.random_range(0..5) {
            0 => self.write(model, random)?,
            1 => self.read(model)?,
            2 => {
                let mut work = self.state.begin_defragment()?;
                work.copy()?;
                self.state.finish_defragment(work)?;
            }
            3 => {
                snapshot::write(&self.state.view(), &root.join("fresh"))?;
                assert!(receive(&root.join("fresh")).unwrap() == *model.states.last().unwrap());
            }
            _ => {
                scrub_pass(self.data.files(), &self.state)?;
                rows_of(&self.state.view()).expect("reads succeed after a clean scrub");
            }
        }
        Ok(())
    }
}

/// The rows of a peer after it installs this snapshot.
fn receive(snapshot: &Path) -> Outcome<Rows> {
    let directory = scratch();
    let mut state = State::open(directory.path(), &files(), &specs())?;
    rows_of(&*install(&mut state, snapshot)?)
}

/// Creates a restored directory, and writes to it if `is_used`. Returns its model, and the rows in
/// `SENT`.
fn make(root: &Path, is_used: bool, random: &mut StdRng) -> Outcome<(Model, Rows)> {
    let rows: Rows =
        (0..300u32).map(|n| ((ROWS, n.to_be_bytes().to_vec()), random_bytes(random))).collect();
    let mut tables = specs();
    tables.retain(|spec| spec.kind == TableKind::Durable);
    create_data_dir(&root.join("data"), &IDENTITY, (applied_state(0), tables), |mut builder| {
        rows.iter().try_for_each(|((table, key), value)| builder.put(*table, key, value))?;
        builder.keep_first_machine(MACHINE)?;
        Ok(builder.finish(0, &LogBatch::default())?)
    })?;
    fs::copy(root.join("data/member/state.restored"), root.join(SENT))?;
    let mut model = Model { states: vec![rows.clone()], ..Model::default() };
    if is_used {
        // Short segments, so that the file is small, and some are reused.
        fs::remove_file(root.join("data/member/log.wal"))?;
        Log::open_with_segments(&root.join("data/member"), &files(), Default::default(), 64 << 10)?;
        let mut member = Member::open(root, &mut model)?;
        (0..12).try_for_each(|_| member.write(&mut model, random))?;
    }
    Ok((model, rows))
}

fn contents(root: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let member = fs::read_dir(root.join("data/member")).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = member.filter(|path| path.is_file()).chain([root.join(SENT)]).collect();
    paths.sort();
    paths
        .into_iter()
        .map(|path| (path.strip_prefix(root).unwrap().to_owned(), fs::read(&path).unwrap()))
        .collect()
}

/// Flips a bit, and returns its location. Favours headers and used sectors, because most of a file
/// is unread zeros.
fn flip_any(root: &Path, random: &mut StdRng) -> (String, u64, u8) {
    let files = contents(root);
    let weight =
        |path: &Path| if path.ends_with("state.redb") || path.ends_with("log.wal") { 6 } else { 1 };
    let choices: Vec<_> =
        files.iter().flat_map(|file| std::iter::repeat_n(file, weight(&file.0))).collect();
    let (path, content) = choices[random.random_range(0..choices.len())];
    let used: Vec<usize> = (0..content.len())
        .step_by(512)
        .filter(|at| content[*at..].iter().take(512).any(|byte| *byte != 0))
        .collect();
    let sector = used[random.random_range(0..used.len())];
    let offset = match random.random_range(0..10) {
        0 => random.random_range(0..320),
        1 => used[used.len() - 1] + random.random_range(0..64),
        2 | 3 => sector / 4096 * 4096 + random.random_range(0..64),
        4 => sector + random.random_range(0..32),
        _ => sector + random.random_range(0..512),
    };
    let (offset, bit) = ((offset % content.len()) as u64, random.random_range(0..8));
    flip(&root.join(path), offset, bit);
    (path.file_name().unwrap().to_string_lossy().into_owned(), offset, bit)
}

/// Returns the file that was flipped, whether the member was running, and whether the flip was
/// reported.
fn trial(
    root: &Path,
    (mut model, sent): (Model, &Rows),
    random: &mut StdRng,
) -> (String, bool, bool) {
    let mut running = random.random_bool(0.5).then(|| Member::open(root, &mut model).unwrap());
    if let Some(member) = running.as_mut().filter(|_| random.random_bool(0.5)) {
        member.write(&mut model, random).unwrap();
    }
    let (file, offset, bit) = flip_any(root, random);
    println!("{file}, byte {offset}, bit {bit}, running: {}", running.is_some());
    let was_running = running.is_some();
    let mut reported = Vec::new();
    if let Some(mut member) = running {
        reported.extend((0..3).try_for_each(|_| member.work(root, &mut model, random)).err());
    }
    // A restart must not turn damage into wrong data.
    let restarted = Member::open(root, &mut model).and_then(|mut member| {
        member.work(root, &mut model, random)?;
        member.read(&model)
    });
    reported.extend(restarted.err());
    reported.extend(receive(&root.join(SENT)).map(|rows| assert!(rows == *sent)).err());
    for text in reported.iter().map(ToString::to_string) {
        let named = if file == SENT { RECEIVED } else { &file };
        assert!(text.contains(&format!("{named} is damaged")), "{text}");
    }
    (file, was_running, !reported.is_empty())
}

#[test]
fn flipped_bits_never_cause_wrong_reads_or_silent_loss() {
    let mut random = StdRng::seed_from_u64(seed());
    let multiplier = std::env::var("INSTAR_CAMPAIGN").map_or(1, |it| it.parse().expect("a number"));
    let mut counts = BTreeMap::<(String, bool), (u32, u32)>::new();
    for number in 0..DIRECTORIES * multiplier {
        let original = scratch();
        let (model, sent) = make(original.path(), number % DIRECTORIES > 0, &mut random).unwrap();
        let files = contents(original.path());
        for _ in 0..FLIPS_PER_DIRECTORY {
            let root = scratch();
            fs::create_dir_all(root.path().join("data/member")).unwrap();
            files
                .iter()
                .for_each(|(path, bytes)| fs::write(root.path().join(path), bytes).unwrap());
            let (file, was_running, is_reported) =
                trial(root.path(), (model.clone(), &sent), &mut random);
            let (flips, reported) = counts.entry((file, was_running)).or_default();
            (*flips, *reported) = (*flips + 1, *reported + u32::from(is_reported));
        }
    }
    println!("(file, running): (flips, reported): {counts:?}");
    for was_running in [false, true] {
        let (_, reported) = counts[&("state.redb".to_owned(), was_running)];
        assert!(reported > 0, "no flip has hit a page in use");
    }
}

/// The header is used before its checksum is known, and a random flip rarely hits it.
#[test]
fn damaged_snapshot_header_names_the_snapshot() {
    let root = scratch();
    make(root.path(), false, &mut StdRng::seed_from_u64(0)).unwrap();
    let sent = root.path().join(SENT);
    for offset in 0..140 {
        flip(&sent, offset, 5);
        let error = receive(&sent).expect_err("a bit is flipped").to_string();
        assert!(error.contains(&format!("{RECEIVED} is damaged")), "byte {offset}: {error}");
        flip(&sent, offset, 5);
    }
}
