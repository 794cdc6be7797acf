//! Allocator tests. The test binary itself runs on this allocator.

use std::hint::black_box;
use std::sync::Mutex;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;

#[test]
fn class_is_the_smallest_that_fits() {
    for bytes in 1..10_000 {
        let of = |alignment| Class::of(Layout::from_size_align(bytes, alignment).unwrap());
        let least = CLASS_BYTES.into_iter().map(usize::from).find(|class| *class >= bytes);
        assert_eq!(of(1).map(Class::bytes), least);
        assert_eq!(of(GRAIN_BYTES).map(Class::bytes), least);
        assert!(of(2 * GRAIN_BYTES).is_none());
    }
}

#[test]
fn cache_is_lifo_and_bounded() {
    let block = || black_box(Box::new([1_u8; 1_024]));
    let freed = block();
    let address = freed.as_ptr().addr();
    drop(freed);
    let taken = block();
    assert_eq!(taken.as_ptr().addr(), address);
    drop(std::iter::repeat_with(block).take(100).collect::<Vec<_>>());
    let most = KEPT.with(|kept| kept.0.iter().map(|stack| stack.bytes.get()).max());
    assert_eq!(most, Some(KEPT_CLASS_BYTES));
}

#[test]
fn blocks_keep_their_content_while_they_grow_shrink_and_outlive_threads() {
    let seed =
        std::env::var("INSTAR_SEED").map_or_else(|_| rand::random(), |it| it.parse().unwrap());
    println!("INSTAR_SEED={seed}");
    let mut seeds = StdRng::seed_from_u64(seed);
    let blocks: [Mutex<Vec<u8>>; 256] = std::array::from_fn(|_| Mutex::default());
    let churn = |mut random: StdRng| {
        for _ in 0..5_000 {
            let mark: u8 = random.random();
            let mut block = blocks[usize::from(mark)].lock().unwrap();
            assert!(block.iter().all(|byte| *byte == mark));
            let bytes = random.random_range(0..20_000_usize) >> random.random_range(0..12);
            if random.random_ratio(1, 4) {
                *block = black_box(vec![0; bytes]);
                assert!(block.iter().all(|byte| *byte == 0));
                block.fill(mark);
            }
            block.resize(bytes, mark);
            block.shrink_to_fit();
            if (1..=LARGEST_GRAINS * GRAIN_BYTES).contains(&bytes) {
                assert_eq!(block.as_ptr().addr() % GRAIN_BYTES, 0, "{bytes} bytes");
            }
        }
    };
    for _ in 0..10 {
        std::thread::scope(|scope| {
            for random in std::iter::repeat_with(|| StdRng::from_rng(&mut seeds)).take(4) {
                scope.spawn(|| churn(random));
            }
        });
    }
}
