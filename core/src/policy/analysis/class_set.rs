//! Sets of endpoint classes, by index. One operation on a word evaluates 64 classes.

use std::cmp::Ordering;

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

    /// Adds the result of a bitwise `operation` on five sets, without an intermediate set.
    pub(super) fn add_combined(&mut self, sets: [&Self; 5], operation: impl Fn([u64; 5]) -> u64) {
        let [a, b, c, d, e] = sets;
        let operands = a.0.iter().zip(&b.0).zip(&c.0).zip(&d.0).zip(&e.0);
        for (word, ((((a, b), c), d), e)) in self.0.iter_mut().zip(operands) {
            *word |= operation([*a, *b, *c, *d, *e]);
        }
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
        self.words().flat_map(Word::classes)
    }

    /// The words that have a class, in ascending order.
    pub(super) fn words(&self) -> impl Iterator<Item = Word> {
        let words = self.0.iter().enumerate().filter(|(_, bits)| **bits != 0);
        words.map(|(at, bits)| Word { first: at * WORD_BITS, bits: *bits })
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

/// A subset of 64 neighbouring classes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Word {
    /// The class of the lowest bit, a multiple of 64.
    pub(super) first: usize,
    pub(super) bits: u64,
}

impl Word {
    pub(super) fn of(class: usize) -> Self {
        Self { first: class - class % WORD_BITS, bits: 1 << (class % WORD_BITS) }
    }

    fn classes(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let bit = (self.bits != 0).then(|| self.bits.trailing_zeros() as usize)?;
            self.bits &= self.bits - 1;
            Some(self.first + bit)
        })
    }
}

/// A set that stores only the words that have a class, in ascending order. It is compact for few classes and for many.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct SparseSet(Vec<Word>);

impl SparseSet {
    pub(super) fn of(class: usize) -> Self {
        Self(vec![Word::of(class)])
    }

    pub(super) fn words(&self) -> &[Word] {
        &self.0
    }

    /// `word` must follow all words of the set.
    pub(super) fn push(&mut self, word: Word) {
        self.0.push(word);
    }

    pub(super) fn add(&mut self, mut more: Self) {
        if more.0.len() > self.0.len() {
            std::mem::swap(self, &mut more);
        }
        for word in more.0 {
            let at = self.0.partition_point(|it| it.first < word.first);
            match self.0.get_mut(at).filter(|it| it.first == word.first) {
                Some(own) => own.bits |= word.bits,
                None => self.0.insert(at, word),
            }
        }
    }

    pub(super) fn remove(&mut self, class: usize) {
        let removed = Word::of(class);
        self.0.retain_mut(|word| {
            if word.first == removed.first {
                word.bits &= !removed.bits;
            }
            word.bits != 0
        });
    }

    pub(super) fn contains(&self, class: usize) -> bool {
        let wanted = Word::of(class);
        let at = self.0.binary_search_by_key(&wanted.first, |word| word.first).ok();
        at.and_then(|at| self.0.get(at)).is_some_and(|word| word.bits & wanted.bits != 0)
    }

    pub(super) fn and(&self, other: &ClassSet) -> Self {
        let common = |word: &Word| Word { bits: word.bits & other.word_of(word.first), ..*word };
        Self(self.0.iter().map(common).filter(|word| word.bits != 0).collect())
    }

    /// The size of the intersection.
    pub(super) fn count_common(&self, other: &ClassSet) -> u64 {
        self.0.iter().map(|it| u64::from((it.bits & other.word_of(it.first)).count_ones())).sum()
    }

    /// In ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = usize> {
        self.0.iter().copied().flat_map(Word::classes)
    }
}

/// The order of the sorted lists of classes.
impl Ord for SparseSet {
    fn cmp(&self, other: &Self) -> Ordering {
        let equal = self.0.iter().zip(&other.0).take_while(|(one, other)| one == other).count();
        let [one, other] =
            [self, other].map(|set| set.0.iter().skip(equal).copied().flat_map(Word::classes));
        one.cmp(other)
    }
}

impl PartialOrd for SparseSet {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
