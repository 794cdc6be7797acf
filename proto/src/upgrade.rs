//! Formats the parts of an upgrade status, so that server and client use the same wording.

use std::fmt;

use crate::instar::v1::outdated_component::Kind;
use crate::instar::v1::upgrade_wait::Reason;
use crate::instar::v1::{OutdatedComponent, UpgradeMember, Uploads};

impl Reason {
    pub const ALL: [Self; 9] = [
        Self::Step,
        Self::Members,
        Self::Alarm,
        Self::Hold,
        Self::Delay,
        Self::Probation,
        Self::Operator,
        Self::Space,
        Self::Component,
    ];

    /// Its name in metrics and in JSON.
    pub fn label(self) -> String {
        self.as_str_name().to_ascii_lowercase()
    }
}

impl fmt::Display for OutdatedComponent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, version, reason, .. } = self;
        let kind = match self.kind() {
            Kind::BuiltInMachine | Kind::OtherMachine => "state machine",
            Kind::StandardModule | Kind::Version1Module => "module",
        };
        write!(f, "{kind} {name} {version} is outdated, and no upgrade replaces it: {reason}")
    }
}

/// Formats a member as `name (id)`, or as its ID if it has no name.
pub fn member_label(member: &UpgradeMember) -> String {
    match member.name.as_str() {
        "" => format!("{:x}", member.id),
        name => format!("{name} ({:x})", member.id),
    }
}

/// Lists the members that accept uploads and those that deny them. `None` if all agree.
pub fn upload_disagreement(members: &[UpgradeMember]) -> Option<String> {
    let named = |settings: &[Uploads]| {
        let members = members.iter().filter(|member| settings.contains(&member.uploads()));
        Some(members.map(member_label).collect::<Vec<_>>().join(", "))
            .filter(|names| !names.is_empty())
    };
    let accepting = named(&[Uploads::Loopback, Uploads::Allowed])?;
    let denying = named(&[Uploads::Denied])?;
    Some(format!(
        "members disagree about uploads of machines and modules: accepted by {accepting}, denied by {denying}"
    ))
}
