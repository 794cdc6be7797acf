//! The flags that put names into the metrics, which need no token.

use super::Section::Monitoring;
use super::{Flag, flag};
use crate::settings::value::Kind::Boolean;

pub(super) static FLAGS: &[Flag] = &[
    flag(
        "metrics-tenant-names",
        Monitoring,
        Boolean,
        "false",
        "Name each tenant in the metrics, which need no token. Otherwise they show the fullest one.",
    ),
    flag(
        "metrics-item-names",
        Monitoring,
        Boolean,
        "false",
        "Name the items of modules' gauges, such as queues, in the metrics. Otherwise each gauge \
         shows its largest value.",
    ),
];
