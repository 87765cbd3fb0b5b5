//! Operating system resources of this process: file descriptors, memory and disk space.
//!
//! Every connection and open file uses a descriptor. A node that runs out cannot write a snapshot,
//! reach its peers, or respond to the operator who is investigating, so the last descriptors are
//! off limits to clients. This needs no bookkeeping: the kernel always assigns the lowest free
//! number, so the number of a new socket is a lower bound on the descriptors in use.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::statvfs::statvfs;
use nix::sys::utsname::uname;

use crate::platform;

/// The maximum number of descriptors withheld from clients. This is enough for storage, inbound and
/// outbound peer connections, probes and operators.
const RESERVED_MAX: u64 = 1_024;
/// With a low descriptor limit, the reserve is the limit divided by this value.
const RESERVED_DIVISOR: u64 = 8;

/// The smallest memory budget, in bytes. It is large enough for the largest request.
const MEMORY_BUDGET_MIN: usize = 16 << 20;

/// The memory from which the budgets are derived, in bytes, or 0 for the available memory.
static BUDGET_BASE_BYTES: AtomicU64 = AtomicU64::new(0);

/// The kind of party that uses a connection. It determines access to the reserved descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionClass {
    /// A client, which can fail over to another node.
    Client,
    /// An operator who administers this node.
    Operator,
    /// Another node.
    Peer,
}

impl ConnectionClass {
    /// Returns how many of `limit` descriptors this class may use. Only storage can use all of
    /// them.
    pub fn share(self, limit: u64) -> u64 {
        let reserved = RESERVED_MAX.min(limit / RESERVED_DIVISOR);
        let withheld = match self {
            ConnectionClass::Client => reserved,
            ConnectionClass::Operator => reserved * 3 / 4,
            ConnectionClass::Peer => reserved / 4,
        };
        limit - withheld
    }

    /// Returns whether a newly accepted connection may stay open. If not, the caller must close it
    /// immediately.
    pub fn may_keep(self, socket: &impl AsRawFd) -> bool {
        descriptors_max().is_none_or(|limit| self.may_keep_within(limit, socket))
    }

    /// Like [`Self::may_keep`], for a caller that has already read the descriptor `limit`.
    pub fn may_keep_within(self, limit: u64, socket: &impl AsRawFd) -> bool {
        u64::try_from(socket.as_raw_fd()).unwrap_or(0) < self.share(limit)
    }
}

/// Raises the soft descriptor limit as far as possible, and returns the new limit. On failure, the
/// limit is unchanged.
pub fn raise_descriptors_max() -> io::Result<u64> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let ceiling = platform::descriptors_ceiling(hard);
    if soft < ceiling {
        setrlimit(Resource::RLIMIT_NOFILE, ceiling, hard)?;
    }
    Ok(soft.max(ceiling))
}

/// Returns the descriptor limit of this process. It is not cached, because an operator can change
/// it at runtime.
pub fn descriptors_max() -> Option<u64> {
    getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft)
}

/// Returns the number of open descriptors at which new connections of the class `holder` are
/// rejected.
pub fn descriptors_for(holder: ConnectionClass) -> Option<u64> {
    descriptors_max().map(|limit| holder.share(limit))
}

/// Returns how many descriptors are in use.
pub fn descriptors() -> Option<u64> {
    let dir = "/proc/self/fd";
    // Newer kernels report the count as the directory's size, which avoids listing it.
    match fs::metadata(dir).ok()?.len() {
        0 => fs::read_dir(dir).ok().map(|open| open.count() as u64),
        count => Some(count),
    }
}

/// Returns the resident memory of this process, in bytes.
pub fn resident_bytes() -> Option<u64> {
    read_proc_bytes("/proc/self/status", "VmRSS:")
}

/// Reads the `kB` value from the line that starts with `key` in the file at `path`, and returns it
/// in bytes.
fn read_proc_bytes(path: &str, key: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(key))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Returns the memory available to this process, in bytes: the minimum of the machine's memory, the
/// cgroup limits and the process's resource limits.
pub fn memory_bytes_max() -> Option<u64> {
    // Some containers show their own limit in this file. systemd's `ProcSubset=pid` hides it.
    let machine =
        read_proc_bytes("/proc/meminfo", "MemTotal:").or_else(platform::machine_memory_bytes)?;

    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = limit_files(&groups).into_iter().filter_map(|file| fs::read_to_string(file).ok());
    let cgroup_limits = limits.filter_map(|limit| limit.trim().parse().ok());

    let rlimits = [Resource::RLIMIT_DATA, Resource::RLIMIT_AS].into_iter().map(getrlimit);
    let rlimits = rlimits.filter_map(|limit| Some(limit.ok()?.0));

    Some(cgroup_limits.chain(rlimits).fold(machine, u64::min))
}

/// Returns how much of `memory_bytes`, the result of [`memory_bytes_max`], this process can fill
/// with data. `ulimit -d` limits the address space, where thread stacks and the gaps between
/// allocations take up to two fifths.
pub fn usable_memory_bytes(memory_bytes: u64) -> u64 {
    let data_limit = getrlimit(Resource::RLIMIT_DATA).map_or(u64::MAX, |(soft, _)| soft);
    memory_bytes.min(data_limit / 5 * 3)
}

