//! Decides how a plan is divided, and finds out all that it can about whether the server will accept it.
//!
//! Instar runs the transactions and discards the result. etcd cannot do that, and reports none of its limits. It gets
//! *probes*: transactions of the same size and with the same permissions, which write nothing and cost no quota.

use bytes::Bytes;
use prost::Message;
use proto::PlanSize;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::instar::v1::{CheckPlanRequest, CheckPlanResponse, PlanLimits};

use crate::cluster::{CHECK, CallError, Cluster, Refusal, STATUS, TXN, limits};
use crate::derived::has_modules;
use crate::error::Error;
use crate::parts::{Parts, Shape, size_of, transaction};
use crate::plan::{Action, Item, Plan};
use crate::read::TXN_KEYS;

/// etcd's default for `--max-request-bytes`.
const ETCD_REQUEST_BYTES: u64 = 1_536 << 10;
/// What etcd's quota counts for each put, besides the key and the value.
const ETCD_PUT_BYTES: u64 = 256;

/// What a put takes in a request beyond a delete, besides its value.
const PUT_FRAMING_BYTES: usize = 24;

/// How a plan may be divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Division {
    /// Only if it exceeds a request.
    Usual,
    /// Not at all.
    Atomic,
    /// Into parts of at most this many keys.
    Parts(u64),
}

/// A plan that the server is expected to accept.
pub struct Checked {
    pub(crate) shape: Shape,
    /// Whether the server has the Plans service.
    pub(crate) is_instar: bool,
    pub transactions: u64,
    /// The modules that the check has not covered, and that may therefore still reject the plan.
    pub unchecked_modules: Vec<String>,
}

/// Changes nothing.
pub async fn check(
    cluster: &impl Cluster,
    plan: &mut Plan,
    division: Division,
) -> Result<Checked, Error> {
    let served = limits(cluster).await?;
    let keys = match division {
        Division::Parts(keys) => keys,
        _ if served.is_some() || division == Division::Atomic => u64::MAX,
        _ => TXN_KEYS as u64,
    };
    let limits =
        served.unwrap_or(PlanLimits { request_bytes: ETCD_REQUEST_BYTES, ..Default::default() });
    let mut shape = Shape { limits, keys, is_large: division == Division::Atomic, is_mixed: true };
    shape.is_mixed = shape.fits(plan.size);
    let PlanSize { keys, bytes } = plan.size;
    let not_atomic = |limit| Error::NotAtomic { keys, bytes, limit };
    let mut checked = Checked {
        shape,
        is_instar: served.is_some(),
        transactions: 0,
        unchecked_modules: Vec::new(),
    };
    if shape.is_large && !shape.is_mixed {
        return Err(not_atomic(match served {
            Some(it) => format!("{} keys and {} bytes", it.large_keys, it.large_bytes),
            None => "one ordinary transaction".to_owned(),
        }));
    }
    if !checked.is_instar {
        checked.probe_all(cluster, plan).await?;
        if shape.is_large && checked.transactions > 1 {
            return Err(not_atomic("one ordinary transaction".to_owned()));
        }
        check_quota(cluster, plan).await?;
    } else if let Err(error) = checked.try_all(cluster, plan).await {
        // A module's quota does not count on the deletes of the same transaction.
        let may_divide = matches!(division, Division::Parts(_)) && shape.is_mixed;
        if !may_divide || !error.call().is_some_and(|error| error.is(Refusal::NoRoom)) {
            return Err(error);
        }
        checked.shape.is_mixed = false;
        checked.try_all(cluster, plan).await?;
    }
    Ok(checked)
}

/// What the server is asked about some writes.
#[derive(Clone, Copy)]
enum Question {
    DryRun,
    /// Only a probe that is larger than all before it needs the size of the values.
    Probe {
        has_full_size: bool,
    },
    /// For a server that has mounts but no dry run.
    MountProbe,
}

impl Checked {
    /// Runs as many parts together as the server allows, because a quota may refuse only their sum.
    async fn try_all(&mut self, cluster: &impl Cluster, plan: &mut Plan) -> Result<(), Error> {
        self.transactions = 0;
        let mut parts = Parts::default();
        let mut next = parts.next(plan, &self.shape)?;
        while let Some(first) = next.take() {
            let (mut size, mut group) = (size_of(&first), vec![first]);
            while let Some(part) = parts.next(plan, &self.shape)? {
                size = size + size_of(&part);
                if !self.shape.limits.fits_large(size) {
                    next = Some(part);
                    break;
                }
                group.push(part);
            }
            // This group has not seen the deletes of the first one.
            let may_have_room = self.transactions > 0 && plan.count(Action::Delete) > 0;
            self.transactions += group.len() as u64;
            match ask(cluster, Question::DryRun, &group, usize::MAX).await {
                Ok(modules) => self.unchecked_modules = modules,
                Err(error) if error.is(Refusal::NoRoom) && may_have_room => {}
                Err(error) => return Err(blame(cluster, Question::DryRun, &group, error).await),
            }
        }
        if self.transactions > 1 { check_quota(cluster, plan).await } else { Ok(()) }
    }

