//! Describes members of an upgrade status, in the same words on the server and the client.

use crate::instar::v1::{UpgradeMember, Uploads};

/// A member as messages name it.
pub fn member_label(member: &UpgradeMember) -> String {
    match member.name.as_str() {
        "" => format!("{:x}", member.id),
        name => format!("{name} ({:x})", member.id),
    }
}

/// Names the members that accept uploads and those that deny them, if there are both.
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
