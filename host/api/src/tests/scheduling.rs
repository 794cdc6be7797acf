//! Tests of how calls reach the scheduler.

use instar_node::scheduler::{Client, ClientId, Work, WriteCost};
use tokio::net::TcpSocket;

use super::*;
use crate::backend::IdentityBackend;
use crate::limits;

const PUT: &str = "/etcdserverpb.KV/Put";
const VALUE_BYTES: usize = 1 << 20;

async fn connect_from(source: &str, server: SocketAddr) -> Sender {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(source.parse().unwrap(), 0)).unwrap();
    handshake(socket.connect(server).await.unwrap()).await
}

/// The address has used its whole share of large writes, as if on other connections.
#[tokio::test]
async fn large_puts_wait_only_for_those_of_their_own_address() {
    let running = start();
    let (scheduler, heavy) = (running.fake.scheduler(), "127.0.0.2");
    let client = Client::new(ClientId::Address(heavy.parse().ok()));
    // Within the capacity for all clients, whichever of the two shares applies.
    let bytes = limits::LARGE_WRITES_BUSY_SHARE_BYTES;
    let slot = scheduler.admit(client, Work::Write { bytes, cost: WriteCost::NONE }).await.unwrap();
    let put_from = async |source, bytes, timeout: &str| {
        let mut request = grpc_request(PUT);
        request.headers_mut().insert("grpc-timeout", timeout.parse().unwrap());
        let sender = connect_from(source, running.address).await;
        exchange(&sender, request, &[frame(&put("k", bytes))]).await.unwrap().grpc().0
    };
    let writes = || running.fake.revision.load(Ordering::SeqCst);
    let small_requests = async {
        loop {
            drop(scheduler.admit(Client::new(ClientId::Member), Work::PointRead).await);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let checks = async {
        assert_eq!(put_from(heavy, 1, "60S").await, 0);
        assert_eq!(put_from("127.0.0.3", VALUE_BYTES, "60S").await, 0);
        assert_eq!(put_from(heavy, limits::SMALL_WRITE_BYTES, "200m").await, 4);
        drop(slot);
        assert_eq!(put_from(heavy, VALUE_BYTES, "60S").await, 0);
        assert_eq!(writes(), 3, "the put whose deadline passed was not proposed");
    };
    tokio::select! {
        biased;
        () = small_requests => {}
        () = checks => {}
    }
    running.server.stop(Duration::ZERO);
}
