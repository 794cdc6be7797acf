//! Random plans on a model of a server that refuses, loses responses and is written by others.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::instar::v1::{CheckPlanRequest, PlanLimits};
use proto::mvccpb::KeyValue;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{APPLY, CHECK, LIMITS, RANGE, TXN};
use crate::file::KeyFile;
use crate::read::{At, PAGE_BYTES, Pager, Source, prefix_span};
use crate::*;

type Values = BTreeMap<Bytes, Bytes>;

#[derive(Default)]
struct Model {
    keys: RefCell<BTreeMap<Bytes, KeyValue>>,
    revision: Cell<i64>,
    is_instar: bool,
    /// No write of this key is accepted.
    refused: RefCell<Option<Bytes>>,
    /// The connection breaks before or after the write with this number. A client that is patient sends it again.
    outage: Cell<Option<(u32, Outage)>>,
    largest_response: Cell<usize>,
}

#[derive(Clone, Copy)]
enum Outage {
    Before,
    After,
    AfterAndRepeated,
}

fn failure(refusal: Option<Refusal>) -> CallError {
    CallError { refusal, code: None, message: format!("{refusal:?}"), advice: String::new() }
}

impl Model {
    fn put(&self, key: Bytes, value: Option<Bytes>) {
        let pair = value.map(|value| KeyValue {
            key: key.clone(),
            value,
            mod_revision: self.revision.get(),
            ..Default::default()
        });
        match pair {
            Some(pair) => self.keys.borrow_mut().insert(key, pair),
            None => self.keys.borrow_mut().remove(&key),
        };
    }

    fn values(&self) -> Values {
        self.keys.borrow().values().map(|pair| (pair.key.clone(), pair.value.clone())).collect()
    }

    fn range(&self, request: &pb::RangeRequest) -> pb::RangeResponse {
        let keys = self.keys.borrow();
        let end = if request.range_end.is_empty() {
            read::after(&request.key)
        } else {
            request.range_end.clone()
        };
        let all = Vec::from_iter(keys.range(request.key.clone()..end).map(|(_, pair)| pair));
        let limit = if request.limit == 0 { all.len() } else { request.limit as usize };
        let kvs = Vec::from_iter(all.iter().take(limit).map(|pair| (*pair).clone()));
        pb::RangeResponse {
            more: kvs.len() < all.len(),
            count: all.len() as i64,
            kvs,
            header: None,
        }
    }

    fn txn(&self, txn: pb::TxnRequest, writes: bool) -> Result<pb::TxnResponse, CallError> {
        if !self.is_instar && txn.success.len().max(txn.failure.len()) > 7 {
            return Err(failure(Some(Refusal::TooManyOperations)));
        }
        for operation in txn.success.iter().chain(&txn.failure) {
            if let Some(
                Request::RequestPut(pb::PutRequest { key, .. })
                | Request::RequestDeleteRange(pb::DeleteRangeRequest { key, .. }),
            ) = &operation.request
                && self.refused.borrow().as_ref() == Some(key)
            {
                return Err(failure(Some(Refusal::PermissionDenied)));
            }
        }
        let succeeded = txn.compare.iter().all(|compare| {
            let found = self.keys.borrow().get(&compare.key).map_or(0, |pair| pair.mod_revision);
            compare.result() == CompareResult::Equal
                && compare.target_union == Some(TargetUnion::ModRevision(found))
        });
        let mut responses = Vec::new();
        let revision = self.revision.get();
        for operation in if succeeded { txn.success } else { txn.failure } {
            let (key, value) = match operation.request.unwrap() {
                Request::RequestRange(range) => {
                    responses.push(pb::ResponseOp {
                        response: Some(Response::ResponseRange(self.range(&range))),
                    });
                    continue;
                }
                Request::RequestPut(put) => (put.key, Some(put.value)),
                Request::RequestDeleteRange(delete) => (delete.key, None),
                Request::RequestTxn(_) => unreachable!("no plan is nested"),
            };
            if writes {
                self.revision.set(revision + 1);
                self.put(key, value);
            }
        }
        Ok(pb::TxnResponse { succeeded, responses, header: None })
    }

