//! Divides the writes of a plan into *parts*, each of which is one transaction.
//!
//! The deletes come first, because a quota may have room for the puts only after them.

use proto::PlanSize;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::instar::v1::PlanLimits;

use crate::error::Error;
use crate::plan::{Action, Item, Plan};

/// The bounds of a part.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
    pub limits: PlanLimits,
    pub keys: u64,
    /// Whether a part may be larger than a request.
    pub is_large: bool,
    /// Whether a part may have both deletes and puts.
    pub is_mixed: bool,
}

impl Shape {
    pub fn fits(&self, size: PlanSize) -> bool {
        let fits = if self.is_large {
            self.limits.fits_large(size)
        } else {
            self.limits.fits_request(size)
        };
        fits && size.keys <= self.keys
    }
}

/// A position among the parts of a plan.
#[derive(Default)]
pub(crate) struct Parts {
    position: u64,
    is_past_deletes: bool,
}

impl Parts {
    pub fn next(&mut self, plan: &mut Plan, shape: &Shape) -> Result<Option<Vec<Item>>, Error> {
        self.is_past_deletes |= plan.count(Action::Delete) == 0;
        let (mut part, mut size) = (Vec::new(), PlanSize::default());
        loop {
            let mut next = self.position;
            let Some(item) = plan.items.read(&mut next)? else {
                if self.is_past_deletes {
                    break;
                }
                *self = Self { position: 0, is_past_deletes: true };
                if shape.is_mixed || part.is_empty() {
                    continue;
                }
                break;
            };
            let is_due = match item.action() {
                Action::Delete => !self.is_past_deletes,
                Action::Create | Action::Update => self.is_past_deletes,
                _ => false,
            };
            if is_due {
                size = size + item.size();
                if !part.is_empty() && !shape.fits(size) {
                    break;
                }
                part.push(item);
            }
            self.position = next;
        }
        Ok(Some(part).filter(|part| !part.is_empty()))
    }
}

pub(crate) fn size_of(part: &[Item]) -> PlanSize {
    part.iter().fold(PlanSize::default(), |size, item| size + item.size())
}

pub(crate) fn transaction(part: &[Item]) -> pb::TxnRequest {
    let guard = |item: &Item| {
        Some(pb::Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Mod as i32,
            key: item.key.clone(),
            target_union: Some(TargetUnion::ModRevision(item.guard?)),
            ..Default::default()
        })
    };
    let write = |item: &Item| {
        let (key, lease) = (item.key.clone(), item.lease);
        let request = match item.value.clone() {
            Some(value) => {
                Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
            }
            None => {
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
            }
        };
        pb::RequestOp { request: Some(request) }
    };
    pb::TxnRequest {
        compare: part.iter().filter_map(guard).collect(),
        success: part.iter().map(write).collect(),
        failure: Vec::new(),
    }
}
