//! State that operations keep between their calls.

/// A slab of the states of in-flight operations. A state's index is the `call_tag` of its operation's calls.
pub struct OperationSlots<T> {
    all: Vec<T>,
    free: Vec<usize>,
}

impl<T> Default for OperationSlots<T> {
    fn default() -> OperationSlots<T> {
        OperationSlots { all: Vec::new(), free: Vec::new() }
    }
}

impl<T> OperationSlots<T> {
    /// Stores a state and returns its index.
    pub fn add(&mut self, state: T) -> u64 {
        if let Some(at) = self.free.pop() {
            self.all[at] = state;
            return at as u64;
        }
        self.all.push(state);
        self.all.len() as u64 - 1
    }

    /// The state at this index.
    pub fn get(&mut self, index: u64) -> &mut T {
        &mut self.all[index as usize]
    }

    /// Frees the index for reuse.
    pub fn remove(&mut self, index: u64) {
        self.free.push(index as usize);
    }
}
