//! The flags that matter only for a take-over of etcd's data.

use Kind::Choice;
use Section::Clustering;

use super::{Flag, Kind, Section, flag};

pub(super) static FLAGS: &[Flag] = &[flag(
    "v2-deprecation",
    Clustering,
    Choice(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]),
    "write-only",
    "With 'write-only-drop-data', 'write-only-skip-check' or 'gone', a take-over leaves out the keys of \
     etcd's v2 API. With the other values, it refuses data that has such keys.",
)];
