//! Buffers whose memory returns to the system when their connection ends.

/// glibc raises its mmap threshold as blocks are freed, but never above 32 MiB.
const ALWAYS_MAPPED_BYTES: usize = 33 << 20;

/// Allocates a zeroed buffer in its own mapping. A page is resident only from its first write until
/// the buffer is dropped.
///
/// On the heap the allocator would write to all pages to clear them, and keep them after the drop.
/// Shrinking a mapped block keeps it mapped.
pub(super) fn mapped_buffer(bytes: usize) -> Vec<u8> {
    let mut buffer = std::hint::black_box(vec![0; ALWAYS_MAPPED_BYTES.max(bytes)]);
    buffer.truncate(bytes);
    buffer.shrink_to_fit();
    buffer
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Anonymous resident memory of this process.
    fn resident_mib() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() >> 10
    }

    #[test]
    fn only_written_pages_of_live_buffers_are_resident() {
        let before = resident_mib();
        // Small allocations between the buffers would keep a heap from shrinking.
        let mut small = Vec::new();
        for _ in 0..3 {
            let mut buffers = Vec::new();
            for _ in 0..128 {
                buffers.push(mapped_buffer(1 << 20));
                small.push(vec![1_u8; 2_000]);
            }
            assert!(resident_mib() < before + 48, "unused buffers are resident");
            buffers.iter_mut().for_each(|buffer| buffer.fill(1));
            assert!(resident_mib() > before + 96);
            drop(buffers);
            assert!(resident_mib() < before + 48, "dropped buffers are resident");
        }
    }
}
