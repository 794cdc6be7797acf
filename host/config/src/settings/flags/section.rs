//! The sections of the help.

/// A section of the help, named as in etcd. Variants are in help order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::settings) enum Section {
    Member,
    Clustering,
    Security,
    Auth,
    Archive,
    Monitoring,
    Logging,
    Tracing,
    Features,
    Unsafe,
    Deprecated,
    Program,
}

impl Section {
    pub(in crate::settings) const ALL: [Section; 12] = [
        Section::Member,
        Section::Clustering,
        Section::Security,
        Section::Auth,
        Section::Archive,
        Section::Monitoring,
        Section::Logging,
        Section::Tracing,
        Section::Features,
        Section::Unsafe,
        Section::Deprecated,
        Section::Program,
    ];

    pub(in crate::settings) fn title(self) -> &'static str {
        match self {
            Section::Member => "Member",
            Section::Clustering => "Clustering",
            Section::Security => "Security",
            Section::Auth => "Auth",
            Section::Archive => "Archive",
            Section::Monitoring => "Profiling and Monitoring",
            Section::Logging => "Logging",
            Section::Tracing => "Distributed tracing",
            Section::Features => "Features",
            Section::Unsafe => "Unsafe feature",
            Section::Deprecated => "Deprecated flags of etcd 3.4 to 3.6",
            Section::Program => "Program",
        }
    }
}
