//! Tests of authentication: client credentials, the identity passed to the state machine, and the
//! host's permission checks.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use parking_lot::{Mutex, MutexGuard};
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::request::Kind;
use proto::instar::v1::{CallModuleRequest, ListRequest, Tenant, TenantLimits};
use proto::v3lockpb::UnlockRequest;

use super::*;

const PUT: &str = "/etcdserverpb.KV/Put";

/// A fake of the state machine's auth store. Root may do anything; other users may read keys that
/// start with their name.
#[derive(Debug, Default)]
pub struct FakeUsers(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_on: bool,
    hashes: BTreeMap<String, Bytes>,
    token_key: Option<TokenKey>,
    /// The tenant of every user.
    tenant: Option<Tenant>,
    /// The number of user and permission queries.
    queries: usize,
    /// The last request served, including its identity.
    request: Bytes,
}

impl FakeUsers {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Enables authentication. Each user's password is its name.
    fn turn_on(&self, names: &[&str]) {
        let mut state = self.lock();
        state.is_on = true;
        for name in names {
            let hash = bcrypt::hash(name, 4).unwrap();
            state.hashes.insert((*name).to_owned(), hash.into());
        }
    }

    pub fn are_on(&self) -> bool {
        self.lock().is_on
    }

    pub fn token_key(&self) -> Option<TokenKey> {
        self.lock().token_key
    }

    pub fn make_token_key(&self) {
        self.lock().token_key.get_or_insert([3; 32]);
    }

    pub fn note(&self, request: &Bytes) {
        self.lock().request = request.clone();
    }

    pub fn last_request(&self) -> Bytes {
        self.lock().request.clone()
    }

    /// The identity of the last request.
    fn caller(&self) -> kv::Asker {
        kv::Asker::decode(self.last_request()).unwrap()
    }

    pub fn query_local(&self, request: &[u8]) -> Result<Bytes, RequestError> {
        let mut state = self.lock();
        state.queries += 1;
        let caller = kv::Asker::decode(request).unwrap();
        match kv::Request::decode(request).unwrap().kind {
            Some(Kind::AuthUser(query)) => {
                assert!(caller.by_host, "only the host may query users");
                let hash = state.hashes.get(&query.name);
                let user = kv::AuthUser {
                    enabled: state.is_on,
                    auth_revision: 4,
                    exists: hash.is_some(),
                    password_hash: hash.cloned().unwrap_or_default(),
                    no_password: hash.is_some_and(Bytes::is_empty),
                    tenant: state.tenant.clone(),
                    ..kv::AuthUser::default()
                };
                Ok(user.encode_to_vec().into())
            }
            Some(Kind::AuthCheck(check)) => check_permission(caller, check.right.unwrap()),
            // No tenants, and no roles.
            Some(Kind::ListTenants(_) | Kind::Etcd(_)) => Ok(Bytes::new()),
            other => panic!("{other:?}"),
        }
    }
}

fn check_permission(caller: kv::Asker, right: Right) -> Result<Bytes, RequestError> {
    let reject = |code, message: &str| {
        Err(RequestError::Rejected(Rejection { code, message: message.to_owned() }))
    };
    let Some(kv::Identity { user, auth_revision: 4 }) = caller.identity else {
        return reject(3, "etcdserver: user name is empty");
    };
    let may = match right {
        _ if user == "root" => true,
        Right::BeKnown(_) => true,
        Right::Read(keys) => keys.key.starts_with(user.as_bytes()),
        Right::Administer(_) | Right::RenewLease(_) => false,
    };
    if may { Ok(Bytes::new()) } else { reject(7, "etcdserver: permission denied") }
}

async fn authenticate(address: SocketAddr, name: &str, password: &str) -> Reply {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    call(address, "/etcdserverpb.Auth/Authenticate", &request).await
}

async fn token(address: SocketAddr, name: &str) -> String {
    let response: pb::AuthenticateResponse = authenticate(address, name, name).await.message();
    assert!(response.header.is_some());
    response.token
}

fn by(user: &str) -> kv::Asker {
    let identity = Some(kv::Identity { user: user.to_owned(), auth_revision: 4 });
    kv::Asker { identity, by_host: false }
}

