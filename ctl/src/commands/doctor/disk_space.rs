//! Judges a member's disk budget from its metrics.

use std::cmp::Reverse;

use instar_doctor::Finding;

use crate::go;

/// Each label of `instar_disk_used_bytes`, and its name in the report.
const HOLDERS: [(&str, &str); 8] = [
    ("state", "the state"),
    ("pinned", "old data that backups or other long reads hold"),
    ("log", "the Raft log"),
    ("copies", "copies in progress"),
    ("compiled", "compiled code"),
    ("set_aside", "member.set-aside"),
    ("replaced", "member/replaced"),
    ("etcd_backup", "member/etcd-backup"),
];

pub fn metric(metrics: &str, name: &str) -> Option<i64> {
    metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

/// `None` if the member does not know the size of its disk.
pub fn of_member(address: &str, metrics: &str) -> Option<Finding> {
    let value = |name: &str| metric(metrics, name);
    let bytes = |name: &str| u64::try_from(value(name)?).ok();
    let free = bytes("instar_disk_free_bytes")?;
    let (room, reserve) = (value("instar_disk_room_bytes")?, bytes("instar_disk_reserve_bytes")?);
    let used =
        |holder| bytes(&format!("instar_disk_used_bytes{{holder=\"{holder}\"}}")).unwrap_or(0);
    let mut holders = HOLDERS.map(|(holder, name)| (Reverse(used(holder)), name));
    holders.sort();
    let holders = holders.iter().filter(|(Reverse(bytes), _)| *bytes > 0);
    let holders =
        Vec::from_iter(holders.map(|(Reverse(it), name)| format!("{} for {name}", go::size(*it))));
    let text = format!(
        "{address}: its disk has {} free; counting the unused space in its files, it is {} {} its \
         reserve of {}; it uses {}",
        go::size(free),
        go::size(room.unsigned_abs()),
        if room > 0 { "above" } else { "into" },
        go::size(reserve),
        holders.join(", ")
    );
    Some(if value("instar_disk_lacks_checksums") == Some(1) {
        Finding::Problem(
            format!(
                "{text}; Btrfs keeps no checksums of its log or its state, so a mirror can return old data"
            ),
            "free enough space for a copy of each file, run `chattr -C` on their directory, mount the \
             volume without `nodatacow`, and restart the member",
        )
    } else if room <= 0 {
        Finding::Problem(
            text,
            "free up space, or, unless the full disk is that of --wal-dir, delete keys and compact: the \
             member then recovers by itself",
        )
    } else if value("instar_disk_lacks_reserve") == Some(1) {
        Finding::Problem(
            format!(
                "{text}; its file system does not hold the reserve, so other programs can take it"
            ),
            "give the member a volume of its own, or a ZFS dataset with a reservation",
        )
    } else if room.unsigned_abs() < used("state") + reserve {
        Finding::Problem(
            text,
            "free up space: a snapshot or a defragmentation needs room for a copy of the state",
        )
    } else {
        Finding::Ok(text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_room(room: i64) -> Option<Finding> {
        let metrics = format!(
            "instar_disk_free_bytes 0\ninstar_disk_reserve_bytes 16\ninstar_disk_room_bytes {room}\n\
             instar_disk_used_bytes{{holder=\"state\"}} 100\n\
             instar_disk_used_bytes{{holder=\"set_aside\"}} 300\n"
        );
        of_member("a", &metrics)
    }

    #[test]
    fn room_is_judged_and_the_largest_holder_comes_first() {
        assert!(matches!(with_room(116), Some(Finding::Ok(_))));
        assert!(
            matches!(with_room(115), Some(Finding::Problem(_, advice)) if advice.contains("copy"))
        );
        let Some(Finding::Problem(text, _)) = with_room(-10) else { panic!("the disk is full") };
        assert!(text.ends_with("10 B into its reserve of 16 B; it uses 300 B for member.set-aside, 100 B for the state"), "{text}");
        let sparse = "instar_disk_free_bytes 9\ninstar_disk_reserve_bytes 1\ninstar_disk_room_bytes 8\n\
                      instar_disk_lacks_reserve 1\n";
        assert!(
            matches!(of_member("a", sparse), Some(Finding::Problem(text, _)) if text.contains("does not hold"))
        );
        assert!(of_member("a", "instar_disk_free_bytes -1\n").is_none());
    }
}
