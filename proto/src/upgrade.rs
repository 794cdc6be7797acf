//! Formats the members of an upgrade status, so that server and client use the same wording.

use crate::instar::v1::{UpgradeMember, Uploads};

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