#[tokio::test]
async fn requests_carry_the_callers_identity() {
    let running = start();
    let (address, users) = (running.address, &running.fake.users);
    users.turn_on(&["alice"]);
    assert_eq!(call(address, PUT, &put("k", 1)).await.grpc(), (0, ""));
    assert_eq!(users.caller(), kv::Asker::default(), "no credentials, no identity");

    let token = token(address, "alice").await;
    let bearer = format!("Bearer {token}");
    for (name, value) in [("token", &token), ("authorization", &token), ("authorization", &bearer)]
    {
        for (path, message) in [
            (PUT, put("k", 1).encode_to_vec()),
            ("/etcdserverpb.KV/Range", range("k").encode_to_vec()),
            ("/etcdserverpb.KV/RangeStream", range("k").encode_to_vec()),
            ("/etcdserverpb.KV/Txn", Vec::new()),
            ("/etcdserverpb.KV/Compact", Vec::new()),
            ("/etcdserverpb.Lease/LeaseGrant", Vec::new()),
            ("/etcdserverpb.Lease/LeaseRevoke", Vec::new()),
            ("/etcdserverpb.Lease/LeaseTimeToLive", Vec::new()),
            ("/etcdserverpb.Lease/LeaseLeases", Vec::new()),
            ("/etcdserverpb.Maintenance/Alarm", Vec::new()),
            ("/etcdserverpb.Maintenance/Hash", Vec::new()),
            ("/etcdserverpb.Maintenance/HashKV", Vec::new()),
            ("/etcdserverpb.Auth/UserList", Vec::new()),
            ("/v3lockpb.Lock/Unlock", UnlockRequest { key: "k".into() }.encode_to_vec()),
        ] {
            users.note(&Bytes::new());
            let mut request = grpc_request(path);
            request.headers_mut().insert(name, value.parse().unwrap());
            let mut body = BytesMut::new();
            body.put_u8(0);
            body.put_u32(message.len() as u32);
            body.put_slice(&message);
            let reply = exchange(&connect(address).await, request, &[body.freeze()]).await;
            assert_eq!(reply.unwrap().grpc(), (0, ""), "{path}");
            assert_eq!(users.caller(), by("alice"), "{path} with {name}");
        }
    }
    for wrong in ["", "abc.7", &token[1..], &token[..token.len() - 2]] {
        let reply = call_with(address, PUT, &put("k", 1), &[("token", wrong)]).await;
        assert_eq!(reply.grpc(), (16, "etcdserver: invalid auth token"), "{wrong}");
    }
    // As in etcd, an invalid request is reported before an invalid token.
    let reply = call_with(address, PUT, &put("", 1), &[("token", "wrong")]).await;
    assert_eq!(reply.grpc(), (3, "etcdserver: key is not provided"));
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn callers_are_not_checked_while_authentication_is_off() {
    let running = start();
    let (address, users) = (running.address, &running.fake.users);
    let plain = call(address, PUT, &put("k", 1)).await;
    assert_eq!((plain.grpc(), users.lock().queries), ((0, ""), 0));
    for (path, message) in [
        ("/etcdserverpb.Maintenance/Status", Vec::new()),
        ("/etcdserverpb.Cluster/MemberList", Vec::new()),
        ("/etcdserverpb.Maintenance/Defragment", Vec::new()),
    ] {
        assert_eq!(call(address, path, &Bytes::from(message)).await.grpc(), (0, ""), "{path}");
    }
    assert_eq!(users.lock().queries, 0);
    // As in etcd, tokens are ignored while authentication is off.
    let reply = call_with(address, PUT, &put("k", 1), &[("token", "strange")]).await;
    assert_eq!((reply.grpc(), users.caller()), ((0, ""), kv::Asker::default()));
    let off = (9, "etcdserver: authentication is not enabled");
    assert_eq!(authenticate(address, "alice", "alice").await.grpc(), off);
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn token_requires_the_correct_password() {
    let running = start();
    let (address, users) = (running.address, &running.fake.users);
    users.turn_on(&["alice"]);
    users.lock().hashes.insert("certified".to_owned(), Bytes::new());
    let failed = (3, "etcdserver: authentication failed, invalid user ID or password");
    for (name, password) in [("alice", "wrong"), ("alice", ""), ("bob", "bob"), ("", "")] {
        assert_eq!(authenticate(address, name, password).await.grpc(), failed, "{name}");
    }
    let reply = authenticate(address, "certified", "").await;
    let message = "auth: authentication failed, password was given for no password user";
    assert_eq!(reply.grpc(), (2, message));

    let token = token(address, "alice").await;
    let put = put("k", 1);
    assert_eq!(call_with(address, PUT, &put, &[("token", &token)]).await.grpc(), (0, ""));
    users.lock().hashes.insert("alice".to_owned(), bcrypt::hash("new", 4).unwrap().into());
    let reply = call_with(address, PUT, &put, &[("token", &token)]).await;
    assert_eq!(reply.grpc(), (16, "etcdserver: invalid auth token"), "the password has changed");
    running.server.stop(Duration::ZERO);
}

/// etcd wrote passwords to its log until 3.5.
#[tokio::test]
async fn log_contains_only_password_hashes() {
    let running = start();
    let users = &running.fake.users;
    let proposed = || {
        let request = users.lock().request.clone();
        assert!(!request.windows(6).any(|bytes| bytes == b"secret"));
        match kv::Request::decode(request).unwrap().kind {
            Some(Kind::Etcd(etcd)) => etcd,
            other => panic!("{other:?}"),
        }
    };
    let is_hash = |encoded: &str| {
        let hash = String::from_utf8(BASE64_STANDARD.decode(encoded).unwrap()).unwrap();
        bcrypt::verify("secret", &hash).unwrap()
    };
    let add = pb::AuthUserAddRequest {
        name: "alice".into(),
        password: "secret".into(),
        ..Default::default()
    };
    let path = "/etcdserverpb.Auth/UserAdd";
    assert_eq!(call(running.address, path, &add).await.grpc(), (0, ""));
    assert!(is_hash(&proposed().auth_user_add.unwrap().hashed_password));
    let options = Some(proto::authpb::UserAddOptions { no_password: true });
    let add = pb::AuthUserAddRequest { options, ..add };
    assert_eq!(call(running.address, path, &add).await.grpc(), (0, ""));
    assert_eq!(proposed().auth_user_add.unwrap().hashed_password, "");

    let change = pb::AuthUserChangePasswordRequest {
        name: "alice".into(),
        password: "secret".into(),
        ..Default::default()
    };
    let path = "/etcdserverpb.Auth/UserChangePassword";
    assert_eq!(call(running.address, path, &change).await.grpc(), (0, ""));
    assert!(is_hash(&proposed().auth_user_change_password.unwrap().hashed_password));
    running.server.stop(Duration::ZERO);
}

/// Covers each call that the host serves itself, and whether a non-root user may make it.
#[tokio::test]
async fn host_served_calls_check_permissions() {
    let running = start();
    let address = running.address;
    running.fake.users.turn_on(&["alice", "root"]);
    let (alice, root) = (token(address, "alice").await, token(address, "root").await);
    let unauthenticated = (3, "etcdserver: user name is empty");
    let denied = (7, "etcdserver: permission denied");
    let urls = vec!["http://a:1".to_owned()];
    let add = pb::MemberAddRequest { peer_ur_ls: urls, is_learner: false }.encode_to_vec();
    let call_module = CallModuleRequest::default().encode_to_vec();
    for (path, message, is_for_all) in [
        ("/etcdserverpb.Maintenance/Status", Vec::new(), true),
        ("/etcdserverpb.Cluster/MemberList", Vec::new(), true),
        ("/etcdserverpb.Lease/LeaseTimeToLive", Vec::new(), true),
        ("/etcdserverpb.Maintenance/Defragment", Vec::new(), false),
        ("/etcdserverpb.Maintenance/Snapshot", Vec::new(), false),
        ("/etcdserverpb.Maintenance/MoveLeader", Vec::new(), false),
        ("/etcdserverpb.Maintenance/Downgrade", Vec::new(), false),
        ("/etcdserverpb.Cluster/MemberAdd", add, false),
        ("/etcdserverpb.Cluster/MemberRemove", Vec::new(), false),
        ("/etcdserverpb.Cluster/MemberUpdate", Vec::new(), false),
        ("/etcdserverpb.Cluster/MemberPromote", Vec::new(), false),
        ("/instar.v1.Machine/List", ListRequest {}.encode_to_vec(), false),
        ("/instar.v1.Machine/Put", Vec::new(), false),
        ("/instar.v1.Module/List", Vec::new(), false),
        ("/instar.v1.Module/Put", Vec::new(), false),
        ("/instar.v1.Module/Logs", Vec::new(), false),
        ("/instar.v1.Module/Get", Vec::new(), false),
        ("/instar.v1.Machine/Get", Vec::new(), false),
        ("/instar.v1.Machine/Repair", Vec::new(), false),
        ("/instar.v1.Module/Configure", Vec::new(), false),
        ("/instar.v1.Module/Rollback", Vec::new(), false),
        ("/instar.v1.Module/Acknowledge", Vec::new(), false),
        ("/instar.v1.Module/Release", Vec::new(), false),
        ("/instar.v1.Cluster/SkipRevisions", Vec::new(), false),
        ("/instar.v1.Cluster/Limits", Vec::new(), false),
        ("/instar.v1.Cluster/SetLimits", Vec::new(), false),
        ("/instar.v1.Module/Rows", Vec::new(), false),
        // The module's permissions decide.
        ("/instar.v1.Module/Call", call_module, true),
    ] {
        let message = Bytes::from(message);
        let by = async |token: &str| {
            let mut request = grpc_request(path);
            if !token.is_empty() {
                request.headers_mut().insert("token", token.parse().unwrap());
            }
            let mut body = BytesMut::new();
            body.put_u8(0);
            body.put_u32(message.len() as u32);
            body.put_slice(&message);
            exchange(&connect(address).await, request, &[body.freeze()]).await.unwrap()
        };
        assert_eq!(by("").await.grpc(), unauthenticated, "{path}");
        let reply = by(&alice).await;
        assert_eq!(reply.grpc() == denied, !is_for_all, "{path}: {reply:?}");
        let reply = by(&root).await;
        assert!(reply.grpc() != denied && reply.grpc() != unauthenticated, "{path}: {reply:?}");
    }
    // These need no authentication.
    for path in ["/grpc.health.v1.Health/Check", "/etcdserverpb.Auth/AuthStatus"] {
        assert_eq!(call(address, path, &Bytes::new()).await.grpc(), (0, ""), "{path}");
    }
    running.server.stop(Duration::ZERO);
}

/// A watch stream on its own connection.
struct Watches {
    requests: h2::SendStream<Bytes>,
    responses: h2::RecvStream,
}

impl Watches {
    /// Creates a watcher for each key and returns the responses in order.
    async fn open(
        address: SocketAddr,
        token: &str,
        keys: &[&str],
    ) -> (Self, Vec<pb::WatchResponse>) {
        let mut request = grpc_request("/etcdserverpb.Watch/Watch");
        if !token.is_empty() {
            request.headers_mut().insert("token", token.parse().unwrap());
        }
        let mut sender = connect(address).await.ready().await.unwrap();
        let (response, mut requests) = sender.send_request(request, false).unwrap();
        requests.send_data(create_requests(keys), false).unwrap();
        let mut watches = Self { requests, responses: response.await.unwrap().into_body() };
        let responses = watches.receive(keys.len()).await;
        (watches, responses)
    }

    async fn receive(&mut self, count: usize) -> Vec<pb::WatchResponse> {
        let mut received = Vec::new();
        loop {
            received.extend_from_slice(&self.responses.data().await.unwrap().unwrap());
            let responses = unframe::<pb::WatchResponse>(&received);
            if responses.len() == count {
                return responses;
            }
        }
    }
}

fn create_requests(keys: &[&str]) -> Bytes {
    use pb::watch_request::RequestUnion;
    let create = |key: &&str| {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let create = pb::WatchCreateRequest { key, ..Default::default() };
        frame(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
    };
    keys.iter().map(create).collect::<Vec<_>>().concat().into()
}

#[tokio::test]
async fn watcher_does_not_inherit_the_tenant_of_a_rejected_one() {
    let running = start();
    let (address, users) = (running.address, &running.fake.users);
    let limits = Some(TenantLimits { connections: 10, watchers: 1, ..Default::default() });
    users.lock().tenant = Some(Tenant { name: "team".to_owned(), limits, ..Default::default() });
    users.turn_on(&["alice"]);
    let alice = token(address, "alice").await;
    // The second watcher exceeds the tenant's limit, and the third has no permission.
    let keys = ["alice/a", "alice/b", "bob/a"];
    let (mut watches, responses) = Watches::open(address, &alice, &keys).await;
    assert_eq!(Vec::from_iter(responses.iter().map(|it| it.canceled)), [false, true, true]);

    users.lock().is_on = false;
    watches.requests.send_data(create_requests(&["bob/a"]), false).unwrap();
    let response = watches.receive(1).await.remove(0);
    assert!(!response.canceled, "without authentication there is no tenant: {response:?}");
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn forbidden_watcher_is_rejected_in_order() {
    let running = start();
    let address = running.address;
    running.fake.users.turn_on(&["alice"]);
    let alice = token(address, "alice").await;
    let reasons = async |token: &str, keys: &[&str]| -> Vec<String> {
        let (_, responses) = Watches::open(address, token, keys).await;
        assert!(responses.iter().all(|it| it.created && it.canceled == (it.watch_id == -1)));
        responses.into_iter().map(|it| it.cancel_reason).collect()
    };
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let reply = reasons(&alice, &["alice/a", "bob/a", "alice/b"]).await;
    assert_eq!(reply, ["", denied, ""]);
    let empty = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    assert_eq!(reasons("", &["alice/a"]).await, [empty]);
    let invalid = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    assert_eq!(reasons("strange", &["alice/a"]).await, [invalid]);
    running.server.stop(Duration::ZERO);
}

/// The host's internal requests do not carry the client's identity.
#[tokio::test]
async fn internal_requests_are_flagged() {
    let running = start();
    let (address, users) = (running.address, &running.fake.users);
    users.turn_on(&["alice"]);
    running.fake.db_size_bytes.store(3 << 30, Ordering::SeqCst);
    let full = (8, "etcdserver: mvcc: database space exceeded");
    assert_eq!(call(address, PUT, &put("k", 1)).await.grpc(), full);
    let by_host = kv::Asker { identity: None, by_host: true };
    assert_eq!((running.fake.raised.load(Ordering::SeqCst), users.caller()), (1, by_host));
    running.server.stop(Duration::ZERO);
}