    fn write(&self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, CallError> {
        match self.outage.take() {
            Some((0, Outage::Before)) => return Err(failure(None)),
            Some((0, Outage::After)) => return self.txn(txn, true).and(Err(failure(None))),
            Some((0, Outage::AfterAndRepeated)) => drop(self.txn(txn.clone(), true)),
            later => self.outage.set(later.map(|(calls, outage)| (calls - 1, outage))),
        }
        self.txn(txn, true)
    }
}

impl Cluster for Model {
    async fn call<Q: Message + Clone + 'static, R: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: Q,
    ) -> Result<R, CallError> {
        let request = Bytes::from(request.encode_to_vec());
        let response = match method {
            RANGE => self.range(&Message::decode(request).unwrap()).encode_to_vec(),
            TXN => self.write(Message::decode(request).unwrap())?.encode_to_vec(),
            APPLY if self.is_instar => {
                self.write(Message::decode(request).unwrap())?.encode_to_vec()
            }
            LIMITS if self.is_instar => {
                PlanLimits { request_bytes: 600, large_keys: 40, large_bytes: 2_000 }
                    .encode_to_vec()
            }
            CHECK if self.is_instar => {
                for txn in CheckPlanRequest::decode(request).unwrap().transactions {
                    self.txn(txn, false)?;
                }
                Vec::new()
            }
            _ => return Err(failure(Some(Refusal::Unimplemented))),
        };
        self.largest_response.update(|bytes| bytes.max(response.len()));
        Ok(R::decode(&response[..]).unwrap())
    }
}

fn random_key(random: &mut StdRng) -> Bytes {
    format!("/app/{:02}", random.random_range(0..60)).into()
}

fn random_values(random: &mut StdRng) -> Values {
    let keys = random.random_range(0..60);
    (0..keys).map(|_| (random_key(random), "v".repeat(random.random_range(0..3)).into())).collect()
}

fn file_of(values: &Values) -> KeyFile {
    let lines = values.iter().map(|(key, value)| {
        file::key_line(&KeyValue { key: key.clone(), value: value.clone(), ..Default::default() })
    });
    let text = file::begin_line(b"/app/") + &String::from_iter(lines) + file::END_LINE;
    KeyFile::read(text.as_bytes(), Storage::Disk).unwrap()
}

async fn plan_for(model: &Model, wanted: &Values) -> Plan {
    let mut planner = Planner::new(model, Storage::Disk, &|| {});
    let import = Import { existing: Existing::Overwrite, drops_leases: false };
    import.plan_with_prune(&mut planner, file_of(wanted), &"/app/".into()).await.unwrap();
    planner.finish(&[]).await.unwrap()
}

/// Makes the next writes fail in a random way, or not at all.
fn disturb(model: &Model, random: &mut StdRng) {
    match random.random_range(0..6) {
        0 => *model.refused.borrow_mut() = Some(random_key(random)),
        1 => {
            model.revision.update(|revision| revision + 1);
            model.put(random_key(random), Some("another client's".into()));
        }
        kind @ 2..5 => {
            let outage = [Outage::Before, Outage::After, Outage::AfterAndRepeated][kind - 2];
            model.outage.set(Some((random.random_range(0..2), outage)));
        }
        _ => {}
    }
}

