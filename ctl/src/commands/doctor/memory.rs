//! Judges a member's memory from its metrics, by the rule of `docs/hardware.md`.

use instar_doctor::Finding;

use super::disk_space::metric;
use crate::go;

/// `None` if the member does not report its memory.
pub fn of_member(address: &str, metrics: &str) -> Option<Finding> {
    let bytes = |name| u64::try_from(metric(metrics, name)?).ok().filter(|bytes| *bytes > 0);
    let (used, limit) = (bytes("instar_memory_used_bytes")?, bytes("instar_memory_limit_bytes")?);
    let text =
        format!("{address}: it uses {} of its {} of memory", go::size(used), go::size(limit));
    Some(if used > limit / 2 {
        Finding::Problem(
            format!("{text}; above half, one large request can get it killed"),
            "raise its memory limit to twice what it uses at rest, or compact and delete keys",
        )
    } else {
        Finding::Ok(text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_half_of_the_limit_is_a_problem() {
        let judged = |used, limit| {
            let metrics =
                format!("instar_memory_used_bytes {used}\ninstar_memory_limit_bytes {limit}\n");
            of_member("a", &metrics).map(|it| it.is_problem())
        };
        assert_eq!(
            [judged(50, 100), judged(51, 100), judged(51, 0)],
            [Some(false), Some(true), None]
        );
    }
}
