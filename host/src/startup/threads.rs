//! Chooses how many threads serve clients. Everything that a member sizes per core uses this number.

use instar_config::Config;
use instar_env::thread;
use rustix::process::{Resource, getrlimit};

use crate::limits;

/// The limits of the process. `None` where it has none.
#[derive(Default)]
struct Host {
    memory_bytes: Option<u64>,
    address_bytes: Option<u64>,
    open_files: Option<u64>,
}

pub fn client_threads(config: &Config) -> usize {
    let host = Host {
        memory_bytes: config.caches.memory_limit_bytes,
        address_bytes: getrlimit(Resource::As).current,
        open_files: getrlimit(Resource::Nofile).current,
    };
    config.client_threads.unwrap_or_else(|| fitting(thread::cores(), &host))
}

fn fitting(cores: usize, host: &Host) -> usize {
    let needs = [
        (host.memory_bytes, limits::CLIENT_THREAD_MEMORY_BYTES),
        (host.address_bytes, limits::CLIENT_THREAD_ADDRESS_BYTES),
        (host.open_files, limits::CLIENT_THREAD_FILES),
    ];
    let fitting = needs.into_iter().filter_map(|(limit, each)| usize::try_from(limit? / each).ok());
    fitting.fold(cores, usize::min).clamp(1, limits::DEFAULT_CLIENT_THREADS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_of_the_host_decides() {
        assert_eq!([1, 8, 384].map(|cores| fitting(cores, &Host::default())), [1, 8, 16]);
        assert_eq!(fitting(384, &Host { memory_bytes: Some(256 << 20), ..Host::default() }), 4);
        assert_eq!(fitting(384, &Host { address_bytes: Some(8 << 30), ..Host::default() }), 2);
        assert_eq!(fitting(384, &Host { open_files: Some(50), ..Host::default() }), 1);
    }
}
