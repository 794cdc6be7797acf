//! Who asks: what clients show, what the machine is told, and what the host asks it before it does something itself.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::request::Kind;
use proto::instar::v1::{CallModuleRequest, ListRequest};
use proto::v3lockpb::UnlockRequest;

use super::*;

const PUT: &str = "/etcdserverpb.KV/Put";

/// The machine's part: root may do anything, others may read keys that begin with their name.
#[derive(Debug, Default)]
pub struct FakeUsers(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_on: bool,
    hashes: BTreeMap<String, Bytes>,
    token_key: Option<TokenKey>,
    /// Questions about users and rights.
    asked: usize,
    /// What the machine was last told to serve, and who asked for it.
    request: Bytes,
}

impl FakeUsers {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Turns authentication on, with users whose password is their name.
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

    /// Who has asked for what was served last.
    fn asker(&self) -> kv::Asker {
        kv::Asker::decode(self.lock().request.clone()).unwrap()
    }

    pub fn ask(&self, request: &[u8]) -> Result<Bytes, RequestError> {
        let mut state = self.lock();
        state.asked += 1;
        let asker = kv::Asker::decode(request).unwrap();
        match kv::Request::decode(request).unwrap().kind {
            Some(Kind::AuthUser(query)) => {
                assert!(asker.by_host, "it is nobody's business but the host's");
                let hash = state.hashes.get(&query.name);
                let user = kv::AuthUser {
                    enabled: state.is_on,
                    auth_revision: 4,
                    exists: hash.is_some(),
                    password_hash: hash.cloned().unwrap_or_default(),
                    no_password: hash.is_some_and(Bytes::is_empty),
                    ..kv::AuthUser::default()
                };
                Ok(user.encode_to_vec().into())
            }
            Some(Kind::AuthCheck(check)) => judge(asker, check.right.unwrap()),
            other => panic!("{other:?}"),
        }
    }
}

