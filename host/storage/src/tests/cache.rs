//! The cache grows with the file, while views of the earlier instance of redb stay valid.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{OTHER, applied_state, rows_of, scratch, seed, specs};
use crate::{State, files};

const LEAST_BYTES: usize = 16 << 10;
const MOST_BYTES: usize = 64 << 10;

/// Writes all rows again, at 4 KB each, and persists them.
fn rewrite(state: &mut State, rows: u16, random: &mut StdRng) {
    let mut overlay = state.overlay();
    let mut value = [0; 4_000];
    for key in 0..rows {
        random.fill(&mut value);
        overlay.put(OTHER, &key.to_be_bytes(), &value).unwrap();
    }
    let index = state.view().applied_state().applied_index() + 10;
    state.commit(overlay.into_writes(), applied_state(index)).unwrap();
    state.persist().unwrap();
}

#[test]
fn cache_grows_to_its_bound_and_old_views_keep_their_rows() {
    let (directory, random) = (scratch(), &mut StdRng::seed_from_u64(seed()));
    let open =
        || State::open_with_cache(directory.path(), &files(), &specs(), LEAST_BYTES..=MOST_BYTES);
    let mut state = open().unwrap();
    state.write_in_background().unwrap();
    rewrite(&mut state, 10, random);
    assert_eq!(state.grow_cache(), Ok(None), "the file is small");

    let earlier = state.view();
    rewrite(&mut state, 500, random);
    assert_eq!(state.grow_cache(), Ok(None), "a view is older than the checkpoint");
    drop(earlier);

    let mut sizes = Vec::new();
    for _ in 0..2 {
        // Another thread closes the earlier instance, and then releases its pages.
        while state.budget().pins().count() > 1 {
            std::thread::yield_now();
        }
        let kept = state.view();
        let rows = rows_of(&*kept, OTHER);
        sizes.push(state.grow_cache().unwrap().expect("the file has grown"));
        for _ in 0..4 {
            rewrite(&mut state, 500, random);
            assert!(rows_of(&*kept, OTHER) == rows);
        }
    }
    assert!(LEAST_BYTES < sizes[0] && sizes[1] == MOST_BYTES, "{sizes:?}");
    rewrite(&mut state, 500, random);
    assert_eq!(state.grow_cache(), Ok(None), "it is at its bound");

    let rows = rows_of(&*state.view(), OTHER);
    assert_eq!(state.failure(), None);
    drop(state);
    assert!(rows_of(&*open().unwrap().view(), OTHER) == rows);
}
