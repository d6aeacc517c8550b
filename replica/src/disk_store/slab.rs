//! A slab allocator for in-flight tasks. A completion's token carries the task's index, and indexes
//! are reused without allocating.

/// A growable table whose entries are addressed by index.
#[derive(Debug)]
pub(super) struct Slab<T> {
    entries: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Self { entries: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    /// Stores `value` and returns its index.
    pub(super) fn insert(&mut self, value: T) -> u32 {
        match self.free.pop() {
            Some(at) => {
                self.entries[at as usize] = Some(value);
                at
            }
            None => {
                self.entries.push(Some(value));
                self.entries.len() as u32 - 1
            }
        }
    }

    /// Returns the value at an index.
    pub(super) fn get_mut(&mut self, at: u32) -> Option<&mut T> {
        self.entries.get_mut(at as usize)?.as_mut()
    }

    /// Takes a value out while keeping its index reserved until [`Self::put_back`].
    pub(super) fn lend(&mut self, at: u32) -> Option<T> {
        self.entries.get_mut(at as usize)?.take()
    }

    pub(super) fn put_back(&mut self, at: u32, value: T) {
        self.entries[at as usize] = Some(value);
    }

    /// Removes a value and frees its index, which the next insertion reuses.
    pub(super) fn remove(&mut self, at: u32) -> Option<T> {
        let value = self.entries.get_mut(at as usize)?.take()?;
        self.free.push(at);
        Some(value)
    }

    /// Returns the index of the first value that matches `pass`.
    pub(super) fn find(&self, pass: impl Fn(&T) -> bool) -> Option<u32> {
        let found = self.entries.iter().position(|place| place.as_ref().is_some_and(&pass));
        found.map(|at| at as u32)
    }

    /// Returns one more than the highest index ever used.
    pub(super) fn index_limit(&self) -> u32 {
        self.entries.len() as u32
    }

    /// Returns the number of indexes in use.
    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    /// Whether no index is in use.
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_used_again() {
        let mut slab = Slab::default();
        let (a, b) = (slab.insert('a'), slab.insert('b'));
        assert_eq!((slab.remove(a), slab.remove(a), slab.len()), (Some('a'), None, 1));
        assert_eq!(slab.insert('c'), a);
        assert_eq!(slab.get_mut(a), Some(&mut 'c'));
        assert_eq!(slab.remove(b), Some('b'));
        assert!(!slab.is_empty());
    }
}
