//! The flags that decide when the cluster's code is replaced, and by whom.

use Kind::{Boolean, Text};
use Section::Clustering;

use super::{Flag, Kind, Section, flag};

pub(super) static FLAGS: &[Flag] = &[
    flag(
        "auto-finalise-delay",
        Clustering,
        Text,
        "10m",
        "How long all members must serve on a new release before the upgrade is finalised, which \
         rules out the previous binary: a duration, or 'never' to hold the upgrade until \
         `instarctl upgrade finalise`. The longest value of any member counts.",
    ),
    flag(
        "machine-upgrades",
        Clustering,
        Boolean,
        "false",
        "Allow clients to replace the state machine (`instarctl machine`) even if this member \
         serves clients on non-loopback addresses. This gives those clients full control over \
         the data. An upgrade of Instar does not need it.",
    ),
];
