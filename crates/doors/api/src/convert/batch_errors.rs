//! In a batch, each item succeeds or fails alone, and its error has its position in the request.

use z4_proto::status::FailureExt as _;
use z4_proto::v1;
use z4_service::refused;
use z4_tasks::outcome::CommandRefusal;
use z4_types::Failure;

/// The errors of a batch, while its valid items are on their way.
#[derive(Debug)]
pub(crate) struct BatchErrors {
    /// The position of each valid item in the request.
    pub(crate) positions: Vec<usize>,
    errors: Vec<v1::ItemError>,
}

impl BatchErrors {
    pub(crate) fn with_capacity(items: usize) -> Self {
        Self { positions: Vec::with_capacity(items), errors: Vec::new() }
    }

    /// Records that the item at `position` is invalid.
    pub(crate) fn add(&mut self, position: usize, failure: &Failure) {
        self.errors.push(failure.to_item(position));
    }

    /// Separates the valid items of a batch from the others.
    pub(crate) fn out<T>(items: impl IntoIterator<Item = Result<T, Failure>>) -> (Vec<T>, Self) {
        let items = items.into_iter();
        let count = items.size_hint().0;
        let (mut valid, mut errors) = (Vec::with_capacity(count), Self::with_capacity(count));
        for (at, item) in items.enumerate() {
            match item {
                Ok(item) => {
                    valid.push(item);
                    errors.positions.push(at);
                }
                Err(failure) => errors.add(at, &failure),
            }
        }
        (valid, errors)
    }

    /// Returns all errors, given the answers to the valid items.
    pub(crate) fn with_refusals<T>(mut self, answers: &[Result<T, CommandRefusal>]) -> Vec<v1::ItemError> {
        let error = |(answer, at): (&Result<T, CommandRefusal>, usize)| {
            Some(refused(answer.as_ref().err()?).to_item(at))
        };
        self.errors.extend(answers.iter().zip(self.positions).filter_map(error));
        self.errors.sort_by_key(|error| error.index);
        self.errors
    }
}