    /// Makes the parts smaller until the server accepts each probe.
    async fn probe_all(&mut self, cluster: &impl Cluster, plan: &mut Plan) -> Result<(), Error> {
        let has_mounts = has_modules(cluster).await?.is_some();
        let (mut parts, mut largest_bytes) = (Parts::default(), 0);
        while let Some(part) = parts.next(plan, &self.shape)? {
            let bytes = transaction(&part).encoded_len();
            let (size, group) = (size_of(&part), [part]);
            let probe = Question::Probe { has_full_size: bytes > largest_bytes };
            self.transactions += 1;
            match ask(cluster, probe, &group, usize::MAX).await {
                Err(error) if error.is(Refusal::TooManyOperations) && size.keys > 1 => {
                    self.shape.keys = size.keys / 2
                }
                Err(error) if error.is(Refusal::TooLarge) && size.keys > 1 => {
                    self.shape.limits.request_bytes = size.bytes * 3 / 4
                }
                Err(error) => return Err(blame(cluster, probe, &group, error).await),
                Ok(_) => {
                    largest_bytes = largest_bytes.max(bytes);
                    if has_mounts
                        && let Err(error) =
                            ask(cluster, Question::MountProbe, &group, usize::MAX).await
                    {
                        return Err(blame(cluster, Question::MountProbe, &group, error).await);
                    }
                    continue;
                }
            }
            (parts, self.transactions) = (Parts::default(), 0);
        }
        Ok(())
    }
}

/// Asks about the first `keys` writes of some parts. Returns the modules that were not asked.
async fn ask(
    cluster: &impl Cluster,
    question: Question,
    parts: &[Vec<Item>],
    mut keys: usize,
) -> Result<Vec<String>, CallError> {
    let mut asked = Vec::new();
    for part in parts {
        let part = &part[..part.len().min(keys)];
        keys -= part.len();
        asked.extend(Some(part).filter(|part| !part.is_empty()));
    }
    let probe = match question {
        Question::DryRun => {
            let transactions = asked.into_iter().map(transaction).collect();
            let response: CheckPlanResponse =
                cluster.call(CHECK, CheckPlanRequest { transactions }).await?;
            return Ok(response.unchecked_modules);
        }
        Question::Probe { has_full_size } => probe(asked[0], has_full_size),
        Question::MountProbe => mount_probe(asked[0]),
    };
    match cluster.call::<_, pb::TxnResponse>(TXN, probe).await {
        // A missing lease is expected, and a module's verdict on a probe says nothing about the real values.
        Err(error) if !error.is(Refusal::Other) => Err(error),
        _ => Ok(Vec::new()),
    }
}

/// It deletes the keys, for which the server checks the permission to write, but only in the branch that is never
/// taken. If the user may read the keys, a comparison can have as many bytes as their values.
fn probe(part: &[Item], has_full_size: bool) -> pb::TxnRequest {
    let deletes = Vec::from_iter(part.iter().map(|item| Item {
        key: item.key.clone(),
        guard: item.guard,
        ..Item::default()
    }));
    let pb::TxnRequest { mut compare, success: deletes, .. } = transaction(&deletes);
    if let [only] = &compare[..] {
        compare.push(only.clone());
    }
    let [never, padding, ..] = &mut compare[..] else {
        return pb::TxnRequest { failure: deletes, ..Default::default() };
    };
    never.result = CompareResult::Less as i32;
    never.target_union = Some(TargetUnion::ModRevision(0));
    let value_bytes =
        part.iter().flat_map(|item| &item.value).map(|value| value.len() + PUT_FRAMING_BYTES).sum();
    padding.target = CompareTarget::Value as i32;
    padding.target_union =
        Some(TargetUnion::Value(vec![0; if has_full_size { value_bytes } else { 0 }].into()));
    pb::TxnRequest { compare, success: deletes, failure: Vec::new() }
}

/// Its puts name a lease that does not exist, so the server rejects it.
fn mount_probe(part: &[Item]) -> pb::TxnRequest {
    let blank = |item: &Item| Item {
        key: item.key.clone(),
        value: Some(Bytes::new()),
        lease: i64::MIN,
        ..Item::default()
    };
    transaction(&Vec::from_iter(part.iter().filter(|item| item.value.is_some()).map(blank)))
}

/// Finds the first key with which the server refuses the writes.
async fn blame(
    cluster: &impl Cluster,
    question: Question,
    parts: &[Vec<Item>],
    mut error: CallError,
) -> Error {
    let (mut accepted, mut refused) = (0, parts.iter().map(Vec::len).sum::<usize>());
    while error.refusal.is_some() && refused - accepted > 1 {
        let middle = accepted.midpoint(refused);
        match ask(cluster, question, parts, middle).await {
            Ok(_) => accepted = middle,
            Err(earlier) => (refused, error) = (middle, earlier),
        }
    }
    match parts.iter().flatten().nth(accepted) {
        Some(item) if error.refusal.is_some() => Error::Refused { key: item.key.clone(), error },
        _ => error.into(),
    }
}

/// A user who may not read the status, or an older etcd, gets no answer.
async fn check_quota(cluster: &impl Cluster, plan: &Plan) -> Result<(), Error> {
    let status: pb::StatusResponse = match cluster.call(STATUS, pb::StatusRequest {}).await {
        Err(error) if error.refusal.is_some() => return Ok(()),
        status => status?,
    };
    let puts = plan.count(Action::Create) + plan.count(Action::Update);
    let needed = plan.size.bytes + ETCD_PUT_BYTES * puts.min(TXN_KEYS as u64);
    let has_alarm = status.errors.iter().any(|error| error.contains("NOSPACE"));
    let room = if has_alarm {
        0
    } else {
        (status.db_size_quota - status.db_size_in_use).max(0).unsigned_abs()
    };
    if puts > 0 && (has_alarm || status.db_size_quota > 0) && needed >= room {
        return Err(Error::NoRoom { needed, room });
    }
    Ok(())
}
