//! Measures the API's CPU time per call with a no-op backend. Run it manually: `cargo test
//! --release -p host cpu_time_per_call -- --ignored --nocapture`.

use std::time::Instant;

use super::*;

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
    let backend = || Arc::new(Fake { benchmark_response: Some(body.clone()), ..Fake::default() });
    let server = serve(listeners, vec![backend(), backend()], SETTINGS).unwrap();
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
