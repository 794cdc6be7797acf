//! Cluster maintenance commands: members, endpoints, alarms, defragmentation and upgrades.

pub mod alarm;
pub mod defrag;
pub mod downgrade;
pub mod endpoint;
pub mod limits;
pub mod member;
pub mod move_leader;
pub mod upgrade;
