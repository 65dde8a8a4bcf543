//! Sets of rule and test indexes.

/// A bit set of rule and test indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bits(Vec<u64>);

impl Bits {
    /// An empty set with capacity for `len` entries.
    pub fn with_capacity(len: usize) -> Self {
        Self(vec![0; len.div_ceil(64)])
    }

    pub fn insert(&mut self, at: usize) {
        if let Some(word) = self.0.get_mut(at / 64) {
            *word |= 1 << (at % 64);
        }
    }

    pub fn set(&mut self, at: usize, is_member: bool) {
        if let Some(word) = self.0.get_mut(at / 64) {
            *word = (*word & !(1 << (at % 64))) | (u64::from(is_member) << (at % 64));
        }
    }

    pub fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// The positions in `indexes` whose index is in this set. No branch depends on a bit, so none is mispredicted.
    pub fn gather(&self, indexes: &[usize]) -> Self {
        let shift_in = |word: u64, at: &usize| (word << 1) | u64::from(self.contains(*at));
        Self(indexes.chunks(64).map(|chunk| chunk.iter().rfold(0, shift_in)).collect())
    }

    pub fn contains(&self, at: usize) -> bool {
        self.0.get(at / 64).is_some_and(|word| (word >> (at % 64)) & 1 == 1)
    }

    pub fn add(&mut self, more: &Self) {
        self.0.iter_mut().zip(&more.0).for_each(|(word, more)| *word |= more);
    }

    pub fn remove(&mut self, less: &Self) {
        self.0.iter_mut().zip(&less.0).for_each(|(word, less)| *word &= !less);
    }

    pub fn and(&self, other: &Self) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(one, other)| one & other).collect())
    }

    pub fn xor(&self, other: &Self) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(one, other)| one ^ other).collect())
    }

    /// Returns true if the three sets intersect.
    pub fn intersects(&self, other: &Self, third: &Self) -> bool {
        let mut words = self.0.iter().zip(&other.0).zip(&third.0);
        words.any(|((one, other), third)| one & other & third != 0)
    }

    pub fn iter(&self) -> impl Iterator<Item = usize> {
        set_bits(self.0.iter().copied())
    }

    /// Iterates over the intersection without allocating.
    pub fn common(&self, other: &Self) -> impl Iterator<Item = usize> {
        set_bits(self.0.iter().zip(&other.0).map(|(one, other)| one & other))
    }
}

/// The indexes of the set bits in these words.
fn set_bits(words: impl Iterator<Item = u64>) -> impl Iterator<Item = usize> {
    words.enumerate().flat_map(|(at, word)| {
        let mut rest = word;
        std::iter::from_fn(move || {
            let bit = (rest != 0).then(|| rest.trailing_zeros() as usize)?;
            rest &= rest - 1;
            Some(at * 64 + bit)
        })
    })
}
