//! A callback for applied batches.

use std::sync::Arc;

use instar_runtime::Outcome;
use instar_storage::View;

/// Called on the apply thread for each applied batch, in order: after the batch is in the latest
/// view, and before its index or outcomes are published. It must not block.
pub trait Observer: Send + Sync + 'static {
    fn applied(&self, view: &Arc<View>, outcomes: &[Outcome]);
}