#[tokio::test]
async fn store_is_as_before_or_as_planned_or_the_same_job_finishes() {
    let mut outcomes = [0; 4];
    for seed in 0..600 {
        let random = &mut StdRng::seed_from_u64(seed);
        let model = Model { is_instar: random.random(), revision: 1.into(), ..Model::default() };
        random_values(random).into_iter().for_each(|(key, value)| model.put(key, Some(value)));
        let (first, wanted) = (model.values(), random_values(random));
        let mut plan = plan_for(&model, &wanted).await;
        *model.refused.borrow_mut() = random.random_bool(0.2).then(|| random_key(random));
        let division =
            [Division::Usual, Division::Atomic, Division::Parts(5)][random.random_range(0..3)];
        let checked = check(&model, &mut plan, division).await;
        assert_eq!(
            (model.values(), model.revision.get()),
            (first.clone(), 1),
            "{seed}: the check has written"
        );
        let refused = model.refused.take().filter(|key| first.get(key) != wanted.get(key));
        let checked = match (checked, refused) {
            (Ok(checked), None) => checked,
            (Err(Error::NotAtomic { .. }), _) if division == Division::Atomic => continue,
            (Err(Error::Refused { key, .. }), Some(refused)) if key == refused => {
                outcomes[0] += 1;
                continue;
            }
            (checked, refused) => panic!("{seed}: {:?} with {refused:?}", checked.err()),
        };
        disturb(&model, random);
        let (before, revision, mut progress) =
            (model.values(), model.revision.get(), Progress::default());
        let applied = checked.apply(&model, &mut plan, |now| progress = now).await;
        let (after, revisions) = (model.values(), model.revision.get() - revision);
        let planned = Vec::from_iter(
            first.keys().chain(wanted.keys()).filter(|key| first.get(*key) != wanted.get(*key)),
        );
        let is_whole = planned.iter().all(|key| after.get(*key) == wanted.get(*key));
        assert!(applied.is_err() || is_whole, "{seed}");
        assert!(progress != Progress::default() || after == before, "{seed}");
        assert!(
            before
                .iter()
                .all(|(key, value)| value != "another client's" || after.get(key) == Some(value)),
            "{seed}"
        );
        if checked.transactions <= 1 {
            assert!(revisions <= 1 && (is_whole || after == before), "{seed}");
        }
        assert!(division != Division::Atomic || checked.transactions <= 1, "{seed}");
        outcomes[if applied.is_ok() {
            1
        } else if after == before {
            2
        } else {
            3
        }] += 1;

        (_, _) = (model.refused.take(), model.outage.take());
        let mut rest = plan_for(&model, &wanted).await;
        check(&model, &mut rest, Division::Usual)
            .await
            .unwrap()
            .apply(&model, &mut rest, |_| {})
            .await
            .unwrap();
        assert_eq!(model.values(), wanted, "{seed}");
    }
    assert!(outcomes.iter().all(|count| *count > 10), "{outcomes:?}");
}

#[tokio::test]
async fn large_values_after_many_small_ones_come_in_small_pages() {
    let model = Model::default();
    (0..5_000)
        .for_each(|at| model.put(format!("/r/events/{}/{at}", at % 7).into(), Some("v".into())));
    let large = Bytes::from(vec![0; 1 << 20]);
    (0..60).for_each(|at| model.put(format!("/r/secrets/{at}").into(), Some(large.clone())));
    let mut pager = Pager::new(&model, prefix_span(&"/r/".into()), At::Latest);
    let mut read = Vec::new();
    while let page = pager.page().await.unwrap()
        && !page.is_empty()
    {
        read.extend(page.into_iter().map(|pair| pair.key));
    }
    assert!(read.iter().eq(model.keys.borrow().keys()));
    assert!(model.largest_response.get() < 3 * PAGE_BYTES, "{:?}", model.largest_response);
}

#[tokio::test]
async fn each_form_of_a_file_gives_the_same_keys_or_names_base64() {
    let element =
        r#"{"key":"L2EvYg==","create_revision":2,"mod_revision":2,"version":1,"value":"eA=="}"#;
    for text in [
        r#"{"key":"/a/b","value":"x"}"#.to_owned(),
        r#"[{"key":"/a/b","value":"x"}]"#.to_owned(),
        "{\"prefix\":\"L2Ev\",\"kvs\":[\n{\"key\":\"L2EvYg==\",\"value\":\"eA==\"}\n]}\n"
            .to_owned(),
        element.to_owned(),
        format!("[\n{element}\n]"),
        format!(r#"{{"header":{{}},"kvs":[{element}],"count":1}}"#),
    ] {
        let mut file = KeyFile::read(text.as_bytes(), Storage::Disk).unwrap();
        let expected = KeyValue { key: "/a/b".into(), value: "x".into(), ..Default::default() };
        assert_eq!(file.page().await.unwrap(), [expected], "{text}");
        assert_eq!(file.prefix().is_some(), text.contains("prefix"));
    }
    for text in
        [r#"{"key":"L2EvYg==","value":"eA=="}"#, r#"{"key":"/app/abc","version":1,"value":"eA=="}"#]
    {
        let error = KeyFile::read(text.as_bytes(), Storage::Disk).err().unwrap();
        assert!(error.to_string().contains("base64"), "{error}");
    }
}
