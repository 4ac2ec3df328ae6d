//! A set of page numbers, with one bit for each page: 32 KiB per GiB of file.

#[derive(Debug)]
pub(super) struct PageSet {
    bits: Vec<u64>,
}

impl PageSet {
    /// Creates a set for pages below `page_count`, which the caller has checked against the file's length.
    pub fn new(page_count: u64) -> Self {
        let words = usize::try_from(page_count.div_ceil(64)).expect("the page count fits the file's length");
        Self { bits: vec![0; words] }
    }

    /// Adds a page. Returns false if it was already in the set.
    pub fn insert(&mut self, page: u64) -> bool {
        let word = &mut self.bits[(page / 64) as usize];
        let bit = 1 << (page % 64);
        let absent = *word & bit == 0;
        *word |= bit;
        absent
    }

    pub fn contains(&self, page: u64) -> bool {
        self.bits[(page / 64) as usize] & (1 << (page % 64)) != 0
    }
}
