//! Finds the keys that a request names, without decoding it or allocating. Of values, only the
//! length is read. For a malformed request, it returns the operations before the malformed part.

use std::fmt::{self, Display, Formatter};

use instar_apply::Fields;
use instar_config::logging::printable;
use instar_node::load::prefixes::cut;

use crate::grpc::method::Method;

/// The deepest nesting of transactions that the built-in state machine accepts.
const TXN_DEPTH: u32 = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Compare,
    Range,
    Put,
    Delete,
    /// Names a lock or an election.
    Name,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Operation<'a> {
    pub(super) kind: Kind,
    pub(super) key: &'a [u8],
    pub(super) range_end: &'a [u8],
    value_bytes: usize,
}

impl<'a> Operation<'a> {
    fn read(kind: Kind, message: &'a [u8]) -> Operation<'a> {
        let mut operation = Operation { kind, key: &[], range_end: &[], value_bytes: 0 };
        for (field, content) in Fields(message) {
            match (kind, field) {
                (Kind::Compare, 3) | (Kind::Range | Kind::Put | Kind::Delete | Kind::Name, 1) => {
                    operation.key = content;
                }
                (Kind::Compare, 64) | (Kind::Range | Kind::Delete, 2) => {
                    operation.range_end = content;
                }
                (Kind::Put, 2) => operation.value_bytes = content.len(),
                _ => {}
            }
        }
        if kind == Kind::Range {
            operation.key = without_argument(operation.key);
            operation.range_end = without_argument(operation.range_end);
        }
        operation
    }

    pub(super) fn is_write(&self) -> bool {
        matches!(self.kind, Kind::Put | Kind::Delete)
    }

    /// Whether any key of its range has this prefix.
    pub(super) fn touches(&self, prefix: &[u8]) -> bool {
        let ends_later = self.range_end == [0] || self.range_end > prefix;
        self.key.starts_with(prefix) || self.key < prefix && ends_later
    }
}

/// Cuts a mounted query's argument off its key, because it may quote values. The mounts are not
/// consulted: a query that fails, or has a mistyped mount, holds the same argument.
fn without_argument(key: &[u8]) -> &[u8] {
    let Some(at) = key.iter().position(|byte| *byte == b'?') else { return key };
    let (name, options) = key.split_at(at);
    if options.starts_with(b"?arg=") || options.starts_with(b"?page=") { name } else { key }
}

/// As etcd prints the fields of a request.
impl Display for Operation<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let quoted = |bytes| printable(cut(bytes)).replace('"', "\\\"");
        write!(f, "key:\"{}\"", quoted(self.key))?;
        match self.kind {
            Kind::Put => write!(f, " value_size:{}", self.value_bytes),
            _ if self.range_end.is_empty() => Ok(()),
            _ => write!(f, " range_end:\"{}\"", quoted(self.range_end)),
        }
    }
}

/// The first operation of a request that is `wanted`. Both branches of a transaction count.
pub(super) fn find<'a>(
    method: Method,
    message: &'a [u8],
    mut wanted: impl FnMut(&Operation<'a>) -> bool,
) -> Option<Operation<'a>> {
    let (kind, message) = match method {
        Method::Range | Method::RangeStream => (Kind::Range, message),
        Method::Put => (Kind::Put, message),
        Method::DeleteRange => (Kind::Delete, message),
        Method::Txn => return find_in_txn(message, TXN_DEPTH, &mut wanted),
        // Its create request starts like a range.
        Method::Watch => (Kind::Range, Fields(message).find(|(field, _)| *field == 1)?.1),
        Method::Lock | Method::Unlock | Method::Campaign | Method::Leader => (Kind::Name, message),
        // Their leader key starts with the election's name.
        Method::Proclaim | Method::Resign => {
            (Kind::Name, Fields(message).find(|(field, _)| *field == 1)?.1)
        }
        _ => return None,
    };
    Some(Operation::read(kind, message)).filter(wanted)
}

/// The deletes that revoking a lease makes. `lease` is a LeaseTimeToLiveResponse with its keys.
pub(super) fn deletes_of_lease(lease: &[u8]) -> impl Iterator<Item = Operation<'_>> {
    let keys = Fields(lease).filter(|(field, _)| *field == 5);
    keys.map(|(_, key)| Operation { kind: Kind::Delete, key, range_end: &[], value_bytes: 0 })
}

/// Whether the comparisons of a TxnResponse held.
pub(super) fn has_succeeded(response: &[u8]) -> bool {
    Fields(response).number(2) != 0
}

/// Whether a DeleteRangeResponse counts any key.
pub(super) fn has_deleted(response: &[u8]) -> bool {
    Fields(response).number(2) != 0
}

