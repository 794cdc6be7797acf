//! The point in time that an operator asks to restore, and the reasons why an archive may not have it.

use serde::{Deserialize, Serialize};

use crate::object::{Point, format_time};

/// The point to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Latest,
    Revision(u64),
    TimeMs(u64),
}

impl Target {
    /// Compares the target with a point.
    pub fn against(self, point: &Point) -> std::cmp::Ordering {
        match self {
            Self::Latest => std::cmp::Ordering::Greater,
            Self::Revision(revision) => revision.cmp(&point.revision),
            Self::TimeMs(time_ms) => time_ms.cmp(&point.time_ms),
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Latest => f.write_str("the latest point"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::TimeMs(time_ms) => f.write_str(&format_time(*time_ms)),
        }
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("the archive has no objects; check the URL and --cluster")]
    Empty,
    #[error("the archive has several matching histories; choose one with --cluster:\n  \
        {}", .0.join("\n  "))]
    Ambiguous(Vec<String>),
    #[error("the archive does not have the running cluster; check the URL, or give --cluster")]
    OtherCluster,
    #[error("cannot restore {target}: {cause}; {}", closest(.before, .after))]
    Unreachable { target: Target, cause: String, before: Option<Point>, after: Option<Point> },
}

fn closest(before: &Option<Point>, after: &Option<Point>) -> String {
    let last = "the last point before it that can be restored is";
    match (before, after) {
        (Some(before), Some(after)) => format!("{last} {before}, and the next is {after}"),
        (Some(before), None) => format!("{last} {before}"),
        (None, Some(after)) => format!("the first point that can be restored is {after}"),
        (None, None) => "no point can be restored".to_owned(),
    }
}
