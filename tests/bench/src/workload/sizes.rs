//! The `sizes` workload: the database's size relative to its keys and values, by value size.

use std::time::Duration;

use anyhow::Result;

use crate::api_server::objects::{Content, Objects};
use crate::api_server::resource::Resource;
use crate::cluster::Setup;
use crate::figure;
use crate::meter::Sample;

/// Most are just above a power of two, where an allocator that rounds up wastes the most.
const SIZES: [(usize, &str); 8] = [
    (1_030, "with values of 1,030 B"),
    (2_100, "with values of 2,100 B"),
    (4_200, "with values of 4,200 B"),
    (8_400, "with values of 8,400 B"),
    (16_500, "with values of 16,500 B"),
    (33_000, "with values of 33,000 B"),
    (66_000, "with values of 66,000 B"),
    (100_000, "with values of 100,000 B"),
];
/// The bytes of values that are stored at each size.
const VOLUME_BYTES: usize = 32 << 20;
const QUICK_VOLUME_BYTES: usize = 2 << 20;
/// Longer than either server keeps applied writes only in memory.
const FLUSH_TIME: Duration = Duration::from_secs(1);

pub async fn run(setup: &Setup<'_>) -> Result<Sample> {
    let volume = if setup.config.is_quick { QUICK_VOLUME_BYTES } else { VOLUME_BYTES };
    let (mut sample, mut worst) = (Sample::default(), 0.0_f64);
    for (bytes, name) in SIZES {
        let resource =
            Resource::new(Objects::new("/registry/pods/", bytes..=bytes, Content::Random));
        let grown = setup.run(async |cluster| {
            resource.grow_to(volume / bytes, &cluster.members()).await?;
            tokio::time::sleep(FLUSH_TIME).await;
            cluster.database_bytes()
        });
        let share = grown.await? as f64 / resource.live_bytes.get() as f64;
        worst = worst.max(share);
        sample.add(name, share);
        sample.requests += resource.count() as u64;
        sample.failures.merge(resource.failures.take());
    }
    sample.figures.insert(0, (figure::SIZE, worst));
    Ok(sample)
}
