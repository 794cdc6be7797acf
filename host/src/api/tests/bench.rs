//! Measures the API's CPU time per call with a no-op backend. Run it manually: `cargo test
//! --release -p host cpu_time_per_call -- --ignored --nocapture`.

use std::time::Instant;

use super::*;

/// Responds immediately without decoding the request.
struct NoopBackend {
    body: Bytes,
    watches: FakeHub,
}

impl Backend for NoopBackend {
    fn admit(&self, request: &[u8]) -> Result<Admission, RequestError> {
        // Field 3 of the inner message is a range.
        let is_range = request.get(2..5).is_some_and(|bytes| bytes.contains(&0x1a));
        let route = if is_range { Route::Read } else { Route::Write };
        Ok(Admission { route, heavy: false })
    }

    async fn propose(&self, _request: Bytes) -> Result<WriteResponse, RequestError> {
        tokio::task::yield_now().await;
        Ok(WriteResponse { revision: 1, body: Bytes::new() })
    }

    async fn query(&self, _: Bytes, _: bool) -> Result<ReadResponse, RequestError> {
        Ok(ReadResponse { revision: 1, body: self.body.clone(), next: None })
    }

    async fn read_index(&self) -> Result<(), RequestError> {
        tokio::task::yield_now().await;
        Ok(())
    }

    async fn renew_lease(&self, id: i64) -> Result<Option<i64>, RequestError> {
        Ok(Some(id))
    }

    async fn lease_remaining(&self, id: i64) -> Result<Option<i64>, RequestError> {
        Ok(Some(id))
    }

    async fn compacted(&self, _revision: i64) -> Result<(), RequestError> {
        Ok(())
    }

    fn is_authentication_on(&self) -> Result<bool, RequestError> {
        Ok(false)
    }

    fn query_local(&self, _request: &[u8]) -> Result<Bytes, RequestError> {
        Err(RequestError::Stopped)
    }

    fn db_size_in_use_bytes(&self) -> u64 {
        0
    }

    async fn defragment(&self) -> Result<(), RequestError> {
        Ok(())
    }

    async fn snapshot(&self) -> Result<SnapshotFile, RequestError> {
        Err(RequestError::Stopped)
    }

    fn raft_status(&self) -> RaftStatus {
        RaftStatus { raft_term: 2, leader: 1, is_learner: false }
    }

    fn status(&self) -> NodeStatus {
        NodeStatus {
            raft_status: self.raft_status(),
            revision: 1,
            raft_index: 1,
            raft_applied_index: 1,
            db_size_bytes: 0,
            db_size_in_use_bytes: 0,
            state_file_bytes: 0,
            alarms: Vec::new(),
            errors: Vec::new(),
        }
    }

    fn watches(&self) -> &Hub {
        &self.watches.0
    }

    fn previous(&self, _event: &WatchEvent) -> Option<Bytes> {
        None
    }

    fn members(&self) -> Vec<MemberInfo> {
        Vec::new()
    }

    async fn change_membership(
        &self,
        _: MembershipChange,
    ) -> Result<Vec<MemberInfo>, RequestError> {
        Ok(Vec::new())
    }

    async fn machine(&self, _: MachineRequest) -> Result<Machines, RequestError> {
        Ok(Machines::default())
    }

    async fn move_leader(&self, _: u64) -> Result<(), RequestError> {
        Ok(())
    }
}

/// The CPU time of the server's threads so far, in microseconds. Threads are identified by name.
fn server_cpu_us() -> u64 {
    let mut us = 0;
    for task in std::fs::read_dir("/proc/self/task").unwrap().flatten() {
        let name = std::fs::read_to_string(task.path().join("comm")).unwrap_or_default();
        let is_server =
            name.strip_prefix("client-").is_some_and(|rest| rest.starts_with(['0', '1']));
        if is_server {
            let schedstat = std::fs::read_to_string(task.path().join("schedstat")).unwrap();
            let ns: u64 = schedstat.split_whitespace().next().unwrap().parse().unwrap();
            us += ns / 1_000;
        }
    }
    us
}

const CONNECTIONS: usize = 100;
const CALLS_IN_FLIGHT: usize = 10;
const CALLS: u64 = 200_000;

async fn load(address: SocketAddr, path: &'static str, message: Bytes, calls: Arc<AtomicU64>) {
    let mut tasks = Vec::new();
    for _ in 0..CONNECTIONS {
        let sender = connect(address).await;
        for _ in 0..CALLS_IN_FLIGHT {
            let (sender, message, calls) = (sender.clone(), message.clone(), calls.clone());
            tasks.push(tokio::spawn(async move {
                while calls.fetch_add(1, Ordering::Relaxed) < CALLS {
                    let body = std::slice::from_ref(&message);
                    let reply = exchange(&sender, grpc_request(path), body).await.unwrap();
                    assert_eq!(reply.grpc(), (0, ""));
                }
            }));
        }
    }
    for task in tasks {
        task.await.unwrap();
    }
}

#[test]
#[ignore = "benchmark"]
fn cpu_time_per_call() {
    let kv = proto::mvccpb::KeyValue {
        key: "key".into(),
        value: vec![7; 256].into(),
        ..Default::default()
    };
    let response = pb::RangeResponse { kvs: vec![kv], count: 1, ..Default::default() };
    let body = Bytes::from(response.encode_to_vec());
    let url = Url::parse("http://127.0.0.1:0").unwrap();
    let listeners = Listeners::bind(&[url], "listen-client-urls").unwrap();
    let backends = (0..2)
        .map(|_| Arc::new(NoopBackend { body: body.clone(), watches: FakeHub::default() }))
        .collect();
    let server = serve(listeners, backends, SETTINGS).unwrap();
    server.open();
    let address = server.addresses()[0];
    for (name, path, message) in [
        ("put", "/etcdserverpb.KV/Put", frame(&put("key", 256))),
        ("range", "/etcdserverpb.KV/Range", frame(&range("key"))),
    ] {
        for _ in 0..3 {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let (before, begun) = (server_cpu_us(), Instant::now());
            runtime.block_on(load(address, path, message.clone(), Arc::default()));
            let us = (server_cpu_us() - before) as f64 / CALLS as f64;
            let rate = CALLS as f64 / begun.elapsed().as_secs_f64();
            println!("{name}: {us:.1} us of server CPU time per call, {rate:.0} calls/s");
        }
    }
    server.stop(Duration::ZERO);
}
