//! Classifies errors. Commands branch on a [`Cause`], never on an error's text.
//!
//! gRPC's codes do not tell etcd's errors apart, so the table here recognises them by their text.
//! Keep a text in it for as long as a supported release of etcd or Instar sends that text.

use std::error::Error as _;

use instar_etcd::majority::NO_UPSTREAM;
use tonic::{Code, Status};

/// Defines `Cause` and `TABLE` from rows of the form `Name(Code) [texts] => hint;`.
macro_rules! causes {
    ($($(#[$doc:meta])* $name:ident $(($code:ident))? $([$($text:expr),+])? $(=> $hint:literal)?;)*) => {
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub enum Cause { $($(#[$doc])* $name),* }

        const TABLE: &[(Cause, &[Code], &[&str], &str)] =
            &[$((Cause::$name, &[$(Code::$code)?], &[$($($text),+)?], concat!($($hint)?))),*];
    };
}

// The first row that matches counts. As in etcd's client, etcd's own errors count with any code.
// The Maintenance service of older etcd releases sends `auth:` in place of `etcdserver:`.
causes! {
    #[default] Other;
    Silent;
    NoConnection;
    ConnectionLost => "the connection was lost, and the request may have been applied: check before you retry";
    NotLeader ["etcdserver: not leader"] =>
        "pass the leader in --endpoints; `endpoint status --cluster` shows which member leads";
    NotForLearner ["etcdserver: rpc not supported for learner"];
    NoUpstream [NO_UPSTREAM];
    AuthNotEnabled ["etcdserver: authentication is not enabled"];
    InvalidToken ["etcdserver: invalid auth token", "auth: invalid auth token"];
    OldAuthRevision ["etcdserver: revision of auth store is old", "auth: revision of auth store is old"];
    UserEmpty ["etcdserver: user name is empty", "auth: user name is empty"] =>
        "authentication is enabled: pass --user NAME[:PASSWORD]";
    UserExists ["etcdserver: user name already exists"];
    RoleExists ["etcdserver: role name already exists"];
    UserNotFound ["etcdserver: user name not found"];
    PermissionDenied ["etcdserver: permission denied", "auth: permission denied"];
    RootRoleMissing ["etcdserver: root user does not have root role"];
    Compacted ["etcdserver: mvcc: required revision has been compacted"];
    FutureRevision ["etcdserver: mvcc: required revision is a future revision"];
    LeaseExists ["etcdserver: lease already exists"];
    LeaseNotFound ["etcdserver: requested lease not found"];
    NoSpace ["etcdserver: mvcc: database space exceeded"] =>
        "a tenant has reached a limit (root sees which in `tenant list`), a disk is full (see `endpoint status`), \
         or the quota is reached (see `alarm list`). For the quota, raise it with `limits set`, or delete what you \
         do not need (see `top --by size`) and compact, which ends what `undo` can reach. Then run `alarm disarm`; on \
         etcd, defragment before that";
    BadTransferee ["etcdserver: bad leader transferee"] =>
        "the new leader must be a voter that is serving requests: see `member list` and `endpoint \
         status --cluster`";
    Unhealthy ["etcdserver: unhealthy cluster"] =>
        "after this change, too few healthy voters would be left for a quorum: run `doctor`, and \
         repair or remove the faulty member first";
    /// From the standard module `quota`.
    OverQuota ["quota: *, but the limit is *"];
    TooManyOperations ["etcdserver: too many operations in txn request"];
    TooLarge ["etcdserver: request is too large", "grpc: *larger than max*",
        "trying to send message larger than max*", "Error, *coded message length too large: *"];
    ResponseTooLarge ["instar: *; set a limit and read in pages, or use RangeStream"];
    Http2Error ["h2 protocol error*"] => "the endpoint does not accept gRPC without TLS: try https://";
    NotGrpc ["protocol error: *", "grpc-status header missing*"];
    ModulePanic ["instar: the module *: it panicked"] =>
        "`module logs` shows the location and message of the panic";
    ModuleOutOfBounds ["instar: the module *: wasm trap: out of bounds memory access"] =>
        "deep recursion or large arrays may have overflowed the module's 128 KiB stack";
    /// A put under a mount is a call, which cannot have a lease. Their number is checked first.
    UnderMount(InvalidArgument) ["*a put under a mount calls a module*", "*a transaction can make at most * calls",
        "instar: * is under a mount, so a put would call a module"];
    NoModuleService(Unimplemented) ["*service instar.v1.Module*"];
    UnknownProcedure(Unimplemented) ["there is no procedure *", "there is no such procedure *",
        "there is no query *", "*version 1 of the module interface*"];
    /// The server has stopped waiting for the voters, and has proposed nothing.
    StillCompiling(DeadlineExceeded) ["*compiled the module in time*"];
    /// The server failed to propose the request, so it will never be applied.
    NotProposed(DeadlineExceeded) ["context deadline exceeded"];
    // From rustls, from a member's HTTP endpoints, and from the replay of an archive.
    UnknownAuthority ["invalid peer certificate: UnknownIssuer", "invalid peer certificate: BadSignature"];
    InvalidCertificate ["invalid peer certificate: *"];
    TlsAlert ["received fatal alert: *"];
    NotTls ["received corrupt message*"];
    NoQuorum ["no quorum: *"];
    WaitsForMembers ["waiting *"];
    MembersMissing ["Start the missing members*"];
    /// A peer answers, but has lost its data or never had any.
    NotJoined ["it has not joined the cluster yet"];
    NoLeader ["*RAFT NO LEADER*"];
    TlsRequired ["*to an HTTPS server*"];
    ArchiveEmpty ["*the archive has no objects; check the URL and --cluster"];
    ArchiveGap ["*cannot restore*"];
    Deadline ["*context deadline exceeded"];
    Busy ["etcdserver: too many requests", "raft proposal dropped", "*context canceled",
        "instar: too many large requests at once, try again later"];
}

impl Cause {
    pub fn of(status: &Status) -> Self {
        // Only transport errors have a source. tonic reports a lost connection as `Unknown`.
        let is_lost = status.code() == Code::Unknown && status.source().is_some();
        if is_lost { Self::ConnectionLost } else { Self::find(status.code(), status.message()) }
    }

    /// For an error that comes without a status. A watch's cancel reason may quote one.
    pub fn of_text(text: &str) -> Self {
        let quoted = text.strip_prefix("rpc error: ").and_then(|it| it.split_once(" desc = "));
        Self::find(Code::Unknown, quoted.map_or(text, |(_, message)| message))
    }

    fn find(code: Code, text: &str) -> Self {
        let row = TABLE.iter().find(|(_, codes, texts, _)| {
            codes.iter().all(|it| *it == code) && texts.iter().any(|it| fits(it, text))
        });
        row.map_or(Self::Other, |(cause, ..)| *cause)
    }

    /// Advice for a status whose message does not say what to do. Empty if there is none.
    pub fn hint(self, code: Code) -> &'static str {
        match TABLE[self as usize] {
            (.., "") if code == Code::Unimplemented && self != Self::UnknownProcedure => {
                "the server does not support this request: check its version with `endpoint status`"
            }
            (.., hint) => hint,
        }
    }
}

/// A pattern may have up to two `*`, which stand for any text.
fn fits(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return text == pattern };
    let (middle, end) = rest.split_once('*').unwrap_or(("", rest));
    let between = text.strip_prefix(start).and_then(|it| it.strip_suffix(end));
    between.is_some_and(|it| it.contains(middle))
}

/// Whether this is one of etcd's errors, or one with which a standard module rejects a write.
pub fn is_own(message: &str) -> bool {
    let prefixes = ["etcdserver: ", "policy: ", "quota: ", "rate-limit: ", "ttl: "];
    prefixes.iter().any(|prefix| message.starts_with(prefix))
}

/// Translates tonic's message size errors into those of grpc-go.
pub fn too_large(message: &str) -> Option<String> {
    let (kind, rest) = message.split_once(" message length too large: found ")?;
    let (found, rest) = rest.split_once(" bytes, the limit is: ")?;
    let (limit, _) = rest.split_once(" bytes")?;
    let what =
        if kind.ends_with("encoded") { "trying to send message" } else { "grpc: received message" };
    Some(format!("{what} larger than max ({found} vs. {limit})"))
}

#[cfg(test)]
mod tests {
    use instar_archive::{PlanError, Target};

    use super::*;

    /// An earlier row must not hide a later one.
    #[test]
    fn each_text_in_the_table_has_the_cause_of_its_row() {
        for (cause, codes, patterns, _) in TABLE {
            let code = codes.first().copied().unwrap_or(Code::Unknown);
            for pattern in *patterns {
                assert!(pattern.matches('*').count() <= 2, "{pattern}");
                assert_eq!(Cause::of(&Status::new(code, pattern.replace('*', "x"))), *cause);
            }
        }
    }

    #[test]
    fn code_decides_between_equal_texts() {
        let text = "context deadline exceeded";
        assert_eq!(Cause::of(&Status::deadline_exceeded(text)), Cause::NotProposed);
        assert_eq!(Cause::of(&Status::unknown(text)), Cause::Deadline);
    }

    #[test]
    fn size_limits_of_etcd_grpc_and_tonic_are_recognised() {
        for text in [
            "etcdserver: request is too large",
            "grpc: received message larger than max (9 vs. 8)",
            "grpc: received message after decompression larger than max 8",
            "trying to send message larger than max (9 vs. 8)",
            "Error, decoded message length too large: found 9 bytes, the limit is: 8 bytes",
        ] {
            assert_eq!(Cause::of(&Status::resource_exhausted(text)), Cause::TooLarge, "{text}");
        }
    }

    #[test]
    fn error_that_only_shares_words_with_a_known_one_is_not_taken_for_it() {
        for text in [
            "etcdserver: too large lease TTL",
            "policy: /large/a is read-only",
            "policy: the value is larger than max_bytes",
            "the key \"etcdserver: request is too large\" is reserved",
            "open /backup: permission denied",
            "election: not leader",
        ] {
            assert_eq!(Cause::of(&Status::invalid_argument(text)), Cause::Other, "{text}");
        }
    }

    #[test]
    fn errors_without_a_status_are_recognised() {
        let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
        assert_eq!(Cause::of_text(reason), Cause::InvalidToken);
        assert_eq!(Cause::of_text("etcdserver: too many requests"), Cause::Busy);
        assert_eq!(Cause::of_text(&PlanError::Empty.to_string()), Cause::ArchiveEmpty);
        let cause = "an object is missing".to_owned();
        let gap =
            PlanError::Unreachable { target: Target::Latest, cause, before: None, after: None };
        assert_eq!(Cause::of_text(&gap.to_string()), Cause::ArchiveGap);
    }
}