/// Returns the candidate memory limit files for `groups`, the contents of `/proc/self/cgroup`.
/// Covers cgroup v1 and v2. All ancestors are included, because the limit may be on a pod or a
/// systemd slice, and because a container may see its own group at the root.
fn limit_files(groups: &str) -> Vec<String> {
    let groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let files = groups.flat_map(|(kind, group)| {
        // Above `memory.high`, the kernel throttles a process until it is as good as dead.
        let (folder, files): (&str, &[&str]) = match kind {
            "memory" => ("/memory", &["memory.limit_in_bytes"]),
            _ => ("", &["memory.max", "memory.high"]),
        };
        let ancestors = group.match_indices('/').map(move |(end, _)| &group[..end]);
        ancestors.chain([group]).flat_map(move |group| {
            files.iter().map(move |file| format!("/sys/fs/cgroup{folder}{group}/{file}"))
        })
    });
    files.collect()
}

/// Makes [`count_budget`] and [`memory_budget`] assume that this process has `bytes` of memory.
/// With 0, they use the memory that is available. Call this before starting a node.
pub fn set_budget_base(bytes: u64) {
    BUDGET_BASE_BYTES.store(bytes, Relaxed);
}

fn budget_base() -> Option<u64> {
    Some(BUDGET_BASE_BYTES.load(Relaxed)).filter(|bytes| *bytes > 0).or_else(memory_bytes_max)
}

/// Returns how many connections, streams or similar items of `item_bytes` each a node may hold.
/// This is `max`, or as many as fit in half of the memory available to this process.
pub fn count_budget(max: usize, item_bytes: usize) -> usize {
    let half = budget_base().and_then(|total| usize::try_from(total / 2).ok());
    half.map_or(max, |half| max.min(half / item_bytes))
}

/// Returns a memory budget for one kind of client data, in bytes. The budget is `max`, capped at an
/// eighth of the memory available to this process. The cap is never less than 16 MiB.
pub fn memory_budget(max: usize) -> usize {
    let eighth = budget_base().and_then(|total| usize::try_from(total / 8).ok());
    max.min(eighth.unwrap_or(max).max(MEMORY_BUDGET_MIN))
}

/// Returns the available and total bytes of the file system that contains `dir`. As in `df`, both
/// exclude reserved blocks.
pub fn disk_bytes(dir: &Path) -> Option<(u64, u64)> {
    let disk = statvfs(dir).ok()?;
    let block = u128::from(disk.fragment_size());
    let free = u64::try_from(u128::from(disk.blocks_available()) * block).ok()?;
    let used = u128::from(disk.blocks().saturating_sub(disk.blocks_free())) * block;
    Some((free, u64::try_from(used).ok()?.saturating_add(free)))
}

/// Returns the name of this machine, or an empty string if it is unknown.
pub fn host_name() -> String {
    uname().map(|names| names.nodename().to_string_lossy().into_owned()).unwrap_or_default()
}

/// Returns the version of the kernel, or an empty string if it is unknown.
pub fn kernel_release() -> String {
    uname().map(|names| names.release().to_string_lossy().into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_descriptors_are_reserved_for_operators_peers_and_storage() {
        for limit in [64, 256, 1_024, 2_000, 20_000, 1 << 30] {
            let [client, operator, peer] =
                [ConnectionClass::Client, ConnectionClass::Operator, ConnectionClass::Peer]
                    .map(|holder| holder.share(limit));
            assert!(client < operator && operator < peer && peer < limit, "{limit}");
            assert!(client >= limit * 7 / 8, "{limit}: clients get most of them");
        }
        assert_eq!(ConnectionClass::Client.share(20_000), 18_976);
    }

    #[test]
    fn limit_files_cover_cgroup_v1_and_v2() {
        let files = limit_files("4:memory:/docker/a\n0::/b");
        for file in [
            "/sys/fs/cgroup/memory/docker/a/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory/docker/memory.limit_in_bytes",
            "/sys/fs/cgroup/memory/memory.limit_in_bytes",
            "/sys/fs/cgroup/b/memory.max",
            "/sys/fs/cgroup/b/memory.high",
            "/sys/fs/cgroup/memory.high",
        ] {
            assert!(files.iter().any(|candidate| candidate == file), "{file} in {files:?}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn measures_descriptors_memory_and_disk_of_this_process() {
        let before = descriptors().unwrap();
        let files: Vec<_> = (0..50).map(|_| fs::File::open("/dev/null").unwrap()).collect();
        assert!(descriptors().unwrap() > 50, "{before} before");
        assert!(files.iter().all(|file| ConnectionClass::Client.may_keep(file)));

        assert!(resident_bytes().unwrap() > 1 << 20);
        assert!(memory_bytes_max().unwrap() > resident_bytes().unwrap());
        assert_eq!((memory_budget(7), memory_budget(usize::MAX) < usize::MAX), (7, true));

        let (free, size) = disk_bytes(Path::new(".")).unwrap();
        assert!(free <= size && size > 1 << 20, "{free} of {size}");
    }
}
