//! The kinds of fault. `faults` injects them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Crash,
    /// SIGTERM, and a restart.
    Restart,
    PowerLoss,
    PowerLossDuringFsync,
    PowerLossOfAll,
    LogBitFlip,
    StateBitFlip,
    SlowDisk,
    HungDisk,
    FullDisk,
    FailingFsync,
    /// A member reaches clients, but no peer.
    Isolation,
    /// A member cannot send to some peers, or cannot hear them.
    OneWayPartition,
    /// The members form two groups.
    Split,
    /// No member reaches any other.
    Outage,
    ConnectionReset,
    Delay,
    SlowLink,
    SlowCpu,
    /// The same, while leadership is transferred. Threads and tasks then act on a term that has ended.
    SlowCpuAndTransfer,
    /// A member's monotonic clock runs fast, and its wall clock jumps.
    ClockDrift,
    SlowLookups,
    /// Two members restart with each other's address, and their names follow later.
    AddressSwap,
    /// A member's name leads nowhere, so it can dial its peers but they cannot dial it.
    WrongName,
    /// Some of a member's connections to peers stop delivering, in one or both directions. New ones
    /// work.
    LostConnection,
    /// A member's connections to peers stop at their first large write, as with a wrong MTU.
    LargeWritesStall,
}

impl Fault {
    pub const OF_NAMES: [Self; 3] = [Self::SlowLookups, Self::AddressSwap, Self::WrongName];
    pub const OF_CONNECTIONS: [Self; 2] = [Self::LostConnection, Self::LargeWritesStall];
    /// All others.
    pub const GENERAL: [Self; 21] = [
        Self::Crash,
        Self::Restart,
        Self::PowerLoss,
        Self::PowerLossDuringFsync,
        Self::PowerLossOfAll,
        Self::LogBitFlip,
        Self::StateBitFlip,
        Self::SlowDisk,
        Self::HungDisk,
        Self::FullDisk,
        Self::FailingFsync,
        Self::Isolation,
        Self::OneWayPartition,
        Self::Split,
        Self::Outage,
        Self::ConnectionReset,
        Self::Delay,
        Self::SlowLink,
        Self::SlowCpu,
        Self::SlowCpuAndTransfer,
        Self::ClockDrift,
    ];
}
