//! A set of chunks, with one bit for each.

#[derive(Clone, Default, Debug)]
pub(crate) struct Bits(pub(crate) Vec<u8>);

impl Bits {
    pub(crate) fn byte(&self, at: usize) -> u8 {
        self.0.get(at).copied().unwrap_or(0)
    }

    pub(crate) fn has(&self, chunk: usize) -> bool {
        self.byte(chunk / 8) & 1 << (chunk % 8) != 0
    }

    pub(crate) fn add(&mut self, chunk: usize) {
        self.0.resize(self.0.len().max(chunk / 8 + 1), 0);
        self.0[chunk / 8] |= 1 << (chunk % 8);
    }
}
