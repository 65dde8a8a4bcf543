//! Sets of endpoint classes, by index. One operation on a word evaluates 64 classes.

pub(super) const WORD_BITS: usize = 64;
/// A search tests this many words without a branch, so that the compiler can vectorize it.
const CHUNK_WORDS: usize = 16;

/// Sets that are combined must have the same capacity.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClassSet(Vec<u64>);

impl ClassSet {
    pub(super) fn empty(capacity: usize) -> Self {
        Self(vec![0; capacity.div_ceil(WORD_BITS)])
    }

    pub(super) fn of(capacity: usize, classes: impl IntoIterator<Item = usize>) -> Self {
        let mut set = Self::empty(capacity);
        classes.into_iter().for_each(|class| set.insert(class));
        set
    }

    pub(super) fn insert(&mut self, class: usize) {
        if let Some(word) = self.0.get_mut(class / WORD_BITS) {
            *word |= 1 << (class % WORD_BITS);
        }
    }

    pub(super) fn remove(&mut self, class: usize) {
        if let Some(word) = self.0.get_mut(class / WORD_BITS) {
            *word &= !(1 << (class % WORD_BITS));
        }
    }

    /// The bits of `class` and of its neighbours.
    pub(super) fn word_of(&self, class: usize) -> u64 {
        self.0.get(class / WORD_BITS).copied().unwrap_or(0)
    }

    pub(super) fn contains(&self, class: usize) -> bool {
        (self.word_of(class) >> (class % WORD_BITS)) & 1 == 1
    }

    pub(super) fn add(&mut self, more: &Self) {
        self.0.iter_mut().zip(&more.0).for_each(|(word, more)| *word |= more);
    }

    pub(super) fn and(&self, other: &Self) -> Self {
        self.combine(other, |one, other| one & other)
    }

    pub(super) fn without(&self, other: &Self) -> Self {
        self.combine(other, |one, other| one & !other)
    }

    pub(super) fn xor(&self, other: &Self) -> Self {
        self.combine(other, |one, other| one ^ other)
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.intersects(self)
    }

    pub(super) fn intersects(&self, other: &Self) -> bool {
        self.has_any(other, |one, other| one & other)
    }

    pub(super) fn is_subset(&self, other: &Self) -> bool {
        !self.has_any(other, |one, other| one & !other)
    }

    /// The size of the intersection.
    pub(super) fn count_common(&self, other: &Self) -> u64 {
        self.0.iter().zip(&other.0).map(|(one, other)| u64::from((one & other).count_ones())).sum()
    }

    /// In ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = usize> {
        self.0.iter().enumerate().flat_map(|(at, word)| {
            let mut rest = *word;
            std::iter::from_fn(move || {
                let bit = (rest != 0).then(|| rest.trailing_zeros() as usize)?;
                rest &= rest - 1;
                Some(at * WORD_BITS + bit)
            })
        })
    }

    fn combine(&self, other: &Self, operation: impl Fn(u64, u64) -> u64) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(one, other)| operation(*one, *other)).collect())
    }

    fn has_any(&self, other: &Self, operation: impl Fn(u64, u64) -> u64) -> bool {
        self.0.chunks(CHUNK_WORDS).zip(other.0.chunks(CHUNK_WORDS)).any(|(one, other)| {
            one.iter().zip(other).fold(0, |bits, (one, other)| bits | operation(*one, *other)) != 0
        })
    }
}
