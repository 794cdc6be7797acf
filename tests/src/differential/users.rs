//! Generates requests from different users, along with changes to their permissions. Most requests
//! are allowed for some users and denied for others.
//!
//! Authentication stays on most of the time: the generator regularly restores root and re-enables
//! authentication, in case a request disabled it or locked everyone out. For that reason root's
//! password never changes.

use std::collections::VecDeque;

use bytes::Bytes;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{AdminCall, AuthCall, Call, Generator};

const ROOT: &str = "root";
const USERS: [&str; 5] = [ROOT, "alice", "bob", "carol", "dave"];
const ROLES: [&str; 4] = [ROOT, "readers", "writers", "guests"];
const ROOT_PASSWORD: &str = "root's";
const PASSWORDS: [&str; 2] = ["one", "two"];
/// One byte more than bcrypt accepts.
const LONG_PASSWORD_BYTES: usize = 73;
/// Longer than any test runs.
const LEASE_TTL_MIN_S: i64 = 1_000;
/// Ranges for permissions: parts of `Generator`'s key space, all keys, and invalid ranges.
const RANGES: [(&[u8], &[u8]); 12] = [
    (b"a", b""),
    (b"a", b"b"),
    (b"a", b"c"),
    (b"b", b"c"),
    (b"b/", b"b0"),
    (b"key/", b"key0"),
    (b"c", b"\0"),
    (b"\0", b"\0"),
    (b"\0", b"\0"),
    (b"b", b"a"),
    (b"", b""),
    (b"", b"\0"),
];
/// Permission types: read, write, read-write, and an invalid one.
const KINDS: [i32; 7] = [0, 0, 1, 1, 2, 2, 3];

/// A deterministic request generator: the same seed gives the same requests.
#[derive(Debug)]
pub struct Users {
    random: StdRng,
    requests: Generator,
    /// Queued requests, which are returned before new ones are generated.
    next: VecDeque<Call>,
}

impl Users {
    pub fn new(seed: u64) -> Self {
        let requests = Generator::with_leases(seed).without_inverted_ranges();
        let mut users =
            Self { random: StdRng::seed_from_u64(seed), requests, next: VecDeque::new() };
        users.create_initial_users();
        users
    }

    /// The next request.
    pub fn call(&mut self) -> Call {
        if let Some(call) = self.next.pop_front() {
            return call;
        }
        match self.random.random_range(0..1000) {
            0..20 => {
                self.restore_auth();
                self.call()
            }
            20..90 => {
                let (user, password) = (self.pick(&USERS), self.pick(&PASSWORDS));
                authenticate(user, if user == ROOT { ROOT_PASSWORD } else { password })
            }
            90..330 => {
                let call = self.auth_call();
                self.as_one_of(call, &[ROOT, ROOT, ROOT, ROOT, "alice", "bob", ""])
            }
            330..370 => {
                let admin = self.pick(&AdminCall::ALL);
                self.as_one_of(Call::Admin(admin), &[ROOT, "alice", "bob", ""])
            }
            370..430 => {
                let (key, mut range_end) = self.range();
                // See `Generator::without_inverted_ranges`.
                if range_end <= key && range_end != b"\0"[..] {
                    range_end.clear();
                }
                let request = pb::WatchCreateRequest { key, range_end, ..Default::default() };
                self.as_one_of(Call::Watch(request), &[ROOT, "alice", "bob", "carol", ""])
            }
            _ => {
                let mut call = self.requests.call();
                // The revoke request might be denied, and then the lease would expire at a
                // different time on each server.
                if let Call::LeaseGrant(request) = &mut call
                    && request.ttl < LEASE_TTL_MIN_S
                {
                    request.ttl = LEASE_TTL_MIN_S;
                }
                let users = ["alice", "alice", "alice", "bob", "bob", "carol", "dave", ROOT, ROOT];
                let is_anonymous = self.random.random_bool(0.03);
                if is_anonymous { call } else { self.as_one_of(call, &users) }
            }
        }
    }

    /// The requests that disable authentication at the end of a run.
    pub fn end() -> [Call; 2] {
        let disable = Call::Auth(AuthCall::Disable(pb::AuthDisableRequest {}));
        [authenticate(ROOT, ROOT_PASSWORD), Call::As(ROOT, Box::new(disable))]
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        *from.choose(&mut self.random).expect("a non-empty table")
    }

