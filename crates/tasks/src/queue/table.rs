//! The queues of a bucket, by number.
//!
//! Rows refer to a queue by a number of 32 bits. The upper half is the number of the bucket, so that queue numbers
//! are unique in the whole cluster. The lower half counts the queues of the bucket. The number of a deleted queue
//! is given to a later one.

use std::ops::{Index, IndexMut};

use z4_types::BucketId;

use crate::queue::Queue;

/// The largest number of queues in a bucket. They are numbered with 16 bits.
pub(crate) const QUEUES_PER_BUCKET_MAX: usize = 1 << 16;

/// The queues of one bucket, by number.
#[derive(Debug)]
pub(crate) struct Queues {
    bucket: BucketId,
    /// The queues. The index is the lower half of a queue's number. `None`: the number is free.
    list: Vec<Option<Queue>>,
}

impl Queues {
    /// Creates the table of queues for a bucket that has used `numbers` queue numbers so far. The table has no
    /// queues yet.
    pub(crate) fn new(bucket: BucketId, numbers: u32) -> Self {
        let mut list = Vec::new();
        list.resize_with(numbers as usize, || None);
        Self { bucket, list }
    }

    /// Returns the number of the queue at an index of `list`.
    fn number(&self, place: usize) -> u32 {
        u32::from(self.bucket.number()) << 16 | place as u32
    }

    fn place(number: u32) -> usize {
        usize::from(number as u16)
    }

    /// Makes another queue number available, and returns it. It has no queue yet.
    pub(crate) fn grow(&mut self) -> u32 {
        self.list.push(None);
        self.number(self.list.len() - 1)
    }

    /// Returns how many queue numbers have been used so far, including those that are free again.
    pub(crate) fn given_out(&self) -> u32 {
        self.list.len() as u32
    }

    /// Returns the queue with this number, if it exists.
    #[inline]
    pub(crate) fn get(&self, number: u32) -> Option<&Queue> {
        let queue = self.list.get(Self::place(number))?.as_ref();
        queue.filter(|_| BucketId::of_queue(number) == self.bucket)
    }

    /// Returns the queue with this number, if it exists, for changing it.
    #[inline]
    pub(crate) fn get_mut(&mut self, number: u32) -> Option<&mut Queue> {
        let queue = self.list.get_mut(Self::place(number))?.as_mut();
        queue.filter(|_| BucketId::of_queue(number) == self.bucket)
    }

    /// Returns all queues with their numbers, in ascending order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (u32, &Queue)> {
        let numbered = self.list.iter().enumerate();
        numbered.filter_map(|(place, queue)| Some((self.number(place), queue.as_ref()?)))
    }

    /// Returns the numbers of all queues, in ascending order.
    pub(crate) fn numbers(&self) -> Vec<u32> {
        self.iter().map(|(number, _)| number).collect()
    }

    /// Returns the queue numbers that are free, in ascending order.
    pub(crate) fn free(&self) -> impl Iterator<Item = u32> {
        let numbered = self.list.iter().enumerate();
        numbered.filter(|(_, queue)| queue.is_none()).map(|(place, _)| self.number(place))
    }
}

/// Looks up a queue by its number. Panics if this number was never used. The result is `None` if the queue was
/// deleted.
impl Index<u32> for Queues {
    type Output = Option<Queue>;

    fn index(&self, number: u32) -> &Option<Queue> {
        &self.list[Self::place(number)]
    }
}

impl IndexMut<u32> for Queues {
    fn index_mut(&mut self, number: u32) -> &mut Option<Queue> {
        &mut self.list[Self::place(number)]
    }
}
