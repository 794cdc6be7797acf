//! Tests that an acknowledged write is on a quorum's disks, whichever follower is lazy.

use instar_storage::testing::disk::Disk;

use super::*;

const PUTS: usize = 300;
/// The prefix of the log file that the puts can reach.
const LOG_BYTES: usize = 512 << 10;

fn with_log_on(disk: &Disk) -> FileOpener {
    let (log, others) = (disk.opener(), files());
    Arc::new(move |path| if path.ends_with("log.wal") { log(path) } else { others(path) })
}

fn copies(disks: &[Disk], value: &str) -> usize {
    let has =
        |log: &[u8]| log.windows(value.len()).take(LOG_BYTES).any(|it| it == value.as_bytes());
    disks.iter().filter(|disk| disk.with_content(|content| has(content.durable()))).count()
}

/// The logs are in memory, so that the cluster is fast enough to have a lazy follower.
#[test]
fn write_is_durable_on_a_quorum_at_once_and_everywhere_eventually() {
    let disks: [Disk; 3] = Default::default();
    let cluster = TestCluster::with_backends(&disks.each_ref().map(with_log_on));
    let leader = cluster.leader();
    for number in 0..PUTS {
        let value = format!("<value {number}>");
        let write = || cluster.propose(leader, put("key", &value));
        match number % 25 {
            // A disk blocks while it is inspected. Each blocks in turn, and the other two suffice.
            24 => disks[number % 3].with_content(|_| write()),
            _ => write(),
        };
        assert!(copies(&disks, &value) >= 2, "{value} was acknowledged too early");
        if number % 50 == 10 {
            wait_until("the value is on every disk", || copies(&disks, &value) == 3);
        }
    }
    cluster.expect_equal_states();
}