/// The first operation of a transaction that has changed a key with this prefix, by its response.
pub(super) fn change_in_txn<'a>(
    txn: &'a [u8],
    response: &[u8],
    prefix: &[u8],
) -> Option<Operation<'a>> {
    change_in_branch(txn, response, prefix, TXN_DEPTH)
}

fn change_in_branch<'a>(
    txn: &'a [u8],
    response: &[u8],
    prefix: &[u8],
    depth: u32,
) -> Option<Operation<'a>> {
    let branch = if has_succeeded(response) { 2 } else { 3 };
    let requests = Fields(txn).filter(|(field, _)| *field == branch);
    let responses = Fields(response).filter(|(field, _)| *field == 3);
    requests.zip(responses).find_map(|((_, request), (_, response))| {
        let (_, response) = Fields(response).next()?;
        let operation = match Fields(request).next()? {
            (2, put) => Operation::read(Kind::Put, put),
            (3, delete) if has_deleted(response) => Operation::read(Kind::Delete, delete),
            (4, txn) => return change_in_branch(txn, response, prefix, depth.checked_sub(1)?),
            _ => return None,
        };
        Some(operation).filter(|operation| operation.touches(prefix))
    })
}

fn find_in_txn<'a>(
    txn: &'a [u8],
    depth: u32,
    wanted: &mut dyn FnMut(&Operation<'a>) -> bool,
) -> Option<Operation<'a>> {
    Fields(txn).find_map(|(field, content)| {
        let (kind, message) = match (field, Fields(content).next()) {
            (1, _) => (Kind::Compare, content),
            (2 | 3, Some((1, range))) => (Kind::Range, range),
            (2 | 3, Some((2, put))) => (Kind::Put, put),
            (2 | 3, Some((3, delete))) => (Kind::Delete, delete),
            (2 | 3, Some((4, txn))) => return find_in_txn(txn, depth.checked_sub(1)?, wanted),
            _ => return None,
        };
        Some(Operation::read(kind, message)).filter(|operation| wanted(operation))
    })
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb as pb;
    use proto::etcdserverpb::request_op::Request;

    use super::*;

    fn txn(request: Request) -> pb::TxnRequest {
        pb::TxnRequest {
            failure: vec![pb::RequestOp { request: Some(request) }],
            ..Default::default()
        }
    }

    fn all(txn: &[u8]) -> Vec<String> {
        let mut all = Vec::new();
        find(Method::Txn, txn, |operation| {
            all.push(format!("{:?} {operation}", operation.kind));
            false
        });
        all
    }

    #[test]
    fn operations_of_a_transaction_are_shown_without_values() {
        let put =
            pb::PutRequest { key: "\"\n".into(), value: "secret".into(), ..Default::default() };
        let target_union = Some(pb::compare::TargetUnion::Value("secret".into()));
        let (key, range_end) = ("a/".into(), "a0".into());
        let compare = vec![pb::Compare { key, range_end, target_union, ..Default::default() }];
        let outer =
            pb::TxnRequest { compare, ..txn(Request::RequestTxn(txn(Request::RequestPut(put)))) };
        let encoded = outer.encode_to_vec();
        let expected = [r#"Compare key:"a/" range_end:"a0""#, r#"Put key:"\"\x0a" value_size:6"#];
        assert_eq!(all(&encoded), expected);
        (0..encoded.len()).for_each(|end| assert!(all(&encoded[..end]).len() < 2));
    }

    #[test]
    fn argument_of_a_query_is_cut_off() {
        for (key, shown) in
            [("/m/find?arg=x", "/m/find"), ("/m/find?page=A&arg=x", "/m/find"), ("/a?b", "/a?b")]
        {
            let range = pb::RangeRequest { key: key.into(), ..Default::default() }.encode_to_vec();
            assert_eq!(find(Method::Range, &range, |_| true).expect(key).key, shown.as_bytes());
        }
    }

    #[test]
    fn nesting_is_bounded() {
        let put = txn(Request::RequestPut(pb::PutRequest::default()));
        let nested =
            |depth| (0..depth).fold(put.clone(), |inner, _| txn(Request::RequestTxn(inner)));
        assert_eq!(
            [TXN_DEPTH, TXN_DEPTH + 1].map(|it| all(&nested(it).encode_to_vec()).len()),
            [1, 0]
        );
    }

    #[test]
    fn range_touches_a_prefix_if_they_share_keys() {
        let touches = |key: &str, range_end: &str| {
            let (key, range_end) = (key.as_bytes(), range_end.as_bytes());
            Operation { kind: Kind::Range, key, range_end, value_bytes: 0 }.touches(b"b/")
        };
        assert!(
            touches("b/1", "") && touches("a", "c") && touches("a", "\0") && touches("b/", "z")
        );
        assert!(!touches("a", "") && !touches("a", "b/") && !touches("b0", "\0"));
    }
}