fn judge(asker: kv::Asker, right: Right) -> Result<Bytes, RequestError> {
    let refuse = |code, message: &str| {
        Err(RequestError::Rejected(Rejection { code, message: message.to_owned() }))
    };
    let Some(kv::Identity { user, auth_revision: 4 }) = asker.identity else {
        return refuse(3, "etcdserver: user name is empty");
    };
    let may = match right {
        _ if user == "root" => true,
        Right::BeKnown(_) => true,
        Right::Read(keys) => keys.key.starts_with(user.as_bytes()),
        Right::Administer(_) | Right::RenewLease(_) => false,
    };
    if may { Ok(Bytes::new()) } else { refuse(7, "etcdserver: permission denied") }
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
async fn the_machine_is_told_who_asks() {
    let running = start();
    let (address, users) = (running.address, &running.fake.users);
    users.turn_on(&["alice"]);
    assert_eq!(call(address, PUT, &put("k", 1)).await.grpc(), (0, ""));
    assert_eq!(users.asker(), kv::Asker::default(), "who shows nothing is nobody");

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
            assert_eq!(users.asker(), by("alice"), "{path} with {name}");
        }
    }
    for wrong in ["", "abc.7", &token[1..], &token[..token.len() - 2]] {
        let reply = call_with(address, PUT, &put("k", 1), &[("token", wrong)]).await;
        assert_eq!(reply.grpc(), (16, "etcdserver: invalid auth token"), "{wrong}");
    }
    // What was wrong with the request is said first, as in etcd.
    let reply = call_with(address, PUT, &put("", 1), &[("token", "wrong")]).await;
    assert_eq!(reply.grpc(), (3, "etcdserver: key is not provided"));
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn nobody_is_asked_who_it_is_while_authentication_is_off() {
    let running = start();
    let (address, users) = (running.address, &running.fake.users);
    let plain = call(address, PUT, &put("k", 1)).await;
    assert_eq!((plain.grpc(), users.lock().asked), ((0, ""), 0));
    for (path, message) in [
        ("/etcdserverpb.Maintenance/Status", Vec::new()),
        ("/etcdserverpb.Cluster/MemberList", Vec::new()),
        ("/etcdserverpb.Maintenance/Defragment", Vec::new()),
    ] {
        assert_eq!(call(address, path, &Bytes::from(message)).await.grpc(), (0, ""), "{path}");
    }
    assert_eq!(users.lock().asked, 0);
    // As in etcd, nobody looks at a token then.
    let reply = call_with(address, PUT, &put("k", 1), &[("token", "strange")]).await;
    assert_eq!((reply.grpc(), users.asker()), ((0, ""), kv::Asker::default()));
    let off = (9, "etcdserver: authentication is not enabled");
    assert_eq!(authenticate(address, "alice", "alice").await.grpc(), off);
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn a_token_is_given_for_a_password_only() {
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

/// etcd had passwords in its log until 3.5, and in backups of it for longer.
#[tokio::test]
async fn only_hashes_of_passwords_go_into_the_log() {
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

/// Each call that the host serves itself, with what a user may have done who is not root.
#[tokio::test]
async fn the_machine_is_asked_what_the_host_may_do_for_a_user() {
    let running = start();
    let address = running.address;
    running.fake.users.turn_on(&["alice", "root"]);
    let (alice, root) = (token(address, "alice").await, token(address, "root").await);
    let nobody = (3, "etcdserver: user name is empty");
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
        ("/instar.v1.Module/Call", call_module, false),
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
        assert_eq!(by("").await.grpc(), nobody, "{path}");
        let told = by(&alice).await;
        assert_eq!(told.grpc() == denied, !is_for_all, "{path}: {told:?}");
        let told = by(&root).await;
        assert!(told.grpc() != denied && told.grpc() != nobody, "{path}: {told:?}");
    }
    // Nobody has to log in for these.
    for path in ["/grpc.health.v1.Health/Check", "/etcdserverpb.Auth/AuthStatus"] {
        assert_eq!(call(address, path, &Bytes::new()).await.grpc(), (0, ""), "{path}");
    }
    running.server.stop(Duration::ZERO);
}

/// What comes back for watchers of these keys, in the order in which they were asked for.
async fn watch(address: SocketAddr, token: &str, keys: &[&str]) -> Vec<pb::WatchResponse> {
    use pb::watch_request::RequestUnion;
    let mut request = grpc_request("/etcdserverpb.Watch/Watch");
    if !token.is_empty() {
        request.headers_mut().insert("token", token.parse().unwrap());
    }
    let create = |key: &&str| {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let create = pb::WatchCreateRequest { key, ..Default::default() };
        frame(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
    };
    let mut sender = connect(address).await.ready().await.unwrap();
    let (response, mut stream) = sender.send_request(request, false).unwrap();
    stream.send_data(keys.iter().map(create).collect::<Vec<_>>().concat().into(), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    let mut received = Vec::new();
    loop {
        received.extend_from_slice(&body.data().await.unwrap().unwrap());
        let responses = unframe::<pb::WatchResponse>(&received);
        if responses.len() == keys.len() {
            return responses;
        }
    }
}

#[tokio::test]
async fn a_watcher_of_forbidden_keys_is_refused_in_its_turn() {
    let running = start();
    let address = running.address;
    running.fake.users.turn_on(&["alice"]);
    let alice = token(address, "alice").await;
    let reasons = async |token: &str, keys: &[&str]| -> Vec<String> {
        let responses = watch(address, token, keys).await;
        assert!(responses.iter().all(|it| it.created && it.canceled == (it.watch_id == -1)));
        responses.into_iter().map(|it| it.cancel_reason).collect()
    };
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let told = reasons(&alice, &["alice/a", "bob/a", "alice/b"]).await;
    assert_eq!(told, ["", denied, ""]);
    let empty = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    assert_eq!(reasons("", &["alice/a"]).await, [empty]);
    let invalid = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    assert_eq!(reasons("strange", &["alice/a"]).await, [invalid]);
    running.server.stop(Duration::ZERO);
}

/// What the host does for itself does not depend on who happens to be its client.
#[tokio::test]
async fn the_hosts_own_requests_are_marked() {
    let running = start();
    let (address, users) = (running.address, &running.fake.users);
    users.turn_on(&["alice"]);
    running.fake.db_size_bytes.store(3 << 30, Ordering::SeqCst);
    let full = (8, "etcdserver: mvcc: database space exceeded");
    assert_eq!(call(address, PUT, &put("k", 1)).await.grpc(), full);
    let by_host = kv::Asker { identity: None, by_host: true };
    assert_eq!((running.fake.raised.load(Ordering::SeqCst), users.asker()), (1, by_host));
    running.server.stop(Duration::ZERO);
}