    /// Sends `call` as a random one of `users`. The empty name means unauthenticated.
    fn as_one_of(&mut self, call: Call, users: &[&'static str]) -> Call {
        match self.pick(users) {
            "" => call,
            user => Call::As(user, Box::new(call)),
        }
    }

    /// Creates initial users and roles, so that the first requests are not all denied.
    fn create_initial_users(&mut self) {
        for (role, (key, range_end), perm_type) in [
            ("readers", (&b"\0"[..], &b"\0"[..]), 0),
            ("writers", (b"a", b"c"), 2),
            ("writers", (b"key/", b"key0"), 2),
        ] {
            self.add(AuthCall::RoleAdd(pb::AuthRoleAddRequest { name: role.into() }));
            let perm = Permission { perm_type, key: key.into(), range_end: range_end.into() };
            let request =
                pb::AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) };
            self.add(AuthCall::RoleGrantPermission(request));
        }
        for (user, role) in [("alice", "readers"), ("alice", "writers"), ("bob", "writers")] {
            self.add(user_add(user, PASSWORDS[0]));
            self.add(user_grant_role(user, role));
        }
        self.restore_auth();
        self.next.extend(["alice", "bob"].map(|user| authenticate(user, PASSWORDS[0])));
    }

    /// Recreates root if needed and enables authentication.
    fn restore_auth(&mut self) {
        self.next.push_back(authenticate(ROOT, ROOT_PASSWORD));
        self.add(user_add(ROOT, ROOT_PASSWORD));
        self.add(user_grant_role(ROOT, ROOT));
        self.add(AuthCall::Enable(pb::AuthEnableRequest {}));
        self.next.push_back(authenticate(ROOT, ROOT_PASSWORD));
    }

    fn add(&mut self, call: AuthCall) {
        self.next.push_back(Call::As(ROOT, Box::new(Call::Auth(call))));
    }

    fn range(&mut self) -> (Bytes, Bytes) {
        let (key, range_end) = self.pick(&RANGES);
        (Bytes::from_static(key), Bytes::from_static(range_end))
    }

    /// Picks a name, occasionally an unknown or empty one.
    fn name(&mut self, from: &[&'static str]) -> String {
        match self.random.random_range(0..40) {
            0 => String::new(),
            1 => "nobody".to_owned(),
            _ => self.pick(from).to_owned(),
        }
    }

    /// Picks a password for `user`, and usually queues an Authenticate request with it.
    fn password(&mut self, user: &str) -> String {
        if user == ROOT {
            return ROOT_PASSWORD.to_owned();
        }
        let password = match self.random.random_range(0..30) {
            0 => "x".repeat(LONG_PASSWORD_BYTES),
            1 => String::new(),
            _ => self.pick(&PASSWORDS).to_owned(),
        };
        if self.random.random_bool(0.8)
            && let Some(user) = USERS.into_iter().find(|known| *known == user)
        {
            self.next.push_back(authenticate(user, &password));
        }
        password
    }

    fn auth_call(&mut self) -> Call {
        Call::Auth(match self.random.random_range(0..100) {
            0..5 => AuthCall::Status(pb::AuthStatusRequest {}),
            5..7 => AuthCall::Disable(pb::AuthDisableRequest {}),
            7..8 => AuthCall::Enable(pb::AuthEnableRequest {}),
            8..40 => self.user_call(),
            40..55 => {
                let (user, role) = (self.name(&USERS), self.name(&ROLES));
                AuthCall::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role })
            }
            55..60 => {
                let (name, role) = (self.name(&USERS), self.name(&ROLES));
                AuthCall::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role })
            }
            _ => self.role_call(),
        })
    }

    fn user_call(&mut self) -> AuthCall {
        let name = self.name(&USERS);
        match self.random.random_range(0..100) {
            0..35 => {
                // Root always needs a password, because it manages the other users.
                let no_password = name != ROOT && self.random.random_bool(0.15);
                let password = if no_password { String::new() } else { self.password(&name) };
                let options =
                    self.random.random_bool(0.7).then_some(UserAddOptions { no_password });
                AuthCall::UserAdd(pb::AuthUserAddRequest {
                    name,
                    password,
                    options,
                    ..Default::default()
                })
            }
            35..55 => {
                let password = self.password(&name);
                let request =
                    pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
                AuthCall::UserChangePassword(request)
            }
            55..65 => AuthCall::UserDelete(pb::AuthUserDeleteRequest { name }),
            65..75 => AuthCall::UserList(pb::AuthUserListRequest {}),
            _ => AuthCall::UserGet(pb::AuthUserGetRequest { name }),
        }
    }

    fn role_call(&mut self) -> AuthCall {
        let role = self.name(&ROLES);
        let (key, range_end) = self.range();
        match self.random.random_range(0..100) {
            0..15 => AuthCall::RoleAdd(pb::AuthRoleAddRequest { name: role }),
            15..22 => AuthCall::RoleDelete(pb::AuthRoleDeleteRequest { role }),
            22..30 => AuthCall::RoleList(pb::AuthRoleListRequest {}),
            30..50 => AuthCall::RoleGet(pb::AuthRoleGetRequest { role }),
            50..62 => {
                let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
                AuthCall::RoleRevokePermission(request)
            }
            _ => {
                let perm = Permission { perm_type: self.pick(&KINDS), key, range_end };
                let perm = self.random.random_bool(0.97).then_some(perm);
                let request = pb::AuthRoleGrantPermissionRequest { name: role, perm };
                AuthCall::RoleGrantPermission(request)
            }
        }
    }
}

fn authenticate(user: &str, password: &str) -> Call {
    let (name, password) = (user.to_owned(), password.to_owned());
    Call::Auth(AuthCall::Authenticate(pb::AuthenticateRequest { name, password }))
}

fn user_add(user: &str, password: &str) -> AuthCall {
    let (name, password) = (user.to_owned(), password.to_owned());
    AuthCall::UserAdd(pb::AuthUserAddRequest { name, password, ..Default::default() })
}

fn user_grant_role(user: &str, role: &str) -> AuthCall {
    let (user, role) = (user.to_owned(), role.to_owned());
    AuthCall::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_type_is_generated_deterministically() {
        let calls = |seed| {
            let mut users = Users::new(seed);
            (0..8_000).map(|_| format!("{:?}", users.call())).collect::<Vec<String>>()
        };
        let generated = calls(1);
        assert_eq!(generated, calls(1));
        assert_ne!(generated, calls(2));
        let requests = ["Enable", "Disable", "Status", "Authenticate", "UserAdd", "UserGet"];
        let more = ["UserList", "UserDelete", "UserChangePassword", "UserGrantRole", "RoleAdd"];
        let rest = ["UserRevokeRole", "RoleGet", "RoleList", "RoleDelete", "RoleGrantPermission"];
        let others = ["RoleRevokePermission", "Watch", "Admin", "Txn", "LeaseRevoke", "Snapshot"];
        for wanted in requests.iter().chain(&more).chain(&rest).chain(&others) {
            assert!(generated.iter().any(|call| call.contains(wanted)), "no {wanted}");
        }
    }
}
