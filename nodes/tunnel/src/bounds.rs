//! Slices whose bounds the data plane has computed itself.

use std::slice::SliceIndex;

/// Indexing that does not panic in a release build. A range out of bounds is a bug, and yields an empty slice.
/// Never use it for a range that comes from a packet.
pub(crate) trait InBounds<T> {
    fn in_bounds(&self, range: impl SliceIndex<[T], Output = [T]>) -> &[T];
    fn in_bounds_mut(&mut self, range: impl SliceIndex<[T], Output = [T]>) -> &mut [T];
}

impl<T> InBounds<T> for [T] {
    #[inline]
    #[track_caller]
    fn in_bounds(&self, range: impl SliceIndex<[T], Output = [T]>) -> &[T] {
        let slice = self.get(range);
        debug_assert!(slice.is_some(), "range out of bounds");
        slice.unwrap_or_default()
    }

    #[inline]
    #[track_caller]
    fn in_bounds_mut(&mut self, range: impl SliceIndex<[T], Output = [T]>) -> &mut [T] {
        let slice = self.get_mut(range);
        debug_assert!(slice.is_some(), "range out of bounds");
        slice.unwrap_or_default()
    }
}
