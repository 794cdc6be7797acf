//! Tests of the budgets and estimates, on the native state machine. `tests/tests/e2e/browse`
//! compares the results with a model.

use std::time::Duration;

use guest_kv::model::{NativeSubject, Subject};
use instar_runtime::Rejection;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::kv::{self, request::Kind};
use proto::instar::v1::{LevelResponse, SearchResponse};

use super::*;
use crate::backend::{ReadResponse, RequestError};
use crate::identity::Principal;

const PAGE_KEYS: usize = 32;
/// A deadline that no test reaches.
const NEVER: Duration = Duration::from_secs(86_400);

struct Store {
    machine: NativeSubject,
    index: u64,
    /// The size of the response to each query.
    responses: Vec<usize>,
}

impl Store {
    /// A store with these keys, and values of these lengths.
    fn of(rows: impl IntoIterator<Item = (String, usize)>) -> Store {
        let mut store = Store { machine: NativeSubject::new(1_000), index: 0, responses: vec![] };
        rows.into_iter().for_each(|(key, length)| store.put(&key, vec![b'v'; length]));
        store
    }

    fn put(&mut self, key: &str, value: impl Into<Bytes>) {
        let (key, value) = (key.to_owned().into(), value.into());
        let put = Some(pb::PutRequest { key, value, ..Default::default() });
        let kind = Some(Kind::Etcd(pb::InternalRaftRequest { put, ..Default::default() }));
        let command = &kv::Request { kind }.encode_to_vec();
        self.index += 1;
        let outcome =
            self.machine.apply(guest_kv::Entry { index: self.index, time_ms: 0, command });
        outcome.response.unwrap();
    }

    fn query(&mut self, request: &[u8]) -> Result<ReadResponse, RequestError> {
        let (answered, body) = self.machine.query(request).map_err(|rejection| {
            let message = rejection.message.to_string();
            RequestError::Rejected(Rejection { code: rejection.code, message })
        })?;
        self.responses.push(body.len());
        Ok(ReadResponse { revision: answered.revision, body: body.into(), next: None })
    }

    fn level(&mut self, prefix: &'static str) -> LevelResponse {
        self.responses.clear();
        let request = LevelRequest { prefix: prefix.into(), ..Default::default() };
        level::list(&mut |it| self.query(it), target(prefix), &request).unwrap()
    }

    fn search(&mut self, text: &'static str) -> Scan<Search> {
        let task = Search::new(&SearchRequest { text: text.into(), ..Default::default() });
        Scan::open(&mut |it| self.query(it), target(""), &Bytes::new(), task.unwrap()).unwrap()
    }

    fn step(&mut self, scan: &mut Scan<Search>, time: Duration) -> SearchResponse {
        scan.step(&mut |it| self.query(it), Instant::now() + time).unwrap();
        scan.response()
    }
}

fn target(prefix: &'static str) -> Target {
    let principal = Principal::default();
    Target { principal, prefix: prefix.into(), revision: 0, page_keys: PAGE_KEYS }
}

#[test]
fn level_does_not_read_the_keys_that_it_skips() {
    let mut store = Store::of((0..3_000).map(|number| (format!("/flat/{number:04}"), 10)));
    let page = store.level("/flat/");
    assert_eq!((page.entries.len(), page.keys, &page.next[..]), (100, 3_000, &b"/flat/0100"[..]));
    assert_eq!(store.responses.len(), 102, "a count, the entries, and `next`");
}

#[test]
fn small_prefix_is_exact_and_large_one_is_extrapolated() {
    let large = (0..6_000).map(|number| (format!("/r/{number:04}"), 20));
    let mut store = Store::of(large.chain([("/small/1".into(), 1), ("/small/2".into(), 900)]));
    let page = store.level("/");
    let sizes: Vec<_> = page.entries.iter().map(|it| (it.keys, it.bytes, it.is_estimate)).collect();
    assert_eq!(sizes, [(6_000, 6_000 * 27, true), (2, 917, false)]);
}

#[test]
fn large_values_stay_within_the_budgets() {
    const LENGTH: usize = 1 << 20;
    let mut store = Store::of((10..50).map(|number| (format!("/big/{number}"), LENGTH)));
    let read = |store: &Store| store.responses.iter().sum::<usize>() as u64;
    let page = store.level("/big/");
    assert!((1..40).contains(&page.entries.len()) && !page.next.is_empty());
    assert!(read(&store) < limits::BROWSE_LEVEL_BYTES + 2 * LENGTH as u64);

    let entry = store.level("/").entries.remove(0);
    assert_eq!((entry.bytes, entry.is_estimate), (40 * (LENGTH as u64 + 7), true));
    assert!(read(&store) < limits::BROWSE_SAMPLE_BYTES + 2 * LENGTH as u64);

    let mut scan = store.search("absent");
    assert_eq!(store.step(&mut scan, NEVER).searched_keys, 40);
    assert!(store.responses.iter().all(|bytes| *bytes < 2 * LENGTH), "one value per query");
}

#[test]
fn scan_steps_are_bounded_and_read_one_revision() {
    let name = "n".repeat(1_000);
    let mut store = Store::of((0..600).map(|number| (format!("/{name}/{number:03}"), 1)));
    let mut scan = store.search("n/");
    let mut found = store.step(&mut scan, Duration::ZERO).matches.len();
    assert_eq!(found, 1, "a step reads one page after its deadline");
    store.put("/zn/later", "v");
    while !scan.is_done() {
        let response = store.step(&mut scan, NEVER);
        assert!(response.encoded_len() < limits::BROWSE_MESSAGE_BYTES + 4 * name.len());
        assert_eq!((response.next.is_empty(), response.revision), (scan.is_done(), 601));
        found += response.matches.len();
    }
    assert_eq!(found, 600);
    assert!(store.responses.iter().all(|bytes| *bytes < (PAGE_KEYS + 2) * name.len()));
}

#[test]
fn excerpts_keep_utf8_characters_whole() {
    let mut store = Store::of([]);
    let euros = |count| "€".repeat(count);
    store.put("k", format!("{}-text-{}", euros(100), euros(100)));
    let mut scan = store.search("text");
    let found = store.step(&mut scan, NEVER).matches.remove(0);
    assert_eq!(found.excerpt, format!("{}-text-{}", euros(19), euros(19)));
    assert_eq!((found.excerpt_match, found.value_bytes), (58, 606));
}
