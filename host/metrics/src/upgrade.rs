//! What an upgrade waits for.

use prometheus::IntGaugeVec;
use proto::instar::v1::upgrade_wait::Reason;

use super::registrar::Registrar;

pub struct Upgrade {
    waiting: IntGaugeVec,
}

impl Upgrade {
    pub(super) fn new(to: &mut Registrar) -> Self {
        let help = "1 for what the upgrade to this release waits for, and 0 for the other reasons. \
            All are 0 once the upgrade is complete.";
        Self { waiting: to.gauges("instar_upgrade_waiting", help, &["reason"]) }
    }

    pub fn set_waiting(&self, waiting: Option<Reason>) {
        for reason in Reason::ALL {
            self.waiting.with_label_values(&[reason.label()]).set((waiting == Some(reason)).into());
        }
    }
}
